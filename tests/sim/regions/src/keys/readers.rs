//! In each region, clients follow streams with `XREAD`. Each must get every entry that stays (K14).

use std::collections::BTreeMap;

use sterna_core::RegionId;

use crate::network::SimResult;

use super::client;
use super::regions::Regions;
use super::view::{Replies, Words, words};

/// The stream from which nothing is removed, so that its readers may get no entry twice.
pub(super) const WHOLE: &str = "u";

/// The clients of one stream, whose entries have one field.
pub(super) struct Readers {
    key: &'static str,
    /// The ids that the client of each region has got.
    got: BTreeMap<RegionId, Words>,
}

impl Readers {
    pub(super) fn of(key: &'static str) -> Self {
        let got = BTreeMap::new();
        Self { key, got }
    }

    /// Lets each client read a few entries. Returns whether any has got one.
    pub(super) fn read(&mut self, regions: &mut Regions) -> SimResult<bool> {
        let mut has_read = false;

        for id in regions.network.ids() {
            let time = regions.time(id)?;
            let region = regions.network.region(id)?;
            if region.machine.state().staging.is_revealing() {
                continue;
            }

            let got = self.got.entry(id).or_default();
            let last = got.last().map_or("0", String::as_str);
            let read = words(&format!("XREAD COUNT 3 STREAMS {} {last}", self.key));
            let reply = client::ask(&region.store, time, &[read])?;

            for entry in Replies::new(&reply).next()?.into_iter().skip(1).step_by(3) {
                if self.key == WHOLE && got.iter().any(|it| it == entry) {
                    return Err(format!("K14: the reader in {} gets {entry} twice", id.0));
                }
                got.push(entry.to_owned());
                has_read = true;
            }
        }
        Ok(has_read)
    }

    /// Judges regions that have all changes.
    pub(super) fn check(&mut self, regions: &mut Regions) -> SimResult {
        while self.read(regions)? {}

        let reply = regions.ask_all(&[words(&format!("XRANGE {} - +", self.key))])?;
        for entry in Replies::new(&reply).next()?.into_iter().step_by(3) {
            let mut readers = self.got.iter();
            if let Some((id, _)) = readers.find(|(_, got)| !got.iter().any(|it| it == entry)) {
                return Err(format!("K14: the reader in {} has missed {entry}", id.0));
            }
        }
        Ok(())
    }
}
