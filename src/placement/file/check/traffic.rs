//! Checks of `[[cap]]`, and of the `priority` of a keyspace.

use std::collections::BTreeMap;

use sterna_core::{Priority, RegionId};

use super::fields::Source;
use crate::file::raw::{RawCap, RawKeyspace};
use crate::file::topology::{Region, TopologyError};
use crate::file::traffic::Cap;

pub(super) fn caps(
    source: &Source<'_>,
    raw: &[RawCap],
    regions: &[Region],
) -> Result<BTreeMap<(RegionId, RegionId), Cap>, TopologyError> {
    let mut caps = BTreeMap::new();
    for raw in raw {
        let from = source.region(&raw.from, regions)?;
        let to = source.region(&raw.to, regions)?;
        if from == to {
            let message = "a cap limits the traffic between regions: name two different ones";
            return Err(source.error_at(&raw.to, message));
        }

        let cap = Cap::from_mbit(*raw.mbit.get_ref())
            .map_err(|message| source.error_at(&raw.mbit, message))?;
        if caps.insert((from, to), cap).is_some() {
            let message = format!(
                "there is already a cap from `{}` to `{}`: remove one",
                raw.from.get_ref(),
                raw.to.get_ref()
            );
            return Err(source.error_at(&raw.from, message));
        }
    }
    Ok(caps)
}

pub(super) fn priority(
    source: &Source<'_>,
    raw: &RawKeyspace,
) -> Result<Option<Priority>, TopologyError> {
    let Some(at) = &raw.priority else {
        return Ok(None);
    };
    match at.get_ref().as_str() {
        "low" => Ok(Some(Priority::Low)),
        "normal" => Ok(Some(Priority::Normal)),
        "high" => Ok(Some(Priority::High)),
        other => {
            let other = other.escape_debug();
            let message = format!("no priority `{other}`: use \"low\", \"normal\" or \"high\"");
            Err(source.error_at(at, message))
        }
    }
}
