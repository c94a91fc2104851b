//! Gives a keyspace more partitions, by a copy and a switch. `docs/internals/growth.md` has the rules.
//!
//! In each region, a [`Copier`] copies the records of a *parent* partition to its *children*, as they are stored. One node of the
//! cluster watches all children, and [decides](Growth::decide) when the keyspace closes, and when the copy takes its place.

mod copier;

use crate::model::time::micros;
use crate::node::Layout;
use crate::{Consistency, Data, Duration, KeyspaceId, Operation, Outcome, RegionId, Request, Wall};

pub use crate::node::Growth;
pub use crate::state::growth::{
    CopyPosition, GrowthData, GrowthRequest, Inheritance, Page, PageQuery, Progress, Response, Scan,
};
pub use copier::{Copier, Step};

/// A keyspace that is closed for this long reopens.
pub const CLOSED_MAX: Duration = Duration::from_secs(6);
/// How long a client's request waits for a closed keyspace.
pub const WAIT_MAX: Duration = Duration::from_secs(10);
/// A keyspace closes only if no child and no region lags by this much.
pub const LAG_MAX: Duration = Duration::from_secs(3);

/// Ends a stage. It must take effect only if that is still the current one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// The source stops serving clients.
    Close,
    /// The source serves clients again.
    Reopen,
    /// The copy replaces the source.
    Switch,
}

impl Growth {
    /// Asks each child in each region for its [`Progress`].
    pub fn survey(self, layout: &Layout) -> Vec<Request> {
        let children = layout
            .keyspaces
            .get(&self.copy)
            .into_iter()
            .flat_map(|it| it.replicas.values());
        let requests = children.zip(0..).flat_map(|(regions, number)| {
            regions
                .keys()
                .map(move |region| request(self.copy, number, Some(*region), GrowthRequest::Survey))
        });
        requests.collect()
    }

    /// Whether a child is ready for the next stage, by its answer to a [survey](Self::survey) that began at `now`.
    pub fn is_ready(self, outcome: Outcome, now: Wall) -> bool {
        Progress::of(outcome).is_some_and(|child| {
            if self.is_closed {
                child.sealed == self.stage
            } else {
                now.0.saturating_sub(child.current_at.0) < micros(LAG_MAX)
            }
        })
    }

    /// What follows from a survey, in a stage of this age.
    pub fn decide(self, are_all_ready: bool, age: Duration) -> Option<Decision> {
        match (self.is_closed, are_all_ready) {
            (false, _) => are_all_ready.then_some(Decision::Close),
            (true, true) => Some(Decision::Switch),
            (true, false) => (age >= CLOSED_MAX).then_some(Decision::Reopen),
        }
    }
}

impl Progress {
    /// The progress in the answer of a child.
    pub fn of(outcome: Outcome) -> Option<Self> {
        let GrowthData::Progress(progress) = data(outcome)? else {
            return None;
        };
        Some(progress)
    }
}

fn request(
    keyspace: KeyspaceId,
    partition: u16,
    region: Option<RegionId>,
    what: GrowthRequest,
) -> Request {
    let operation = Operation::Growth(partition, Box::new(what));
    Request {
        region: region.filter(|it| *it != RegionId::ALL),
        ..Request::new(keyspace, operation, Consistency::Regional)
    }
}

fn data(outcome: Outcome) -> Option<GrowthData> {
    let Outcome::Read(Data::Growth(data), _) = outcome else {
        return None;
    };
    Some(*data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Observation;

    /// The source has taken writes since an earlier closing.
    #[test]
    fn the_switch_needs_the_seals_of_this_closing() {
        let growth = Growth {
            source: KeyspaceId(1),
            copy: KeyspaceId(2),
            stage: 5,
            is_closed: true,
        };
        let is_ready = |sealed| {
            let progress = Progress {
                sealed,
                ..Progress::default()
            };
            let data = Data::Growth(Box::new(GrowthData::Progress(progress)));
            growth.is_ready(Outcome::Read(data, Observation::default()), Wall(0))
        };

        assert_eq!([0, 3, 5].map(is_ready), [false, false, true]);
    }
}
