//! Finds out whether the saved state from before a flush or a `DeleteTable` has all that this has deleted.
//!
//! For each partition, the cluster says which changes that state needs. A follower also gets the values of the last seconds, with which
//! its last restore point suffices. It saves them in a track of their own, which only `restore --before` adds to that state.

use std::borrow::Borrow;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde::de::{Error as _, IgnoredAny};
use serde_json::json;
use sterna_client::internal::keyspace_path;
use sterna_client::{Client, Error};
use sterna_core::{Feature, VersionVector};
use sterna_transfer::feed::{RecordText, find_keyspace, nodes};
use sterna_wire::RawJson;
use sterna_wire::feed::{
    BulkDeletion, DeletionState, KeyspacePosition, LastWrites, decode_position,
};
use sterna_wire::json::Status;
use tokio::time::{Instant, sleep};

use crate::format::comparison::{Comparison, Verdict};
use crate::format::manifest::{Keyspace, Manifest};
use crate::format::sighting::Sighting;
use crate::format::time::time_of;

/// How many partitions are asked at the same time.
pub(super) const CONCURRENT_QUESTIONS: usize = 8;
/// How long a backup waits until a deletion has ended in all regions, and for a node that answers.
const WAIT_MAX: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

/// Asks what a partition had before a deletion.
pub(super) struct Question {
    deletion: BulkDeletion,
    wants_records: bool,
}

/// Whether the last writes are fetched. An ordinary backup could not add them to an earlier one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Records {
    Wanted,
    Unwanted,
}

/// A state that a restore can go back to.
pub(super) struct SavedState {
    lines: u64,
    position: KeyspacePosition,
}

/// The answer to a [`Question`]. Its records stay raw JSON, like those of a page.
pub(super) type Answer = LastWrites<RecordText>;

fn parse_answer(body: &[u8]) -> serde_json::Result<Answer> {
    let text = str::from_utf8(body).map_err(serde_json::Error::custom)?;
    let (answer, raw) = RawJson::parse_as::<LastWrites<IgnoredAny>>(text)?;

    Ok(Answer {
        state: answer.state,
        needs: answer.needs,
        items: RecordText::items_of(raw),
    })
}

/// Whether the cluster logs the version vectors of deletions.
pub(super) fn are_logged(status: &Status) -> bool {
    status.level >= Some(Feature::FlushVectors.cluster_version())
}

/// Compares the deletions that a new backup is the first to see with the last backup before each.
pub(super) async fn compare_new(
    client: &Client,
    status: &Status,
    new: &mut Manifest,
    backups: &[Manifest],
) {
    if !are_logged(status) {
        return;
    }

    for (name, entry) in &mut new.keyspaces {
        let earlier = backups.iter();
        let earlier = Vec::from_iter(earlier.filter_map(|it| Some((it, it.keyspaces.get(name)?))));

        for sighting in &mut entry.bulk_deletions {
            let mut known = earlier.iter().flat_map(|(_, it)| &it.bulk_deletions);
            if !sighting.has_deleted() || known.any(|it| it.is_same_as(sighting)) {
                continue;
            }

            let is_before = |backup: &Manifest| time_of(&backup.ended) <= sighting.before;
            if let Some((backup, saved)) = earlier.iter().rfind(|(it, _)| is_before(it)) {
                let partitions = find_keyspace(status, name).map_or(0, |it| it.partition_count);
                sighting.comparison = Some(Comparison::new(backup.folder(), partitions));
                compare(client, status, name, sighting, saved).await;
            }
        }
    }
}

/// Asks the partitions until each has a verdict, or the time is up. The deletion then stays unconfirmed, which its undo reports.
async fn compare(
    client: &Client,
    status: &Status,
    name: &str,
    sighting: &mut Sighting,
    saved: &Keyspace,
) {
    let state = SavedState::new(saved.lines, &saved.position);
    let nodes = nodes(client, status, name).unwrap_or_default();
    let deadline = Instant::now() + WAIT_MAX;

    for (_, node) in nodes.iter().cycle() {
        let node = &node.clone().or_timeout(WAIT_MAX);
        let questions = Question::all(sighting, Records::Unwanted);
        let answers = questions
            .into_iter()
            .map(async |it| (it.ask(node, name).await, it));
        let mut answers = stream::iter(answers).buffered(CONCURRENT_QUESTIONS);

        let comparison = sighting.comparison.get_or_insert_default();
        while let Some((answer, question)) = answers.next().await {
            match answer {
                Ok(answer) => _ = comparison.add(&question, answer, state.iter()),
                Err(error) => {
                    tracing::warn!("a deletion in keyspace {name} is not checked yet: {error}");
                    break;
                }
            }
        }

        if Question::all(sighting, Records::Unwanted).is_empty() || Instant::now() >= deadline {
            return;
        }
        sleep(PAUSE).await;
    }
}

impl Question {
    /// The questions for the partitions that have no verdict yet, and that a flush is known to have reached.
    pub(super) fn all(sighting: &Sighting, records: Records) -> Vec<Self> {
        let Some(comparison) = &sighting.comparison else {
            return Vec::new();
        };

        let question = |partition| {
            let verdict = comparison.partitions.get(&partition);
            if verdict.is_some_and(|it| *it != Verdict::Unconfirmed) {
                return None;
            }
            Some(Self {
                deletion: sighting.part(partition)?,
                wants_records: records == Records::Wanted && verdict.is_none(),
            })
        };
        (0..comparison.partition_count)
            .filter_map(question)
            .collect()
    }

    pub(super) async fn ask(&self, client: &Client, keyspace: &str) -> Result<Answer, Error> {
        let path = keyspace_path("changes", keyspace) + "/read";
        let body = json!({"before": self.deletion, "records": self.wants_records});

        // The node chooses the consistency level, because it may have to ask other regions.
        let client = client.clone().with_consistency(None);
        let reply = client.fetch_json(&path, Some(&body), parse_answer).await;
        Ok(reply.map_err(|failure| failure.error)?.body)
    }
}

impl SavedState {
    /// `None` if the position is none of a page.
    pub(super) fn new(lines: u64, position: &str) -> Option<Self> {
        let (_, position) = decode_position(position.as_bytes())?;
        Some(Self { lines, position })
    }

    fn includes(&self, partition: u16, changes: &VersionVector) -> bool {
        let position = self.position.partitions.get(usize::from(partition));
        let since = position
            .filter(|it| it.scan.is_none())
            .and_then(|it| it.since.as_ref());
        since.is_some_and(|it| it.includes(changes))
    }
}

impl Comparison {
    /// Judges the answer of a partition. Returns the records that complete one of the `states`, the oldest of which is first.
    pub(super) fn add(
        &mut self,
        question: &Question,
        answer: Answer,
        mut states: impl Iterator<Item = impl Borrow<SavedState>>,
    ) -> Vec<RecordText> {
        let partition = question.deletion.partition;
        let mut verdict = match answer.state {
            DeletionState::Arriving => return Vec::new(),
            DeletionState::Unknown => Verdict::NotLogged,
            DeletionState::Running => Verdict::Unconfirmed,
            DeletionState::Finished => Verdict::Complete,
            DeletionState::DeletedLaterWrites => Verdict::LacksWritesDuring,
        };

        // A running flush is asked again only to learn how it ends.
        let mut records = Vec::new();
        if verdict != Verdict::NotLogged && !self.partitions.contains_key(&partition) {
            let needs = VersionVector::from_iter(answer.needs);
            match states.find(|it| it.borrow().includes(partition, &needs)) {
                Some(state) => {
                    self.lines_min = self.lines_min.max(state.borrow().lines);
                    records = answer.items;
                }
                None => verdict = Verdict::LacksWritesBefore,
            }
        }
        self.partitions.insert(partition, verdict);

        let is_answered = self.partitions.len() >= usize::from(self.partition_count);
        let silent = (!is_answered).then_some(Verdict::Unconfirmed);
        let all = self.partitions.values().copied().chain(silent);
        self.verdict = all.max().unwrap_or_default();
        records
    }
}
