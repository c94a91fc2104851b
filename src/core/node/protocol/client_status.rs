//! Whether the client of a request still waits for it; see `requests/hang_ups.rs`.

use serde::{Deserialize, Serialize};

/// What a node has seen of the client of a request. A status changes only to a later one in this list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum ClientStatus {
    /// The request is new, or its client expects it to run whether or not it stays for the reply.
    #[default]
    Unwatched,
    /// The client has waited for a while, and has sent nothing else.
    Waiting,
    /// It has then sent further commands. They rely on this one, which is therefore treated as unwatched again.
    Pipelining,
    /// It has then closed the connection.
    HungUp,
}
