//! Waits for the transactions of tables that may have read an item before its region got the deletes of an erasure.
//!
//! A prepared transaction has the whole new item as an intent, which no search finds. It may commit seconds later, above the delete.

use std::collections::BTreeSet;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use sterna_core::state::erase::Keys;
use sterna_core::state::purge::{Leftovers, PurgeData, PurgeRequest};
use sterna_core::{Data, Duration, Operation, Outcome, RegionId};
use sterna_placement::MergePolicy;
use tokio::time::{Instant, sleep};

use crate::api::{Error, NodeHandle};

use super::search::Partitions;
use super::{CONCURRENT_WAITS, groups_of};

const POLL_PAUSE: Duration = Duration::from_millis(100);

impl<N: NodeHandle> Partitions<'_, N> {
    /// Waits until the transactions that are open now have ended, in all regions of the partitions that have the named items.
    pub(super) async fn await_transactions(&self, searches: &[(u16, Keys)]) -> Result<(), Error> {
        if self.request.keyspace.merge != MergePolicy::Tables {
            return Ok(());
        }

        let named = searches
            .iter()
            .filter(|(_, keys)| matches!(keys, Keys::Named(_)));
        let partitions = BTreeSet::from_iter(named.map(|(partition, _)| *partition));

        let mut waits = Vec::new();
        for region in groups_of(self.request.keyspace) {
            waits.extend(partitions.iter().map(|it| self.await_in_group(region, *it)));
        }

        let waits = stream::iter(waits).buffer_unordered(CONCURRENT_WAITS);
        waits.try_collect().await
    }

    /// Both times are by the clock of the group, so it does not matter how right that is.
    async fn await_in_group(&self, region: Option<RegionId>, partition: u16) -> Result<(), Error> {
        let deadline = Instant::now() + self.request.timeout;
        let mut survey = self.survey(region, partition).await?;
        let began = survey.now;

        while survey.transaction_at.is_some_and(|at| at <= began) {
            if Instant::now() >= deadline {
                let why = "has a transaction that does not end";
                return Err(self.failure(&Outcome::NotYet, region, why));
            }

            sleep(POLL_PAUSE).await;
            survey = self.survey(region, partition).await?;
        }
        Ok(())
    }

    async fn survey(&self, region: Option<RegionId>, partition: u16) -> Result<Leftovers, Error> {
        let operation = Operation::Purge(partition, Box::new(PurgeRequest::Survey));
        let outcome = self.call(region, operation).await;

        if let Outcome::Read(Data::Purge(data), _) = &outcome
            && let PurgeData::Survey(survey) = &**data
        {
            return Ok(survey.clone());
        }
        Err(self.failure(&outcome, region, "does not answer"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sterna_core::{Observation, Wall};

    use super::*;
    use crate::api::fake::Fake;
    use crate::api::{Api, Caller, Privilege, RequestOptions};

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
        let partitions = Partitions {
            api: &api,
            request: &request.unwrap(),
        };

        let searches = [(0, Keys::Named(Vec::new()))];
        let result = partitions.await_transactions(&searches).await;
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
