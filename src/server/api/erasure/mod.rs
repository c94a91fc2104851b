//! Works on an [erasure](sterna_control::erasure) for a client: checks its names, deletes their data with its permissions, and records it.

mod copies;
mod cursor;
mod ledger;
mod slow_logs;
mod target;

use futures_util::future::try_join_all;
use sterna_control::erasure::{Erasure, ErasureError, Next, Partitions};
use sterna_core::state::erase::Keys;
use sterna_core::{Consistency, Duration, Outcome, RecordKey};
use sterna_wire::erasure::{EraseReply, EraseRequest, Findings};
use sterna_wire::hash_token;
use tokio::time::Instant;

use super::{
    Api, Error, ErrorKind, MissingExpiry, NodeHandle, RequestContext, RequestOptions, region_name,
};

use cursor::Cursor;
pub(crate) use slow_logs::ErasureQuestion;
use target::Target;

/// A request begins no further step after this time.
const WORK_MAX: Duration = Duration::from_secs(2);
/// The default time limit of a call to a partition. It outlasts an election in another region.
const TIMEOUT: Duration = Duration::from_secs(10);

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
struct Erasing<'a, N> {
    api: &'a Api<N>,
    request: &'a RequestContext<'a>,
    body: &'a EraseRequest,
    target: Target,
    searches: Vec<(u16, Keys)>,
}

impl<N: NodeHandle> Api<N> {
    /// Works on an erasure for a few seconds.
    pub(crate) async fn erase(
        &self,
        body: &EraseRequest,
        request: &RequestContext<'_>,
    ) -> Result<EraseReply, Error> {
        let keyspace = request.keyspace;
        let mut erasing = Erasing::new(self, request, body).await?;
        self.require_cluster_id()?;

        let mut cursor = erasing.cursor(body.after.as_deref())?;
        let percent = erasing.work(&mut cursor).await?;

        let mut complete = None;
        if percent.is_none() {
            self.forget_commands(keyspace, &erasing.target).await?;
            complete = Some(self.record_erasure(keyspace, &erasing.target).await?);
        }

        let regions = keyspace.regions.iter();
        Ok(EraseReply {
            next: percent.map(|_| cursor.encode()),
            percent: percent.unwrap_or(100),
            erased: cursor.stages.erased,
            findings: erasing.findings(cursor).filter(|_| percent.is_none()),
            at_ms: complete.as_ref().map(|it| it.at_ms),
            id: complete.map(|it| it.id),
            regions: regions
                .map(|it| region_name(&self.topology, *it).to_owned())
                .collect(),
        })
    }

    /// Refuses to purge or erase while the cluster is new.
    pub(crate) fn require_cluster_id(&self) -> Result<(), Error> {
        // Without an id, the node may still join another cluster. A write beside the topology would keep it from that.
        if self.node.cluster_id().is_none() {
            let message = "nothing happened: the cluster is new, and its nodes have not all met yet: see `sterna status`";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(())
    }

    fn partitions<'a>(&'a self, request: &RequestContext<'a>) -> Partitions<'a> {
        Partitions {
            cluster: self.node.cluster(),
            keyspace: request.keyspace,
            timeout: request.timeout,
        }
    }

    fn erasure_error(&self, error: ErasureError, request: &RequestContext<'_>) -> Error {
        match error {
            ErasureError::Region { outcome, .. } if matches!(*outcome, Outcome::Refused(_)) => {
                self.error(&outcome, request)
            }
            ErasureError::Region { region, why, .. } => {
                let region = region_name(&self.topology, region.unwrap_or(self.own_region));
                let message = format!(
                    "the erasure is not complete: region {region} {why}. It needs all regions of the keyspace: see `sterna status`, and then try again"
                );
                Error::new(ErrorKind::Unavailable, message)
            }
            ErasureError::StillWritten => {
                let message = "the erasure is not complete: clients keep writing under these names, which can bring their old data back. \
                               Stop these writes in all regions, and then begin the erasure again";
                Error::new(ErrorKind::StillWritten, message)
            }
            ErasureError::BadCursor => Error::bad_cursor(),
            ErasureError::WrongAnswer => Error::wrong_answer(),
        }
    }
}

impl<'a, N: NodeHandle> Erasing<'a, N> {
    /// Checks the names, and looks their table up.
    async fn new(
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

    /// Works for a few seconds. Returns how many percent of the stage are done, or `None` if all regions have deleted everything.
    async fn work(&mut self, cursor: &mut Cursor) -> Result<Option<u64>, Error> {
        let until = Instant::now() + WORK_MAX;

        loop {
            let percent = match self.step(cursor).await? {
                Next::End => return Ok(None),
                Next::Reply => return Ok(Some(0)),
                Next::Step(percent) => percent,
                Next::Delete(pages, percent) => {
                    self.delete(&pages, cursor).await?;
                    percent
                }
            };
            if Instant::now() >= until {
                return Ok(Some(percent));
            }

            // Another region may have created or restored the table, which this one learns only now.
            if self.body.table.is_some() {
                *self = Self::new(self.api, self.request, self.body).await?;
            }
        }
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
        // This may take long, so it comes first. No restore knows of the erasure until its end, which must follow the deletes soon.
        if cursor.stages.is_gathering() && self.search_for_copies(&mut cursor.copies).await {
            return Ok(Next::Step(0));
        }

        let erasure = Erasure {
            partitions: self.api.partitions(self.request),
            searches: &self.searches,
            items: self.target.items(),
        };
        let next = erasure.step(&mut cursor.stages).await;
        next.map_err(|error| self.api.erasure_error(error, self.request))
    }

    async fn delete(&self, pages: &[Vec<RecordKey>], cursor: &mut Cursor) -> Result<(), Error> {
        let deletes = Vec::from_iter(pages.iter().map(|it| self.delete_page(it)));
        try_join_all(deletes).await?;

        if let Some(found) = &mut cursor.found {
            for page in pages {
                found.extend(self.target.numbers_of(page, self.request.keyspace));
            }
        }
        Ok(())
    }

    async fn delete_page(&self, page: &[RecordKey]) -> Result<(), Error> {
        let data = page.iter().filter(|it| !it.element.is_remnant());
        let deletions = data.filter_map(|it| target::deletion(it, self.request.keyspace));
        let mut deletions = Vec::from_iter(deletions);
        deletions.dedup();

        let deletions = deletions.into_iter().map(Ok).collect();
        let written =
            self.api
                .write_changes(deletions, MissingExpiry::Default, false, self.request);
        written.await?.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sterna_core::state::purge::{Leftovers, PurgeData};
    use sterna_core::{Data, Observation, Wall};
    use sterna_placement::MergePolicy;

    use super::*;
    use crate::api::fake::Fake;
    use crate::api::{Caller, Privilege};

    /// Waits while the surveys show these oldest transactions. The first survey is from the time 10. Also returns how many it has read.
    async fn wait(oldest: &[Option<u64>]) -> (Result<(), Error>, usize) {
        let fake = Fake::with_default(|it| it.merge = MergePolicy::Tables);
        for (at, now) in oldest.iter().zip(10..100) {
            let survey = PurgeData::Survey(Leftovers {
                now: Wall(now),
                transaction_at: at.map(Wall),
                ..Leftovers::default()
            });
            let data = Data::Purge(Box::new(survey));
            fake.script(Outcome::Read(data, Observation::default()));
        }

        let api = Api::new(Arc::clone(&fake), 1 << 20, false, None).unwrap();
        let options = RequestOptions::for_erasure(Some(Duration::from_secs(1)));
        let keyspace = api.keyspace("default").unwrap();
        let request = api.request(&Caller::Anybody, Privilege::Write, keyspace, options);
        let request = request.unwrap();

        let searches = [(0, Keys::Named(Vec::new()))];
        let result = api.partitions(&request).await_transactions(&searches).await;
        let result = result.map_err(|it| api.erasure_error(it, &request));
        let count = fake.calls.lock().unwrap().len();
        (result, count)
    }

    #[tokio::test(start_paused = true)]
    async fn an_erasure_waits_for_the_open_transactions_and_not_for_later_ones() {
        assert_eq!(wait(&[None]).await, (Ok(()), 1));
        assert_eq!(wait(&[Some(9), Some(10), None]).await, (Ok(()), 3));
        assert_eq!(wait(&[Some(9), Some(11)]).await, (Ok(()), 2));
    }

    #[tokio::test(start_paused = true)]
    async fn an_erasure_fails_if_a_transaction_stays_open() {
        let (result, _) = wait(&[Some(9); 20]).await;

        let message = result.unwrap_err().message;
        assert!(message.contains("has a transaction that does not end"));
    }
}
