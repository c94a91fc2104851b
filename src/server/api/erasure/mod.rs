//! Deletes keys or items in all regions, with what their keyspace keeps of them on purpose.
//!
//! An ordinary delete removes only what its region has seen. So this region first gets all that the others have, and then deletes.
//!
//! Until another region has the deletes, a write such as `APPEND` builds on the old value there, and may outlive them. So once all regions
//! have the deletes, this one gets their changes again, and checks that the names have no data. If they have, it repeats the deletes.
//! After a check that finds nothing, no region has a value on which a write could build. Every step may be repeated.

mod copies;
mod cursor;
mod ledger;
mod search;
mod target;
mod transactions;

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use sterna_core::state::erase::{EraseData, EraseStep, Keys, RecordPage, Remnant};
use sterna_core::state::tables::{ImageCursor, ImagePage};
use sterna_core::{
    Consistency, Duration, Element, Feature, Operation, Outcome, RecordKey, RegionId, Timestamp,
    VersionVector,
};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::erasure::{EraseRequest, Erased, Findings};
use sterna_wire::hash_token;
use tokio::time::Instant;

use super::{Api, Error, MissingExpiry, NodeHandle, RequestContext, RequestOptions};

use cursor::{Cursor, Pass, Searches, Stage};
use search::{Partitions, Sighting};
pub(crate) use target::Target;

/// A request begins no further step after this time.
const WORK_MAX: Duration = Duration::from_secs(2);
/// The default time limit of a call to a partition. It outlasts an election in another region.
const TIMEOUT: Duration = Duration::from_secs(10);
/// So many partitions wait for other regions at a time.
const CONCURRENT_WAITS: usize = 64;

impl RequestOptions {
    /// The options of the deletes of an erasure. It waits for the other regions by itself.
    pub(crate) fn for_erasure(timeout: Option<Duration>) -> Self {
        Self {
            consistency: Some(Consistency::Regional),
            timeout: timeout.or(Some(TIMEOUT)),
            ..Self::for_tables()
        }
    }
}

/// One request of an erasure.
pub(crate) struct Erasing<'a, N> {
    api: &'a Api<N>,
    request: &'a RequestContext<'a>,
    body: &'a EraseRequest,
    pub(crate) target: Target,
    searches: Vec<(u16, Keys)>,
}

/// How far a request has got.
pub(crate) struct Deleted {
    /// The cursor for the next request. `None` if all regions have deleted everything.
    pub(crate) next: Option<String>,
    pub(crate) percent: u64,
    pub(crate) erased: Erased,
    pub(crate) findings: Option<Findings>,
}

/// What follows a step.
enum Next {
    /// Another step. So many percent of the stage are done.
    Step(u64),
    /// The client must have the cursor before the next step.
    Reply,
    End,
}

/// What one page of a search has found and deleted.
struct DeletedPage {
    keys: usize,
    conflicts: usize,
    /// The numbers of their names.
    names: Vec<usize>,
    next: Option<Vec<u8>>,
}

impl<'a, N: NodeHandle> Erasing<'a, N> {
    /// Checks the names, and looks their table up.
    pub(crate) async fn new(
        api: &'a Api<N>,
        request: &'a RequestContext<'a>,
        body: &'a EraseRequest,
    ) -> Result<Self, Error> {
        let target = Target::of(api, body, request).await?;

        Ok(Self {
            searches: target.searches(api, request.keyspace),
            api,
            request,
            body,
            target,
        })
    }

    /// Works for a few seconds.
    pub(crate) async fn delete(&mut self) -> Result<Deleted, Error> {
        let mut cursor = self.cursor(self.body.after.as_deref())?;
        let until = Instant::now() + WORK_MAX;

        let percent = loop {
            match self.step(&mut cursor).await? {
                Next::End => break None,
                Next::Reply => break Some(0),
                Next::Step(percent) if Instant::now() >= until => break Some(percent),
                Next::Step(_) => {}
            }

            // Another region may have created or restored the table, which this one learns only now.
            if self.body.table.is_some() {
                *self = Self::new(self.api, self.request, self.body).await?;
            }
        };

        Ok(Deleted {
            next: percent.map(|_| cursor.encode()),
            percent: percent.unwrap_or(100),
            erased: cursor.erased,
            findings: self.findings(cursor).filter(|_| percent.is_none()),
        })
    }

    fn cursor(&self, after: Option<&str>) -> Result<Cursor, Error> {
        let hashes = self.target.hashes(&self.api.erasure_salt());
        let names = hash_token(&String::from_iter(hashes.into_iter().map(|it| it.hash)));
        let place = (self.request.keyspace.id, self.api.own_region);

        let known = after.map(|it| Cursor::decode(it, &names)).transpose()?;
        let known = known.filter(|it| it.place == place);
        Ok(known.unwrap_or_else(|| Cursor::new(place, names)))
    }

    fn findings(&self, cursor: Cursor) -> Option<Findings> {
        let found = cursor.found?;
        let names = self.target.names(self.body).into_iter().enumerate();
        let not_found = names.filter(|(number, _)| !found.contains(number));

        Some(Findings {
            not_found: not_found.map(|(_, name)| name).collect(),
            also_in: cursor.copies.also_in,
            unchecked: cursor.copies.unchecked,
        })
    }

    async fn step(&self, cursor: &mut Cursor) -> Result<Next, Error> {
        cursor.on_generation(self.target.generation());

        match (&mut cursor.stage, cursor.pass) {
            (Stage::Gather, _) => {
                // This may take long, so it comes first. No restore knows of the erasure until its end, which must follow the deletes soon.
                if self.search_for_copies(&mut cursor.copies).await {
                    return Ok(Next::Step(0));
                }

                // With the first exchange, the regions find their conflicts. With the second, they pass those on.
                let regions = &self.request.keyspace.regions;
                self.replicate_from(regions).await?;
                self.replicate_from(regions).await?;

                cursor.stage = Stage::Records(Searches::new());
                Ok(Next::Step(0))
            }
            (Stage::Records(searches), Pass::Delete) => {
                let pages = self.delete_pages(searches).await?;
                let percent = searches.percent(self.searches.len());

                if pages.is_empty() {
                    self.replicate_from(&[self.api.own_region]).await?;
                    self.partitions().await_transactions(&self.searches).await?;
                    cursor.on_pass_done();
                }
                for page in pages {
                    page.count_in(cursor);
                }
                Ok(Next::Step(percent))
            }
            (Stage::Records(searches), Pass::Check) => {
                match self.partitions().look(&self.searches, searches).await? {
                    Sighting::NoneSoFar => Ok(Next::Step(searches.percent(self.searches.len()))),
                    Sighting::Data => {
                        // If this request went on to delete and then failed, its repetition would be a check that finds nothing.
                        cursor.on_data_left()?;
                        Ok(Next::Reply)
                    }
                    Sighting::None => {
                        // The check may have relied on the delete or flush of a client, which the other regions must have, too.
                        self.replicate_from(&[self.api.own_region]).await?;
                        self.erase_last_writes().await?;

                        cursor.on_pass_done();
                        Ok(Next::Step(99))
                    }
                }
            }
            (Stage::Images(searches), _) => {
                let percent = self.blank_pages(searches, &mut cursor.erased).await?;
                Ok(percent.map_or(Next::End, Next::Step))
            }
        }
    }

    fn partitions(&self) -> Partitions<'a, N> {
        Partitions {
            api: self.api,
            request: self.request,
        }
    }

    /// Waits until all regions have what these have now, in the partitions of the target. Fails if a region does not answer.
    async fn replicate_from(&self, sources: &[RegionId]) -> Result<(), Error> {
        let keyspace = self.request.keyspace;
        if keyspace.is_strong {
            return Ok(());
        }

        let partitions = BTreeSet::from_iter(self.searches.iter().map(|(partition, _)| *partition));
        let waits = stream::iter(partitions).map(|partition| self.replicate(partition, sources));
        waits.buffer_unordered(CONCURRENT_WAITS).try_collect().await
    }

    /// Deletes the values that flushes and deleted tables have kept for backups, in all regions of the target's partitions.
    async fn erase_last_writes(&self) -> Result<(), Error> {
        let has_bulk_deletions = match self.request.keyspace.merge {
            MergePolicy::Redis | MergePolicy::Tables => true,
            MergePolicy::Lww | MergePolicy::Siblings => false,
        };
        if !has_bulk_deletions || !self.api.supports(Feature::FlushVectors) {
            return Ok(());
        }

        let groups = groups_of(self.request.keyspace);
        let partitions = BTreeSet::from_iter(self.searches.iter().map(|(partition, _)| *partition));
        let mut calls = Vec::new();
        for partition in partitions {
            let erase = |region: &Option<RegionId>| {
                self.erase_remnants(*region, partition, vec![Remnant::LastWrites])
            };
            calls.extend(groups.iter().map(erase));
        }

        let calls = stream::iter(calls).buffer_unordered(CONCURRENT_WAITS);
        calls.try_collect().await
    }

    /// It asks each region what it has, and not whether the others have that. So it works while two of them have only a relay.
    async fn replicate(&self, index: u16, sources: &[RegionId]) -> Result<(), Error> {
        let present = Operation::AwaitReplication {
            index,
            after: Timestamp::ZERO,
            regions: Vec::new(),
        };
        let questions = sources
            .iter()
            .map(|it| self.changes(*it, present.clone(), "does not answer"));

        let mut all = VersionVector::default();
        for changes in try_join_all(questions).await? {
            all.join(&changes);
        }

        let waits = self.request.keyspace.regions.iter().map(|region| {
            let operation = Operation::AwaitChanges(index, all.clone());
            self.changes(*region, operation, "has not got the changes of the others")
        });
        try_join_all(waits).await.map(drop)
    }

    async fn changes(
        &self,
        region: RegionId,
        operation: Operation,
        why: &str,
    ) -> Result<VersionVector, Error> {
        let partitions = self.partitions();
        let outcome = partitions.call(Some(region), operation).await;
        let Outcome::Replicated(changes) = outcome else {
            return Err(partitions.failure(&outcome, Some(region), why));
        };
        Ok(changes)
    }

    /// Takes a page of a few searches for records. Returns no page if none was left.
    async fn delete_pages(
        &self,
        searches: &mut Searches<Vec<u8>>,
    ) -> Result<Vec<DeletedPage>, Error> {
        let pages = searches.next_pages(self.searches.len());
        let numbers = Vec::from_iter(pages.iter().map(|(number, _)| *number));

        let pages = pages
            .into_iter()
            .map(|(number, at)| self.delete_page(number, at));
        let mut pages = try_join_all(pages).await?;

        for (number, page) in numbers.into_iter().zip(&mut pages) {
            searches.on_page(number, page.next.take());
        }
        Ok(pages)
    }

    async fn delete_page(&self, number: usize, at: Option<Vec<u8>>) -> Result<DeletedPage, Error> {
        let (partition, keys) = self.searches.get(number).ok_or_else(Error::bad_cursor)?;
        let RecordPage { found, next } = self.partitions().find(*partition, keys, at).await?;
        let names = self.target.numbers_of(&found, self.request.keyspace);

        let is_conflict = |it: &RecordKey| matches!(it.element, Element::Conflict(_));
        let (conflicts, data): (Vec<_>, Vec<_>) = found.into_iter().partition(is_conflict);
        let deletions = data
            .iter()
            .filter_map(|it| target::deletion(it, self.request.keyspace));
        let mut deletions = Vec::from_iter(deletions);
        deletions.dedup();

        // One key may have a value, a counter, a set and a map.
        let is_one_key = |a: &RecordKey, b: &RecordKey| self.body.table.is_none() && a.key == b.key;
        let page = DeletedPage {
            keys: data.chunk_by(is_one_key).count(),
            conflicts: conflicts.len(),
            names,
            next,
        };

        let deletions = deletions.into_iter().map(Ok).collect();
        let written =
            self.api
                .write_changes(deletions, MissingExpiry::Default, false, self.request);
        written.await?.into_iter().collect::<Result<(), Error>>()?;

        let conflicts = conflicts.into_iter().map(Remnant::Conflict);
        self.erase_remnants(None, *partition, conflicts.collect())
            .await?;
        Ok(page)
    }

    /// Takes a page of a few searches for images. Returns how many percent are done, or `None` if none was left.
    async fn blank_pages(
        &self,
        searches: &mut Searches<ImageCursor>,
        erased: &mut Erased,
    ) -> Result<Option<u64>, Error> {
        let Target::Items {
            name,
            partition_keys,
            ..
        } = &self.target
        else {
            return Ok(None);
        };

        // A growth moves the earlier shards of a stream as wholes, so any partition may have the images.
        let keyspace = self.request.keyspace;
        let regions = groups_of(keyspace);
        let places = (0..self.api.partition_count(keyspace))
            .flat_map(|partition| regions.iter().map(move |region| (*region, partition)));
        let places = Vec::from_iter(places);

        let mut pages = Vec::new();
        for (number, from) in searches.next_pages(places.len()) {
            let (region, partition) = *places.get(number).ok_or_else(Error::bad_cursor)?;
            let find = EraseStep::FindImages {
                table: name.clone(),
                partition_keys: partition_keys.iter().map(|it| it.encode().into()).collect(),
                from,
            };
            pages.push(async move {
                Ok::<_, Error>((number, self.blank_page(region, partition, find).await?))
            });
        }
        if pages.is_empty() {
            return Ok(None);
        }

        for (number, page) in try_join_all(pages).await? {
            let until_ms = page.keys_until.map(|it| it.0 / 1000);
            erased.stream_keys_until_ms = erased.stream_keys_until_ms.max(until_ms);
            erased.stream_images += page.images.len() as u64;
            searches.on_page(number, page.next);
        }
        Ok(Some(searches.percent(places.len())))
    }

    async fn blank_page(
        &self,
        region: Option<RegionId>,
        partition: u16,
        find: EraseStep,
    ) -> Result<ImagePage, Error> {
        let EraseData::Images(page) = self.partitions().ask(region, partition, find).await? else {
            return Err(Error::wrong_answer());
        };

        let images = page.images.iter().cloned().map(Remnant::Image);
        self.erase_remnants(region, partition, images.collect())
            .await?;
        Ok(page)
    }

    async fn erase_remnants(
        &self,
        region: Option<RegionId>,
        partition: u16,
        remnants: Vec<Remnant>,
    ) -> Result<(), Error> {
        if !remnants.is_empty() {
            let erase = EraseStep::Erase(remnants);
            self.partitions().ask(region, partition, erase).await?;
        }
        Ok(())
    }
}

impl DeletedPage {
    fn count_in(self, cursor: &mut Cursor) {
        // A repetition finds the same keys again, while each conflict is blanked only once.
        if cursor.erased.repeats == 0 {
            cursor.erased.keys += self.keys as u64;
        }
        cursor.erased.conflicts += self.conflicts as u64;

        if let Some(found) = &mut cursor.found {
            found.extend(self.names);
        }
    }
}

/// The [regions of requests](sterna_core::Request::region) that reach each Raft group of a partition. A strong keyspace has only one.
pub(super) fn groups_of(keyspace: &Keyspace) -> Vec<Option<RegionId>> {
    if keyspace.is_strong {
        vec![None]
    } else {
        keyspace.regions.iter().copied().map(Some).collect()
    }
}
