//! The version of Redis that Sterna reports.

use sterna_core::Feature;

/// A version of Redis. Libraries choose their commands by it, so it rises only when the whole cluster has these.
#[derive(Clone, Copy, Debug)]
pub struct RedisVersion {
    /// As in `INFO` and `HELLO`.
    pub text: &'static str,
    /// With one byte for each part, as scripts see it.
    pub(crate) number: u32,
}

impl RedisVersion {
    /// The version whose commands a cluster has.
    pub fn of(cluster_version: u16) -> Self {
        let (text, number) = if Feature::FieldDeadlines.is_in(cluster_version) {
            ("7.4.0", 0x0007_0400)
        } else {
            ("7.0.15", 0x0007_000F)
        };
        Self { text, number }
    }
}
