//! The web console: the browser's files, and the views in which one node describes the whole cluster. See `docs/reference/console-api.md`.
//!
//! Each view is a function that returns a serializable value. This module knows nothing of HTTP: `src/server/http/routes.rs` has its routes.

mod access;
mod adoption;
mod cluster;
mod confinement;
mod contention;
mod credentials;
mod disk_space;
mod files;
mod findings;
mod flow;
mod healing;
mod history;
pub(crate) mod inspect;
mod keyspaces;
mod links;
mod overview;
pub(crate) mod playground;
mod questions;
mod recorder;
mod report;
mod strong;
mod survey;
mod visible;

use std::sync::{Arc, OnceLock};

use sterna_core::CLUSTER_VERSION;
use sterna_core::node::Layout;
use sterna_placement::{Placement, layout};
use tokio::sync::Mutex;

use crate::api::{Api, NodeHandle};

use keyspaces::KeyspaceSurvey;
use recorder::Recorder;
use survey::Survey;

pub(crate) use access::access;
pub(crate) use adoption::{await_adoption, await_confirmation};
pub use credentials::LastUses;
pub(crate) use credentials::{last_uses, node_covered_by};
pub(crate) use disk_space::{check_space_for_growth, check_space_for_limits};
pub(crate) use files::FILES;
pub use flow::{Flow, KeyspaceFlow, Progress, Trend};
pub(crate) use healing::node_list;
pub use healing::{NodeHealth, NodeList, Spares};
pub(crate) use history::history;
pub(crate) use keyspaces::{growth_plan, keyspaces};
pub use overview::RedisActivity;
pub(crate) use overview::overview;
pub use playground::NodeCommand;
pub use playground::Playground;
pub(crate) use visible::Visible;

/// The console of one node, with one version of the topology.
#[derive(Debug)]
pub(crate) struct Console<N> {
    api: Api<N>,
    placement: OnceLock<Placement>,
    layout: OnceLock<Layout>,
    /// The controls of `sterna dev`; `None` elsewhere.
    pub(crate) playground: Option<Arc<Playground>>,
    state: Arc<State>,
}

/// The state that outlasts changes of the topology.
#[derive(Debug, Default)]
struct State {
    recorder: Recorder,
    survey: Mutex<Survey>,
    keyspace_survey: Mutex<KeyspaceSurvey>,
}

impl<N: NodeHandle> Console<N> {
    pub(crate) fn new(api: Api<N>, playground: Option<Arc<Playground>>) -> Self {
        Self {
            api,
            placement: OnceLock::new(),
            layout: OnceLock::new(),
            playground,
            state: Arc::default(),
        }
    }

    /// A console that shares this one's state, and uses the topology of `api`.
    pub(crate) fn with_api(&self, api: Api<N>) -> Self {
        Self {
            state: Arc::clone(&self.state),
            ..Self::new(api, self.playground.clone())
        }
    }

    /// Takes samples, and answers the consoles of other nodes, for as long as it is polled.
    pub(crate) async fn run(&self) {
        let answering = questions::answer_all(self.api.clone(), &self.state);
        let recording = recorder::record_all(self.api.clone(), &self.state.recorder);
        tokio::join!(answering, recording);
    }

    /// Only its nodes and replicas are meaningful.
    fn layout(&self) -> &Layout {
        let me = self.api.node.node();
        self.layout
            .get_or_init(|| layout(&self.api.topology, 0, CLUSTER_VERSION, me))
    }

    fn placement(&self) -> &Placement {
        self.placement
            .get_or_init(|| Placement::new(&self.api.topology))
    }
}
