//! One direction of a link, in all and by keyspace.
//!
//! Each node reports the partitions that it leads. The sending region knows the backlog, and the receiving one the lag and the scans.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_core::KeyspaceId;
use sterna_placement::{Cap, Region, Topology};

use crate::api::millis;
use crate::metrics::{Backlog, CatchUp};

use super::recorder::per_second;
use super::report::{FlowReport, RegionReport};
use super::survey::Survey;

/// Changes with a greater lag are not merely in flight.
const LATE_MS: u64 = 5_000;

/// The replication from one region to another. `sterna status` reads it.
#[derive(Serialize, Deserialize)]
pub struct Flow {
    /// All keyspaces together.
    #[serde(flatten)]
    pub total: Progress,
    /// All traffic, after compression.
    bytes_per_second: Option<f64>,
    /// The operator's limit, if there is one.
    pub cap_mbit: Option<f64>,
    /// The keyspaces with a backlog, a scan or recent traffic.
    pub keyspaces: Vec<KeyspaceFlow>,
    /// Whether the sender's messages reach the receiver.
    #[serde(skip)]
    pub(super) is_heard: Option<bool>,
    /// See [`Backlog::outruns_link`].
    #[serde(skip)]
    pub(super) is_outrun: bool,
    /// The keyspace with the largest backlog, if the topology has it.
    #[serde(skip)]
    pub(super) largest: Option<String>,
    /// A keyspace in which the sender merges a large backlog, and so sends nothing.
    #[serde(skip)]
    pub(super) revealed_by_sender: Option<String>,
    /// A keyspace in which the receiver merges one.
    #[serde(skip)]
    pub(super) revealed_by_receiver: Option<String>,
}

/// The replication of one keyspace.
#[derive(Serialize, Deserialize)]
pub struct KeyspaceFlow {
    /// Its name.
    pub name: String,
    /// Its share of a full link.
    pub priority: String,
    /// How far it is.
    #[serde(flatten)]
    pub progress: Progress,
}

/// How far the receiver is behind, and when it will have caught up. Bytes count before compression. `None` is not known.
#[derive(Serialize, Deserialize)]
pub struct Progress {
    /// How far the receiver is behind.
    pub lag_ms: Option<u64>,
    /// The changes that it has not acknowledged.
    pub backlog: Option<u64>,
    /// Their size.
    pub backlog_bytes: Option<u64>,
    /// How fast records are sent.
    pub record_bytes_per_second: Option<f64>,
    /// The partitions that a scan fills.
    pub scans: Option<usize>,
    /// What the backlog does.
    pub trend: Option<Trend>,
    /// How long it lasts at this pace.
    pub catch_up_ms: Option<u64>,
}

/// What a backlog does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trend {
    /// Changes are merely in flight.
    CaughtUp,
    /// The link is faster than the writes.
    Shrinking,
    /// It will not end at this pace.
    NotShrinking,
}

/// The reports of all nodes at one end of a link, by keyspace.
struct End<'a>(BTreeMap<KeyspaceId, Vec<&'a FlowReport>>);

impl Flow {
    pub(super) fn new(topology: &Topology, survey: &Survey, from: &Region, to: &Region) -> Self {
        let senders: Vec<_> = survey
            .reports(from)
            .filter_map(|it| it.region(to.id))
            .collect();
        let receivers: Vec<_> = survey
            .reports(to)
            .filter_map(|it| it.region(from.id))
            .collect();
        let sending = End::new(&senders);
        let receiving = End::new(&receivers);

        let mut keyspaces = Vec::new();
        for keyspace in &topology.keyspaces {
            let backlog = sending
                .as_ref()
                .map(|end| total_backlog(end.of(keyspace.id)));
            let received = receiving.as_ref().map(|end| end.of(keyspace.id));
            let progress = Progress::new(backlog, received);
            if backlog.is_some_and(|it| !it.is_idle()) || progress.scans > Some(0) {
                keyspaces.push(KeyspaceFlow {
                    name: keyspace.name.clone(),
                    priority: keyspace.priority_name().to_owned(),
                    progress,
                });
            }
        }

        let largest = sending.as_ref().and_then(End::largest);
        let largest = largest.and_then(|id| topology.keyspace(id));

        let backlog = sending.map(|end| total_backlog(&end.all()));
        let total = Progress {
            // These two also count the keyspaces that a report leaves out.
            lag_ms: receivers.iter().filter_map(|it| it.lag_ms).max(),
            backlog: senders
                .iter()
                .map(|it| it.backlog)
                .reduce(u64::saturating_add),
            ..Progress::new(backlog, receiving.map(End::all).as_deref())
        };

        let sent = survey
            .reports(from)
            .flat_map(|report| &report.sent)
            .filter(|(region, _)| *region == to.id)
            .map(|(_, bytes)| *bytes);

        let revealed_by = |region| {
            let mut ids = survey.reports(region).flat_map(|it| &it.revealing);
            ids.find_map(|id| Some(topology.keyspace(*id)?.name.clone()))
        };
        let revealed_by_sender = revealed_by(from);
        Self {
            total,
            bytes_per_second: sent.reduce(u64::saturating_add).map(per_second),
            cap_mbit: topology.cap(from.id, to.id).map(Cap::mbit),
            keyspaces,
            is_heard: receivers.iter().map(|it| it.is_heard).max(),
            is_outrun: backlog.is_some_and(|it| it.outruns_link()) && revealed_by_sender.is_none(),
            largest: largest.map(|it| it.name.clone()),
            revealed_by_sender,
            revealed_by_receiver: revealed_by(to),
        }
    }
}

impl Progress {
    fn new(backlog: Option<Backlog>, received: Option<&[&FlowReport]>) -> Self {
        let scans = received.map(|reports| reports.iter().map(|it| it.scans).sum());
        let lag_ms = received
            .into_iter()
            .flatten()
            .filter_map(|it| it.lag_ms)
            .max();
        let is_late = lag_ms > Some(LATE_MS) && backlog.is_some_and(|it| it.changes > 0);

        let (trend, catch_up_ms) = match backlog.map_or(CatchUp::Unknown, |it| it.catch_up()) {
            // Old changes are missing, although this link has nothing left to send: a scan from a third region brings them.
            CatchUp::After(time) if is_late && time.as_secs() == 0 => (None, None),
            CatchUp::After(time) if !time.is_zero() => (Some(Trend::Shrinking), Some(millis(time))),
            // The sender may not know of the scan yet.
            CatchUp::After(_) if scans > Some(0) => (None, None),
            CatchUp::After(_) => (Some(Trend::CaughtUp), Some(0)),
            CatchUp::Never => (Some(Trend::NotShrinking), None),
            CatchUp::Unknown => (None, None),
        };
        Self {
            lag_ms,
            backlog: backlog.map(|it| it.changes),
            backlog_bytes: backlog.map(|it| it.bytes),
            record_bytes_per_second: backlog.map(|it| it.sent_per_second()),
            scans,
            trend,
            catch_up_ms,
        }
    }
}

impl<'a> End<'a> {
    /// `None` if no node has answered.
    fn new(reports: &[&'a RegionReport]) -> Option<Self> {
        let mut keyspaces: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for report in reports {
            for (keyspace, flow) in &report.keyspaces {
                keyspaces.entry(*keyspace).or_default().push(flow);
            }
        }
        (!reports.is_empty()).then_some(Self(keyspaces))
    }

    fn of(&self, keyspace: KeyspaceId) -> &[&'a FlowReport] {
        self.0.get(&keyspace).map_or(&[], Vec::as_slice)
    }

    /// The keyspace with the largest backlog.
    fn largest(&self) -> Option<KeyspaceId> {
        let ids = self.0.keys().copied();
        ids.max_by_key(|id| total_backlog(self.of(*id)).bytes)
    }

    fn all(self) -> Vec<&'a FlowReport> {
        self.0.into_values().flatten().collect()
    }
}

fn total_backlog(reports: &[&FlowReport]) -> Backlog {
    reports.iter().map(|report| report.backlog).sum()
}
