//! The regions of a plan: their topology, and the waits that their distances impose.

use super::protocol::Protocol;
use crate::round_trips::RoundTrip;

/// With more regions, three replicas in each would be too many for a strong keyspace.
const TRIPLE_REGIONS_MAX: usize = 5;

pub(super) struct Network<'a> {
    pub(super) regions: Vec<&'a str>,
    pub(super) round_trips: Vec<RoundTrip>,
}

/// The name of the strong keyspace that a region leads.
pub(super) fn led_by(region: &str) -> String {
    format!("led-by-{region}")
}

impl Network<'_> {
    /// In milliseconds, like all times of a plan. Within a region, 0.
    pub(super) fn rtt(&self, a: &str, b: &str) -> f64 {
        self.round_trips
            .iter()
            .find(|it| it.joins(a, b))
            .map_or(0.0, |it| it.ms)
    }

    pub(super) fn farthest(&self, region: &str) -> f64 {
        self.regions
            .iter()
            .map(|other| self.rtt(region, other))
            .fold(0.0, f64::max)
    }

    /// The round trip from a leader to the nearest majority of all regions, if one is left.
    pub(super) fn majority(&self, leader: &str, lost: Option<&str>) -> Option<f64> {
        let working = self.regions.iter().filter(|it| Some(**it) != lost);
        let mut times = Vec::from_iter(working.map(|other| self.rtt(leader, other)));
        times.sort_by(f64::total_cmp);
        times.get(self.regions.len() / 2).copied()
    }

    /// The replicas of a strong keyspace in each region.
    pub(super) fn replication(&self) -> u8 {
        if self.regions.len() > TRIPLE_REGIONS_MAX {
            1
        } else {
            3
        }
    }

    /// A topology file with three nodes in each region, and a strong keyspace of the protocol for each choice of a leader.
    pub(super) fn topology(&self, protocol: Protocol) -> String {
        let mut text = "cluster = \"plan\"\npartitions = 4\n".to_owned();
        for (hundred, region) in (71..).zip(&self.regions) {
            text += &format!("\n[[region]]\nname = \"{region}\"\nnode = [\n");
            for (n, zone) in (1..).zip('a'..='c') {
                let [http, redis, peer] =
                    [0, 1, 5].map(|ten| format!("127.0.0.1:{hundred}{ten}{n}"));
                text += &format!("  {{ id = \"{region}-{zone}\", zone = \"{zone}\", ");
                text += &format!("http = {http:?}, redis = {redis:?}, peer = {peer:?} }},\n");
            }
            text += "]\n";
        }
        text += "\n[[keyspace]]\nname = \"default\"\nmerge = \"lww\"\n";
        text += "\n[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n";
        if protocol == Protocol::Dynamodb {
            text += "\n[[keyspace]]\nname = \"tables\"\nmerge = \"tables\"\n";
        }

        let merge = protocol.merge();
        for leader in &self.regions {
            let (name, replication, mut order) =
                (led_by(leader), self.replication(), self.regions.clone());
            order.sort_by_key(|region| region != leader);
            text += &format!(
                "\n[[keyspace]]\nname = \"{name}\"\nmerge = \"{merge}\"\nstrong = true\npartitions = 1\n"
            );
            text += &format!("replication = {replication}\nregions = {order:?}\n");
        }
        for RoundTrip { a, b, ms, .. } in &self.round_trips {
            text += &format!("\n[[link]]\nbetween = [{a:?}, {b:?}]\nrtt_ms = {ms}\n");
        }
        text
    }
}
