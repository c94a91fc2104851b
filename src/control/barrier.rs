//! Waits until all regions of a partition have what some of them have now. Purges, erasures and growths all need that.
//!
//! It asks each region what it has, and not whether the others have that. So it works from outside the regions of the keyspace, and while
//! two of them have only a relay.

use futures_util::future::{join_all, try_join_all};
use sterna_core::{
    Consistency, Duration, KeyspaceId, Operation, Outcome, RegionId, Request, Timestamp,
    VersionVector,
};

use crate::cluster::Cluster;

/// The pauses between the questions of [`Partition::exchange`] begin with the first of these, and double up to the second.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A partition in all its regions.
#[derive(Clone, Copy)]
pub(crate) struct Partition<'a> {
    pub(crate) cluster: &'a dyn Cluster,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) number: u16,
    /// The time limit of each request.
    pub(crate) timeout: Duration,
}

/// Why a region holds up a barrier.
#[derive(Clone, Debug)]
pub(crate) enum Lag {
    /// It has not answered, but the request has had this outcome.
    Silent(RegionId, Box<Outcome>),
    /// It lacks changes.
    Behind(RegionId),
}

impl Partition<'_> {
    /// Waits until `regions` have what `sources` have now. Fails if one does not answer, or is still behind after the timeout.
    pub(crate) async fn exchange(
        &self,
        sources: &[RegionId],
        regions: &[RegionId],
    ) -> Result<(), Lag> {
        let changes = self.changes_of(sources).await?;
        let deadline = self.cluster.time().after(self.timeout);

        let (mut awaited, mut pause) = (regions.to_vec(), PAUSE_MIN);
        loop {
            let is_late = self.cluster.time() >= deadline;
            let lags = self.lags(&changes, &awaited).await;

            awaited.clear();
            for lag in lags {
                match lag {
                    Lag::Behind(region) if !is_late => awaited.push(region),
                    Lag::Behind(_) | Lag::Silent(..) => return Err(lag),
                }
            }
            if awaited.is_empty() {
                return Ok(());
            }

            self.cluster.sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// All changes that any of these regions has now.
    pub(crate) async fn changes_of(&self, regions: &[RegionId]) -> Result<VersionVector, Lag> {
        let questions = Vec::from_iter(regions.iter().map(|it| self.changes_in(*it)));

        let mut all = VersionVector::default();
        for changes in try_join_all(questions).await? {
            all.join(&changes);
        }
        Ok(all)
    }

    /// Those of the regions that cannot show all these changes now.
    pub(crate) async fn lags(&self, changes: &VersionVector, regions: &[RegionId]) -> Vec<Lag> {
        let questions = Vec::from_iter(regions.iter().map(|it| self.changes_in(*it)));
        let answers = regions.iter().zip(join_all(questions).await);

        let lags = answers.filter_map(|(region, answer)| match answer {
            Ok(own) => (!own.includes(changes)).then_some(Lag::Behind(*region)),
            Err(lag) => Some(lag),
        });
        lags.collect()
    }

    async fn changes_in(&self, region: RegionId) -> Result<VersionVector, Lag> {
        let operation = Operation::AwaitReplication {
            index: self.number,
            after: Timestamp::ZERO,
            regions: Vec::new(),
        };
        let request = Request {
            region: Some(region).filter(|it| *it != RegionId::ALL),
            wait: self.timeout,
            ..Request::new(self.keyspace, operation, Consistency::Regional)
        };

        let outcome = self.cluster.call(request, self.timeout).await;
        let Outcome::Replicated(changes) = outcome else {
            return Err(Lag::Silent(region, Box::new(outcome)));
        };
        Ok(changes)
    }
}
