//! Waits for the transactions of tables that may have read an item before its region got the deletes of an erasure.
//!
//! A prepared transaction has the whole new item as an intent, which no search finds. It may commit seconds later, above the delete.

use std::collections::BTreeSet;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use sterna_core::state::erase::Keys;
use sterna_core::state::purge::{Leftovers, PurgeData, PurgeRequest};
use sterna_core::{Data, Duration, Operation, Outcome, RegionId};
use sterna_placement::MergePolicy;

use super::search::Partitions;
use super::{CONCURRENT_WAITS, ErasureError, groups_of};

const POLL_PAUSE: Duration = Duration::from_millis(100);

impl Partitions<'_> {
    /// Waits until the transactions that are open now have ended, in all regions of the partitions that have the named items.
    ///
    /// # Errors
    /// A region does not answer, or a transaction outlasts the timeout.
    pub async fn await_transactions(&self, searches: &[(u16, Keys)]) -> Result<(), ErasureError> {
        if self.keyspace.merge != MergePolicy::Tables {
            return Ok(());
        }

        let named = searches
            .iter()
            .filter(|(_, keys)| matches!(keys, Keys::Named(_)));
        let partitions = BTreeSet::from_iter(named.map(|(partition, _)| *partition));

        let mut waits = Vec::new();
        for region in groups_of(self.keyspace) {
            waits.extend(partitions.iter().map(|it| self.await_in_group(region, *it)));
        }

        let waits = stream::iter(waits).buffer_unordered(CONCURRENT_WAITS);
        waits.try_collect().await
    }

    /// Both times are by the clock of the group, so it does not matter how right that is.
    async fn await_in_group(
        &self,
        region: Option<RegionId>,
        partition: u16,
    ) -> Result<(), ErasureError> {
        let deadline = self.cluster.time().after(self.timeout);
        let mut survey = self.survey(region, partition).await?;
        let began = survey.now;

        while survey.transaction_at.is_some_and(|at| at <= began) {
            if self.cluster.time() >= deadline {
                let why = "has a transaction that does not end";
                return Err(ErasureError::delay(region, why));
            }

            self.cluster.sleep(POLL_PAUSE).await;
            survey = self.survey(region, partition).await?;
        }
        Ok(())
    }

    async fn survey(
        &self,
        region: Option<RegionId>,
        partition: u16,
    ) -> Result<Leftovers, ErasureError> {
        let operation = Operation::Purge(partition, Box::new(PurgeRequest::Survey));
        let outcome = self.call(region, operation).await;

        if let Outcome::Read(Data::Purge(data), _) = &outcome
            && let PurgeData::Survey(survey) = &**data
        {
            return Ok(survey.clone());
        }
        Err(ErasureError::silence(region, outcome))
    }
}
