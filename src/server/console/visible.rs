//! Decides what a caller learns about the cluster, for the console, the status and the metrics.
//!
//! A token for some keyspaces gets a topology without the others. Nodes report by id, and views find each name in this topology, so they
//! cannot name another keyspace. Only texts and the names of tokens bypass it, and have a rule of their own here. The totals of nodes,
//! regions and links stay whole, and so does the answer to whether a node may stop.

use std::sync::Arc;

use sterna_core::KeyspaceId;
use sterna_placement::Topology;

use crate::api::{Api, Caller, NodeHandle};

/// The topics of a node's warnings whose texts name no keyspace. Any other is withheld, so a new topic leaks nothing.
const TOPICS_WITHOUT_KEYSPACES: [&str; 18] = [
    "UDP buffers",
    "apart",
    "audit log",
    "certificate",
    "certificate for clients",
    "certificate of the CA",
    "clocks",
    "diverged",
    "export_only",
    "foreign group",
    "overload",
    "overtaken",
    "quorum",
    "roster",
    "silent disk",
    "slow disk",
    "stranded",
    "twin",
];

/// The part of the cluster that a caller may see.
pub(crate) struct Visible<'a> {
    pub(super) caller: &'a Caller,
    /// It has only the caller's keyspaces.
    pub(super) topology: Arc<Topology>,
    /// Whether the cluster has further keyspaces.
    pub(crate) hides_keyspaces: bool,
}

impl<'a> Visible<'a> {
    pub(crate) fn new(whole: &Arc<Topology>, caller: &'a Caller) -> Self {
        let is_allowed = |name: &str| caller.token().is_none_or(|token| token.allows(name));
        let hides_keyspaces = whole.keyspaces.iter().any(|it| !is_allowed(&it.name));

        let mut topology = Arc::clone(whole);
        if hides_keyspaces {
            let own = Arc::make_mut(&mut topology);
            own.keyspaces.retain(|it| is_allowed(&it.name));
            own.growth.take_if(|(_, copy)| !is_allowed(&copy.name));
        }

        Self {
            caller,
            topology,
            hides_keyspaces,
        }
    }

    /// The API with this topology. It only serves to describe its own node: what it tells other callers would lack keyspaces.
    pub(crate) fn api<N: NodeHandle>(&self, whole: &Api<N>) -> Api<N> {
        let mut api = whole.clone();
        api.topology = Arc::clone(&self.topology);
        if self.is_limited() {
            api.token_uses = Arc::default();
        }
        api
    }

    /// Whether the caller may see what a node reports about a keyspace.
    pub(crate) fn has_keyspace(&self, id: KeyspaceId) -> bool {
        let copy = self.topology.growth.iter().map(|(_, copy)| copy);
        !self.hides_keyspaces
            || self
                .topology
                .keyspaces
                .iter()
                .chain(copy)
                .any(|it| it.id == id)
    }

    /// Whether the caller may learn that a token has this name.
    pub(super) fn has_token(&self, name: &str) -> bool {
        !self.is_limited() || self.caller.name() == Some(name)
    }

    /// A node's warning as the caller gets it.
    pub(crate) fn warning(&self, topic: &str, text: &str) -> String {
        if !self.hides_keyspaces || TOPICS_WITHOUT_KEYSPACES.contains(&topic) {
            return text.to_owned();
        }
        format!(
            "the node has a warning about `{topic}`, which only a token for all keyspaces may read"
        )
    }

    /// Whether the caller has a token for only some keyspaces or keys.
    fn is_limited(&self) -> bool {
        let token = self.caller.token();
        token.is_some_and(|it| it.keyspace.is_some() || it.prefix.is_some())
    }
}
