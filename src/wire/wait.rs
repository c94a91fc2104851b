//! The JSON of what long work waits for. It is the same for changes of the topology, resharding and purges.

use serde::{Deserialize, Serialize};

/// A node, a region or another job that a job waits for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Wait {
    /// The name of the region. `None` for another job, and for a strong keyspace, whose partitions span regions.
    pub region: Option<String>,
    /// The name of the node, unless it waits for the region as a whole.
    pub node: Option<String>,
    /// The name of the other job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// A sentence for people, which names what it waits for.
    pub message: String,
}
