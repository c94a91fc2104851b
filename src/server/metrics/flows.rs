//! The series about replication by link and keyspace. Each covers the partitions that this node leads.

use sterna_core::node::FlowView;
use sterna_placement::Cap;

use super::catch_up::{Backlog, BacklogRecorder, CatchUp};
use super::{Scrape, ScrapeData};

impl Scrape {
    pub(super) fn flows(&self, data: &ScrapeData<'_>, recorder: &BacklogRecorder) {
        let topology = data.topology;
        let Some(here) = topology.region_of(data.node) else {
            return;
        };

        self.count(
            "sterna_replication_staged_bytes",
            "Changes of other regions that the replicas here keep hidden until they are whole.",
            &[],
            data.view.staged_bytes,
        );

        for there in &topology.regions {
            let Some(view) = data.view.regions.get(&there.id) else {
                continue;
            };

            let backlogs = view
                .keyspaces
                .iter()
                .map(|(keyspace, flow)| recorder.backlog(there.id, *keyspace, flow));
            let labels = [("from", here.name.as_str()), ("to", &there.name)];
            self.link(&labels, &backlogs.sum(), topology.cap(here.id, there.id));

            self.count(
                "sterna_replication_torn_partitions",
                "Partitions that show later writes of region `from` without earlier ones.",
                &[("from", &there.name), ("to", &here.name)],
                view.torn.len() as u64,
            );

            let stalls = view.stalls.iter();
            for (partition, stall) in stalls.filter(|(it, _)| data.has_keyspace(it.keyspace)) {
                self.count(
                    "sterna_replication_stalled_seconds",
                    "How long the changes from region `from` have made no progress, although it is reachable.",
                    &[("from", &there.name), ("to", &here.name), ("partition", &topology.partition_name(*partition)), ("cause", stall.cause.name())],
                    stall.seconds,
                );
            }

            let keyspaces = topology.keyspaces.iter();
            for keyspace in keyspaces.filter(|it| it.replicates_between(here.id, there.id)) {
                let flow = view
                    .keyspaces
                    .get(&keyspace.id)
                    .copied()
                    .unwrap_or_default();
                let name = ("keyspace", keyspace.name.as_str());
                self.outgoing(&[("from", &here.name), ("to", &there.name), name], &flow);
                self.incoming(&[("from", &there.name), ("to", &here.name), name], &flow);
            }
        }
    }

    fn link(&self, labels: &[(&str, &str)], backlog: &Backlog, cap: Option<Cap>) {
        if let Some(cap) = cap {
            self.count(
                "sterna_replication_cap_bytes_per_second",
                "The cap for all nodes of region `from` together, after compression.",
                labels,
                cap.bytes_per_second(),
            );
        }

        let seconds = match backlog.catch_up() {
            CatchUp::After(time) => time.as_secs_f64(),
            CatchUp::Never => f64::INFINITY,
            CatchUp::Unknown => return,
        };
        self.gauge(
            "sterna_replication_catch_up_seconds",
            "Time until region `to` has this node's backlog. Infinite if that does not shrink.",
            labels,
            seconds,
        );
    }

    fn outgoing(&self, labels: &[(&str, &str)], flow: &FlowView) {
        self.count(
            "sterna_replication_keyspace_backlog",
            "Changes of the keyspace that region `to` has not acknowledged.",
            labels,
            flow.backlog,
        );
        self.count(
            "sterna_replication_backlog_bytes",
            "Estimate of the bytes that region `to` has yet to get, before compression.",
            labels,
            flow.backlog_bytes,
        );
        self.count(
            "sterna_replication_sent_bytes_total",
            "Bytes of records sent to region `to`, before compression.",
            labels,
            flow.sent_bytes,
        );
    }

    fn incoming(&self, labels: &[(&str, &str)], flow: &FlowView) {
        self.count(
            "sterna_replication_received_bytes_total",
            "Bytes of records received from region `from`, before compression.",
            labels,
            flow.received_bytes,
        );
        self.count(
            "sterna_replication_scans",
            "Partitions behind the change log that region `from` fills by a scan.",
            labels,
            flow.scans as u64,
        );
        if let Some(lag) = flow.lag {
            self.gauge(
                "sterna_replication_keyspace_lag_seconds",
                "Greatest lag of the keyspace's partitions behind region `from`.",
                labels,
                lag.as_secs_f64(),
            );
        }
    }
}
