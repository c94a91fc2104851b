//! Frees the space of expired values while another region is away.
//!
//! An expired version is its own tombstone, and tombstones stay until every region has them. But a tombstone needs no value. So
//! the leader removes the values of expired versions. The result is merged like a repaired record, so a write
//! that comes meanwhile wins. Every region does this by itself, with equal results.

use crate::model::time::micros;
use crate::replicate::{Effect, ReplicationContext};
use crate::state::{Command, ExpiredPage, ExpiredQuery};
use crate::{Coverage, Duration, Rules, Time, Wall};

/// Without a majority of the regions, this region's clock may be the only one that is wrong. Then a value must have expired this
/// long ago.
const ALONE_MARGIN: Duration = Duration::from_mins(10);
/// How often to look for newly expired values.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often to search from the beginning, for values that had expired before they arrived.
const SEARCH_ALL_EVERY: Duration = Duration::from_mins(10);

/// A leader's progress in freeing expired values.
#[derive(Debug, Default)]
pub(crate) struct ExpiredValues {
    after: Vec<u8>,
    is_reading: bool,
    next_at: Time,
    /// When the search last began from the beginning.
    began_at: Time,
}

impl ExpiredValues {
    /// Starts the next search if it is due. `clocks` are those of the other reachable regions; `regions` counts all regions.
    pub(crate) fn search(
        &mut self,
        moment: ReplicationContext,
        clocks: impl Iterator<Item = Wall>,
        regions: usize,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_reading || moment.time < self.next_at {
            return;
        }
        let (reachable, earliest) = clocks.fold((1, moment.wall), |(count, earliest), clock| {
            (count + 1, earliest.min(clock))
        });
        let margin = if reachable * 2 > regions {
            Duration::ZERO
        } else {
            ALONE_MARGIN
        };
        if moment.time.since(self.began_at) >= SEARCH_ALL_EVERY {
            self.began_at = moment.time;
            self.after.clear();
        }
        self.is_reading = true;
        effects.push(Effect::ReadExpired(ExpiredQuery {
            after: self.after.clone(),
            until: Wall(earliest.0.saturating_sub(micros(margin))),
        }));
    }

    /// Handles the result of [`Effect::ReadExpired`].
    pub(crate) fn on_page(
        &mut self,
        now: Time,
        page: ExpiredPage,
        own: &Coverage,
        rules: Rules,
        effects: &mut Vec<Effect>,
    ) {
        self.is_reading = false;
        self.after = page.upto;
        if page.is_last {
            self.next_at = now.after(CHECK_EVERY);
        }
        if !page.records.is_empty() {
            effects.push(Effect::Propose(Command::Repair {
                records: page.records,
                sender: own.clone(),
                rules,
            }));
        }
    }
}
