//! Deletes keys or items in all regions, with what their keyspace keeps of them on purpose.
//!
//! An ordinary delete removes only what its region has seen. So this region first gets all that the others have, and then deletes.
//!
//! Until another region has the deletes, a write such as `APPEND` builds on the old value there, and may outlive them. So once all regions
//! have the deletes, this one gets their changes again, and checks that the names have no data. If they have, it repeats the deletes.
//! After a check that finds nothing, no region has a value on which a write could build. Every step may be repeated.
//!
//! The controller does not run it. A client sends one request after the other, and keeps the [`Cursor`] in between.

mod cursor;
mod search;
mod transactions;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use sterna_core::state::erase::{EraseData, EraseStep, Keys, RecordPage, Remnant};
use sterna_core::state::tables::{ImageCursor, ImagePage};
use sterna_core::{Element, Feature, Outcome, RecordKey, RegionId};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::erasure::Erased;

use crate::barrier::{Lag, Partition};
use cursor::{Pass, Stage};

pub use cursor::{Cursor, Searches};
pub use search::{Partitions, Sighting};

/// So many partitions wait for other regions at a time.
const CONCURRENT_WAITS: usize = 64;

/// What to erase.
pub struct Erasure<'a> {
    /// Those of the keyspace.
    pub partitions: Partitions<'a>,
    /// The searches for the records, each with the number of its partition.
    pub searches: &'a [(u16, Keys)],
    /// Set if it erases items of a table.
    pub items: Option<Items>,
}

/// The items of a table that have some partition keys.
#[derive(Clone, Debug)]
pub struct Items {
    /// The name of the table.
    pub table: String,
    /// `None` if it has been deleted. Its streams may still have the items.
    pub generation: Option<u64>,
    /// The partition keys, encoded.
    pub partition_keys: Vec<Bytes>,
}

/// What follows a step.
#[derive(Debug)]
pub enum Next {
    /// Another step. So many percent of the stage are done.
    Step(u64),
    /// The same, but first the caller must delete the data among these pages of records, in its own region and as a client would.
    Delete(Vec<Vec<RecordKey>>, u64),
    /// The client must have the cursor before the next step.
    Reply,
    /// All regions have deleted everything.
    End,
}

/// Why a step has failed. It may be repeated with the cursor from before it.
#[derive(Clone, PartialEq, Debug)]
pub enum ErasureError {
    /// A region holds it up.
    Region {
        /// `None` is the region of this node.
        region: Option<RegionId>,
        /// It continues a sentence that begins with the name of the region.
        why: &'static str,
        /// The outcome of the last request.
        outcome: Box<Outcome>,
    },
    /// Clients keep writing under the names.
    StillWritten,
    /// The cursor is that of another erasure.
    BadCursor,
    /// A partition has answered another request.
    WrongAnswer,
}

impl ErasureError {
    fn silence(region: Option<RegionId>, outcome: Outcome) -> Self {
        Self::Region {
            region,
            why: "does not answer",
            outcome: Box::new(outcome),
        }
    }

    fn delay(region: Option<RegionId>, why: &'static str) -> Self {
        Self::Region {
            region,
            why,
            outcome: Box::new(Outcome::NotYet),
        }
    }
}

impl Erasure<'_> {
    /// Takes one step, and moves the cursor on.
    ///
    /// # Errors
    /// The erasure cannot go on now.
    pub async fn step(&self, cursor: &mut Cursor) -> Result<Next, ErasureError> {
        cursor.on_generation(self.items.as_ref().and_then(|it| it.generation));
        let own_region = self.partitions.cluster.current().layout.region;

        match (&mut cursor.stage, cursor.pass) {
            (Stage::Gather, _) => {
                // With the first exchange, the regions find their conflicts. With the second, they pass those on.
                let regions = &self.partitions.keyspace.regions;
                self.replicate_from(regions).await?;
                self.replicate_from(regions).await?;

                cursor.stage = Stage::Records(Searches::default());
                Ok(Next::Step(0))
            }
            (Stage::Records(searches), Pass::Delete) => {
                let pages = self.take_pages(searches).await?;
                let percent = searches.percent(self.searches.len());

                if pages.is_empty() {
                    self.replicate_from(&[own_region]).await?;
                    self.partitions.await_transactions(self.searches).await?;
                    cursor.on_pass_done();
                }
                for page in &pages {
                    self.count(page, &mut cursor.erased);
                }
                Ok(Next::Delete(pages, percent))
            }
            (Stage::Records(searches), Pass::Check) => {
                match self.partitions.look(self.searches, searches).await? {
                    Sighting::NoneSoFar => Ok(Next::Step(searches.percent(self.searches.len()))),
                    Sighting::Data => {
                        // If this request went on to delete and then failed, its repetition would be a check that finds nothing.
                        cursor.on_data_left()?;
                        Ok(Next::Reply)
                    }
                    Sighting::None => {
                        // The check may have relied on the delete or flush of a client, which the other regions must have, too.
                        self.replicate_from(&[own_region]).await?;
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

    /// The numbers of the partitions that may have records.
    fn partition_numbers(&self) -> BTreeSet<u16> {
        self.searches.iter().map(|(number, _)| *number).collect()
    }

    /// Waits until all regions have what these have now, in the partitions of the searches.
    async fn replicate_from(&self, sources: &[RegionId]) -> Result<(), ErasureError> {
        if self.partitions.keyspace.is_strong {
            return Ok(());
        }

        let numbers = self.partition_numbers().into_iter();
        let waits = Vec::from_iter(numbers.map(|it| self.replicate(it, sources)));
        let waits = stream::iter(waits).buffer_unordered(CONCURRENT_WAITS);
        waits.try_collect().await
    }

    async fn replicate(&self, number: u16, sources: &[RegionId]) -> Result<(), ErasureError> {
        let keyspace = self.partitions.keyspace;
        let partition = Partition {
            cluster: self.partitions.cluster,
            keyspace: keyspace.id,
            number,
            timeout: self.partitions.timeout,
        };

        let exchanged = partition.exchange(sources, &keyspace.regions).await;
        exchanged.map_err(|lag| match lag {
            Lag::Silent(region, outcome) => ErasureError::silence(Some(region), *outcome),
            Lag::Behind(region) => {
                ErasureError::delay(Some(region), "has not got the changes of the others")
            }
        })
    }

    /// Deletes the values that flushes and deleted tables have kept for backups, in all regions of the partitions of the searches.
    async fn erase_last_writes(&self) -> Result<(), ErasureError> {
        let keyspace = self.partitions.keyspace;
        let has_bulk_deletions = match keyspace.merge {
            MergePolicy::Redis | MergePolicy::Tables => true,
            MergePolicy::Lww | MergePolicy::Siblings => false,
        };
        if !has_bulk_deletions || !self.partitions.cluster.supports(Feature::FlushVectors) {
            return Ok(());
        }

        let mut calls = Vec::new();
        for partition in self.partition_numbers() {
            for region in groups_of(keyspace) {
                calls.push(self.erase_remnants(region, partition, vec![Remnant::LastWrites]));
            }
        }

        let calls = stream::iter(calls).buffer_unordered(CONCURRENT_WAITS);
        calls.try_collect().await
    }

    /// Takes a page of a few searches for records, and blanks the conflicts among them. Returns no page if none was left.
    async fn take_pages(
        &self,
        searches: &mut Searches<Vec<u8>>,
    ) -> Result<Vec<Vec<RecordKey>>, ErasureError> {
        let (mut numbers, mut pages) = (Vec::new(), Vec::new());
        for (number, at) in searches.next_pages(self.searches.len()) {
            numbers.push(number);
            pages.push(self.take_page(number, at));
        }

        let mut found = Vec::new();
        for (number, page) in numbers.into_iter().zip(try_join_all(pages).await?) {
            searches.on_page(number, page.next);
            found.push(page.found);
        }
        Ok(found)
    }

    async fn take_page(
        &self,
        number: usize,
        at: Option<Vec<u8>>,
    ) -> Result<RecordPage, ErasureError> {
        let (partition, keys) = self.searches.get(number).ok_or(ErasureError::BadCursor)?;
        let page = self.partitions.find(*partition, keys, at).await?;

        let remnants = page.found.iter().filter(|it| it.element.is_remnant());
        let remnants = Vec::from_iter(remnants.cloned().map(Remnant::Record));
        self.erase_remnants(None, *partition, remnants).await?;
        Ok(page)
    }

    fn count(&self, page: &[RecordKey], erased: &mut Erased) {
        erased.conflicts += page.iter().filter(|it| is_conflict(it)).count() as u64;
        let data = Vec::from_iter(page.iter().filter(|it| !it.element.is_remnant()));

        // A repetition finds the same keys again, while each conflict is blanked only once.
        if erased.repeats == 0 {
            // One key may have a value, a counter, a set and a map.
            let keys = data.chunk_by(|a, b| self.items.is_none() && a.key == b.key);
            erased.keys += keys.count() as u64;
        }
    }

    /// Takes a page of a few searches for images. Returns how many percent are done, or `None` if none was left.
    async fn blank_pages(
        &self,
        searches: &mut Searches<ImageCursor>,
        erased: &mut Erased,
    ) -> Result<Option<u64>, ErasureError> {
        let Some(items) = &self.items else {
            return Ok(None);
        };

        // A growth moves the earlier shards of a stream as wholes, so any partition may have the images.
        let keyspace = self.partitions.keyspace;
        let regions = groups_of(keyspace);
        let places = (0..self.partitions.count())
            .flat_map(|partition| regions.iter().map(move |region| (*region, partition)));
        let places = Vec::from_iter(places);

        let mut pages = Vec::new();
        for (number, from) in searches.next_pages(places.len()) {
            let (region, partition) = *places.get(number).ok_or(ErasureError::BadCursor)?;
            let find = EraseStep::FindImages {
                table: items.table.clone(),
                partition_keys: items.partition_keys.clone(),
                from,
            };
            pages.push(async move {
                Ok::<_, ErasureError>((number, self.blank_page(region, partition, find).await?))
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
    ) -> Result<ImagePage, ErasureError> {
        let EraseData::Images(page) = self.partitions.ask(region, partition, find).await? else {
            return Err(ErasureError::WrongAnswer);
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
    ) -> Result<(), ErasureError> {
        if !remnants.is_empty() {
            let erase = EraseStep::Erase(remnants);
            self.partitions.ask(region, partition, erase).await?;
        }
        Ok(())
    }
}

fn is_conflict(record: &RecordKey) -> bool {
    matches!(record.element, Element::Conflict(_))
}

/// The [regions of requests](sterna_core::Request::region) that reach each Raft group of a partition. A strong keyspace has only one.
pub fn groups_of(keyspace: &Keyspace) -> Vec<Option<RegionId>> {
    if keyspace.is_strong {
        vec![None]
    } else {
        keyspace.regions.iter().copied().map(Some).collect()
    }
}
