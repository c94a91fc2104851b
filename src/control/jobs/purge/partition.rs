//! The first stage of a purge: a partition lets go of deleted data, in all its regions.

use std::collections::BTreeMap;

use async_lock::Semaphore;
use futures_util::future::join_all;
use sterna_consensus::LogIndex;
use sterna_core::state::purge::{Leftovers, PurgeData, PurgeRequest};
use sterna_core::state::tables::{KeptItems, RESPONSE_MICROS};
use sterna_core::{
    Consistency, Data, Duration, Feature, Operation, Outcome, RegionId, Request, VersionVector,
    Wall,
};
use sterna_placement::{Keyspace, Topology};

use super::tally::Tally;
use crate::barrier::{Lag, Partition};
use crate::cluster::Cluster;
use crate::wait::Wait;

/// The time limit of a call to a partition. One that fails is repeated.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The removal of garbage may leave other garbage: a value that expires becomes a tombstone, for example, and the last member of a
/// cleared set frees the mark of the clear. No such chain is longer than this. Without writes, two rounds that find nothing show its end.
const ROUNDS_MAX: u64 = 6;
/// Readers of the change feed that keep up get this long to read the last changes, before those are truncated.
const FEED_GRACE: Duration = Duration::from_secs(5);
/// No response is kept for so long. Only the records of streams are, and the search need not read all of those.
const RESPONSES_END_MICROS: u64 = RESPONSE_MICROS + 10_000_000;

/// For each Raft group of a partition, the log entry from which on its state is free of the deleted data.
pub(super) type Indexes = BTreeMap<RegionId, LogIndex>;

/// One partition in a purge.
pub(super) struct PartitionPurge<'a> {
    pub(super) cluster: &'a dyn Cluster,
    pub(super) topology: &'a Topology,
    pub(super) tally: &'a Tally,
    /// Limits the calls of all partitions.
    pub(super) calls: &'a Semaphore,
    pub(super) keyspace: &'a Keyspace,
    pub(super) number: u16,
}

impl PartitionPurge<'_> {
    /// Waits until no region's state has what was deleted or had expired at `began`, for as long as that takes.
    pub(super) async fn run(&self, began: Wall) -> Indexes {
        self.note(0, Vec::new());
        self.exchange(0).await;

        let is_later = |at: Option<Wall>| at.is_none_or(|it| it > began);
        let has_expired = |_, it: &Leftovers| is_later(it.expiry_at);
        self.until(5, "has yet to delete expired data", has_expired)
            .await;
        let has_ended = |_, it: &Leftovers| is_later(it.transaction_at);
        let surveys = self.until(10, "has an open transaction", has_ended).await;

        // The kept values are stored as responses, but no retry needs them, so there is no reason to wait until they expire.
        self.drop_last_writes(15).await;
        self.await_responses(latest(&surveys)).await;
        self.collect_garbage().await;

        let has_no_copies = |_, it: &Leftovers| !it.has_copies;
        self.until(80, "is busy with a copy", has_no_copies).await;
        join_all(self.groups().map(|group| self.drop_stale_entries(group))).await;

        // Entries that have become due meanwhile are left to the sweeps.
        self.await_sweeps(88).await;

        let mut indexes = self.truncate_change_logs().await;
        // Until then, a flush could copy the names of deleted keys from the change logs.
        indexes.extend(self.drop_last_writes(98).await);

        self.note(100, Vec::new());
        indexes
    }

    /// The entries that the groups have applied by now, as far as they answer.
    pub(super) async fn current_indexes(&self) -> Indexes {
        let surveys = self.survey().await;
        surveys
            .into_iter()
            .map(|(group, it)| (group, it.index))
            .collect()
    }

    /// Waits until each region has all that any has now. Returns these changes, and the surveys that show them.
    async fn exchange(&self, percent: u64) -> (VersionVector, BTreeMap<RegionId, Leftovers>) {
        let groups = Vec::from_iter(self.groups());
        let partition = Partition {
            cluster: self.cluster,
            keyspace: self.keyspace.id,
            number: self.number,
            timeout: TIMEOUT,
        };

        // The changes are fixed once, so that a region which is always behind still gets there.
        let changes = loop {
            match self.in_turn(partition.changes_of(&groups)).await {
                Ok(changes) => break changes,
                Err(lag) => self.note_lags(percent, vec![lag]).await,
            }
        };

        loop {
            let lags = self.in_turn(partition.lags(&changes, &groups)).await;
            if lags.is_empty() {
                return (changes, self.survey_all(percent).await);
            }
            self.note_lags(percent, lags).await;
        }
    }

    /// Notes the regions that hold up an exchange, and pauses.
    async fn note_lags(&self, percent: u64, lags: Vec<Lag>) {
        let waits = lags.into_iter().map(|lag| match lag {
            Lag::Silent(group, _) => self.silence(group),
            Lag::Behind(group) => self.wait(group, "lacks changes of other regions"),
        });

        self.note(percent, waits.collect());
        self.cluster.sleep(POLL_PAUSE).await;
    }

    async fn in_turn<T>(&self, calls: impl Future<Output = T>) -> T {
        let _turn = self.calls.acquire().await;
        calls.await
    }

    /// A response with an old item is kept for the retries of its client. To delete it early would let one of them write twice.
    async fn await_responses(&self, now: Wall) {
        let last_kept = async |group| {
            let mut until = Wall(now.0.saturating_add(RESPONSES_END_MICROS));
            loop {
                let found = self
                    .insist(15, group, PurgeRequest::FindKeptItems(until))
                    .await;
                match found {
                    PurgeData::KeptItems(KeptItems::NoneAfter(at)) => until = at,
                    PurgeData::KeptItems(KeptItems::Until(at)) => return (group, Some(at)),
                    PurgeData::KeptItems(KeptItems::None)
                    | PurgeData::Survey(_)
                    | PurgeData::StaleEntries(_) => return (group, None),
                }
            }
        };
        let kept = BTreeMap::from_iter(join_all(self.groups().map(last_kept)).await);

        let are_gone = |group, it: &Leftovers| {
            let kept = kept.get(&group).copied().flatten();
            kept.zip(it.response_until)
                .is_none_or(|(kept, oldest)| oldest > kept)
        };
        let why = "keeps items for up to ten minutes, for clients that retry a write";
        self.until(15, why, are_gone).await;
    }

    async fn collect_garbage(&self) {
        let mut idle_rounds = 0;

        for round in 0..ROUNDS_MAX {
            let has_found = self.await_sweeps(20 + 60 * round / ROUNDS_MAX).await;
            idle_rounds = if has_found { 0 } else { idle_rounds + 1 };
            if idle_rounds == 2 {
                return;
            }
        }
    }

    /// Waits until all garbage that is due now is swept. Returns whether there was any.
    async fn await_sweeps(&self, percent: u64) -> bool {
        let (_, surveys) = self.exchange(percent).await;
        let now = latest(&surveys);
        let is_swept = |it: &Leftovers| it.garbage_at.is_none_or(|at| at > now);
        if surveys.values().all(is_swept) {
            return false;
        }

        self.until(percent, "is collecting deleted data", |_, it| is_swept(it))
            .await;
        true
    }

    async fn drop_stale_entries(&self, group: RegionId) {
        let mut next = Some(Vec::new());

        while let Some(from) = next.take() {
            let found = self
                .insist(85, group, PurgeRequest::FindStaleEntries(from))
                .await;
            if let PurgeData::StaleEntries(page) = found {
                if let Some(span) = page.found_in {
                    self.insist(85, group, PurgeRequest::DropStaleEntries(span))
                        .await;
                }
                next = page.next;
            }
        }
    }

    /// The change logs have the names of deleted keys.
    async fn truncate_change_logs(&self) -> Indexes {
        let (changes, surveys) = self.exchange(90).await;
        if !surveys.values().all(|it| it.has_truncated(&changes)) {
            self.cluster.sleep(FEED_GRACE).await;
        }

        let truncate = async |group| loop {
            let request = PurgeRequest::TruncateLogs(changes.clone());
            if let PurgeData::Survey(survey) = self.insist(95, group, request).await
                && survey.has_truncated(&changes)
            {
                return (group, survey.index);
            }
        };
        join_all(self.groups().map(truncate))
            .await
            .into_iter()
            .collect()
    }

    /// Deletes what flushes and deleted tables have kept for backups. Returns the entries that have done so.
    async fn drop_last_writes(&self, percent: u64) -> Indexes {
        if !self.cluster.supports(Feature::FlushVectors) {
            return Indexes::new();
        }

        let drop_values = async |group| loop {
            let answer = self.insist(percent, group, PurgeRequest::DropLastWrites);
            if let PurgeData::Survey(survey) = answer.await {
                return (group, survey.index);
            }
        };
        Indexes::from_iter(join_all(self.groups().map(drop_values)).await)
    }

    async fn survey_all(&self, percent: u64) -> BTreeMap<RegionId, Leftovers> {
        self.until(percent, "does not answer", |_, _| true).await
    }

    /// Surveys the groups until each has once answered as wanted. `why` says what is wrong with one that has not.
    async fn until(
        &self,
        percent: u64,
        why: &str,
        is_wanted: impl Fn(RegionId, &Leftovers) -> bool,
    ) -> BTreeMap<RegionId, Leftovers> {
        let mut wanted = BTreeMap::new();

        loop {
            let mut surveys = self.survey().await;
            let mut waits = Vec::new();

            for group in self.groups() {
                match surveys.remove(&group) {
                    Some(survey) if is_wanted(group, &survey) => _ = wanted.insert(group, survey),
                    Some(_) if wanted.contains_key(&group) => {}
                    Some(_) => waits.push(self.wait(group, why)),
                    // Even if it has answered before: its absence is what the others wait for.
                    None => waits.push(self.silence(group)),
                }
            }

            let is_done = waits.is_empty();
            self.note(percent, waits);
            if is_done {
                return wanted;
            }
            self.cluster.sleep(POLL_PAUSE).await;
        }
    }

    /// The surveys of the groups that answer.
    async fn survey(&self) -> BTreeMap<RegionId, Leftovers> {
        let survey = async |group| {
            let PurgeData::Survey(survey) = self.call(group, PurgeRequest::Survey).await? else {
                return None;
            };
            Some((group, survey))
        };
        join_all(self.groups().map(survey))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Repeats a request until the group answers.
    async fn insist(&self, percent: u64, group: RegionId, request: PurgeRequest) -> PurgeData {
        loop {
            if let Some(data) = self.call(group, request.clone()).await {
                self.note(percent, Vec::new());
                return data;
            }

            self.note(percent, vec![self.silence(group)]);
            self.cluster.sleep(POLL_PAUSE).await;
        }
    }

    async fn call(&self, group: RegionId, request: PurgeRequest) -> Option<PurgeData> {
        let operation = Operation::Purge(self.number, Box::new(request));
        let request = Request {
            region: Some(group).filter(|it| *it != RegionId::ALL),
            ..Request::new(self.keyspace.id, operation, Consistency::Regional)
        };

        let outcome = self.in_turn(async { self.cluster.call(request, TIMEOUT).await });
        let Outcome::Read(Data::Purge(data), _) = outcome.await else {
            return None;
        };
        Some(*data)
    }

    /// The Raft groups of the partition: one in each region, or [`RegionId::ALL`].
    fn groups(&self) -> impl Iterator<Item = RegionId> {
        let regions = self.keyspace.regions.iter();
        let groups = regions.map(|it| self.keyspace.origin(*it));
        std::collections::BTreeSet::from_iter(groups).into_iter()
    }

    fn note(&self, percent: u64, waits: Vec<Wait>) {
        let partition = self.keyspace.partition(self.number);
        self.tally.note(partition, percent, waits);
    }

    fn silence(&self, group: RegionId) -> Wait {
        let Some(region) = self.topology.region(group) else {
            return self.wait(group, "has no majority");
        };

        let connected = self.cluster.connected();
        let absent = region.nodes.iter().filter(|it| !connected.contains(&it.id));
        let absent = Vec::from_iter(absent.map(|it| it.name.as_str()));

        let name = &region.name;
        let message = if absent.is_empty() || absent.len() == region.nodes.len() {
            format!("region {name} does not answer")
        } else {
            let absent = absent.join(", ");
            format!("region {name} does not answer for some partitions: it lacks {absent}")
        };
        Wait::Region(group, message)
    }

    fn wait(&self, group: RegionId, why: &str) -> Wait {
        let region = self.topology.region(group);
        let place = region.map(|it| format!(" in {}", it.name));

        let (name, place) = (&self.keyspace.name, place.unwrap_or_default());
        Wait::Region(group, format!("keyspace {name}{place} {why}"))
    }
}

fn latest(surveys: &BTreeMap<RegionId, Leftovers>) -> Wall {
    surveys.values().map(|it| it.now).max().unwrap_or_default()
}
