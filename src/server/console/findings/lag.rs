//! Findings about a region that is behind another, although their link works.

use indicatif::HumanDuration;
use sterna_core::Duration;

use super::Finding;
use super::Severity::Warning;
use crate::console::flow::Flow;

pub(super) fn of_outrun_link(from: &str, to: &str, flow: &Flow) -> Finding {
    let summary = format!("Writes in {from} outrun the link to {to}.");

    let cause = flow.largest.as_ref().map_or_else(String::new, |name| {
        format!(", and keyspace {name} has the largest part")
    });
    let remedy = match flow.cap_mbit {
        Some(mbit) => format!("raise the cap of {mbit} Mbit/s with `sterna cap set`"),
        None => format!("check the bandwidth of the link and the disks in {to}"),
    };
    let advice = format!(
        "The backlog keeps growing{cause}. Write less, or {remedy}. `sterna keyspace set NAME --priority low` lets the other \
         keyspaces go first."
    );
    Finding::new(Warning, "link_outrun", summary, advice)
}

pub(super) fn of_late_region(from: &str, to: &str, flow: &Flow, lag_s: u64) -> Finding {
    let summary = format!("Region {to} is {lag_s} s behind {from}.");

    let outlook = outlook(from, to, flow);
    let advice = format!("Reads in {to} miss newer writes of {from}. {outlook}");
    Finding::new(Warning, "region_behind", summary, advice)
}

/// When or why the lag will end.
fn outlook(from: &str, to: &str, flow: &Flow) -> String {
    if let Some(keyspace) = &flow.revealed_by_receiver {
        return format!(
            "{to} is merging a backlog of keyspace {keyspace}. Until that is done, scans of it wait there."
        );
    }
    if let Some(keyspace) = &flow.revealed_by_sender {
        return format!(
            "{from} is merging a backlog of keyspace {keyspace}, and sends its own writes to it afterwards."
        );
    }

    match flow.total.catch_up_ms {
        Some(ms @ 1..) => {
            let time = HumanDuration(Duration::from_millis(ms));
            format!("At its present pace, it catches up in {time}.")
        }
        Some(0) | None => format!(
            "After an outage it catches up by itself. If the lag keeps growing, the link or the disks in {to} are too slow for the writes."
        ),
    }
}
