//! Changes the topology of a running cluster: reads the latest revision, [applies](Revision::apply) the change, and stores the result.
//!
//! One region, the *home* region, decides about changes, so that of two concurrent changes only one succeeds. The others receive the
//! result like any other write. A *forced* change does without the regions that it removes.

mod error;
mod finish;
mod force;
mod read;

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::node::DiskId;
use sterna_core::{Duration, Feature, NodeId};
use sterna_placement::{ChangeError, ForcedRemoval, MetadataChange, Revision};
use sterna_wire::json_tree;

use crate::cluster::{Admission, Cluster};
use crate::metadata::{self, MetadataKey, SetError, TIMEOUT};
use error::conflict;
use read::{Base, base_at_home};

pub use error::TopologyChangeError;
pub(crate) use read::{check_origin, read_revision};

/// The node that made a change answers after it has read the change itself, or after this time.
const ADOPT_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum size of a [`Revision`], with the texts of unfinished changes. A larger one would not fit into a message.
const REVISION_BYTES_MAX: usize = 4 << 20;

/// Who decides about a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Decider {
    Home,
    /// The regions that remain.
    Survivors,
}

/// Changes the topology or the tokens for an operator. With `is_forced`, the regions that remain decide without the home.
///
/// # Errors
/// Nothing was changed, unless the error says that this is unknown.
pub async fn change_metadata(
    cluster: &dyn Cluster,
    change: MetadataChange,
    by: String,
    is_forced: bool,
) -> Result<Revision, TopologyChangeError> {
    let known_at_start = cluster.revision();
    admit(cluster, Admission::Read).await?;

    let until = cluster.time().after(TIMEOUT);
    if let MetadataChange::Raise {
        cluster_version, ..
    } = change
        && !cluster.process().has_version
    {
        // A raise is refused while nodes are absent. It must not count as a first write, which would fix a lower version.
        let facts = cluster.facts(by.clone());
        facts.check_version(&cluster.current().topology, cluster_version)?;
    }
    admit(cluster, Admission::Version).await?;

    let decider = if is_forced {
        Decider::Survivors
    } else {
        Decider::Home
    };
    let changed = loop {
        check_revocations(&known_at_start, &cluster.revision())?;

        let changed = store_and_adopt(cluster, change.clone(), by.clone(), decider).await;
        let may_retry = changed.as_ref().is_err_and(|it| may_retry(it, &change));
        if !may_retry || cluster.time() >= until {
            break changed;
        }
        cluster.sleep(RETRY_PAUSE).await;
    };

    // A repeated command may find nothing to give up yet.
    if is_forced && matches!(changed, Ok(_) | Err(TopologyChangeError::Moving)) {
        force_removal(cluster, changed.as_ref().ok(), by).await?;
    }
    changed
}

/// Makes one attempt at a change that the cluster has decided by itself. Waits a moment until this node uses it.
pub(crate) async fn try_change(
    cluster: &dyn Cluster,
    change: MetadataChange,
    by: String,
) -> Result<Revision, TopologyChangeError> {
    admit(cluster, Admission::Read).await?;
    admit(cluster, Admission::Version).await?;

    store_and_adopt(cluster, change, by, Decider::Home).await
}

/// Makes one attempt at a change, and does not wait until this node uses it. The task that adopts changes would wait for itself.
///
/// # Errors
/// Nothing was changed, unless the error says that this is unknown.
pub async fn store_change(
    cluster: &dyn Cluster,
    change: MetadataChange,
    by: String,
) -> Result<Revision, TopologyChangeError> {
    Box::pin(store(cluster, change, by, Decider::Home)).await
}

/// The home region may be electing a leader, or another change came first. The attempt had no effect, so a retry is safe.
fn may_retry(error: &TopologyChangeError, change: &MetadataChange) -> bool {
    match error {
        TopologyChangeError::Unreachable { .. }
        | TopologyChangeError::SurvivorSilent { .. }
        | TopologyChangeError::Behind { .. }
        | TopologyChangeError::Overtaken
        | TopologyChangeError::HomeIsNew { .. } => true,
        TopologyChangeError::Conflict { .. } => change.epoch().is_none(),
        TopologyChangeError::Change(_)
        | TopologyChangeError::Moving
        | TopologyChangeError::NewRevocation
        | TopologyChangeError::NotReady(_)
        | TopologyChangeError::Unknown
        | TopologyChangeError::Damaged(_) => false,
    }
}

/// Has the [removal](crate::jobs::removal) see to the nodes that are still leaving after a forced change, which may have `stored` a revision.
async fn force_removal(
    cluster: &dyn Cluster,
    stored: Option<&Revision>,
    by: String,
) -> Result<(), TopologyChangeError> {
    let known = cluster.revision();
    let revision = stored.unwrap_or(&known);
    let Some(removal) = ForcedRemoval::of(revision, by.clone())? else {
        return Ok(());
    };

    if !Feature::StoredRemovals.is_in(revision.cluster_version) {
        *cluster.state().unstored_removal() = Some(removal);
        return Ok(());
    }

    let until = cluster.time().after(TIMEOUT);
    let mut revision = revision.clone();
    while revision.forced_removal.is_none() && removal.holds_in(&revision)? {
        let epoch = revision.epoch;
        let change = MetadataChange::ForceRemoval { epoch };
        let Err(error) = try_change(cluster, change, by.clone()).await else {
            break;
        };

        // A client would take a conflict to mean that the change goes on by itself.
        if cluster.time() >= until {
            tracing::info!(%error, "cannot note that a removal is forced");
            return Err(TopologyChangeError::Unknown);
        }
        cluster.sleep(RETRY_PAUSE).await;

        let known = cluster.revision();
        if known.epoch > epoch {
            revision = (*known).clone();
        }
    }
    Ok(())
}

async fn store_and_adopt(
    cluster: &dyn Cluster,
    change: MetadataChange,
    by: String,
    decider: Decider,
) -> Result<Revision, TopologyChangeError> {
    let next = Box::pin(store(cluster, change, by, decider)).await?;

    // The caller expects that at least this node uses the change once it has answered. Its greetings must name it, too: a node that
    // connects next would otherwise replicate with this one, even if their histories have just diverged.
    cluster
        .within(ADOPT_MAX, cluster.await_epoch(next.epoch))
        .await;
    Ok(next)
}

async fn store(
    cluster: &dyn Cluster,
    change: MetadataChange,
    by: String,
    decider: Decider,
) -> Result<Revision, TopologyChangeError> {
    let known = cluster.revision();
    let base = match decider {
        Decider::Home => base_at_home(cluster).await?,
        Decider::Survivors => Box::pin(force::base(cluster, &change)).await?,
    };
    check_revocations(&known, &base.revision)?;

    // What a lost node knows does not count, so a forced change is checked once it is clear which nodes are lost.
    if decider == Decider::Home {
        force::check_newest(cluster, base.revision.epoch, &BTreeSet::new())?;
    }

    let is_of_twin =
        matches!(change, MetadataChange::Move(..)) && cluster.stop_if_replaced(&base.revision);
    if is_of_twin || !change.fits(&base.revision) {
        return Err(conflict(&base.revision));
    }

    let (facts, adds_bytes) = (cluster.facts(by), change.adds_bytes());
    let mut next = match decider {
        Decider::Home => {
            let change = finish::decide(cluster, &base.revision, change).await?;
            base.revision.apply(change, &facts)?
        }
        Decider::Survivors => Box::pin(force::apply(cluster, &base, change, &facts)).await?,
    };
    if next.epoch == base.revision.epoch {
        return Ok(next);
    }

    note_nodes_in_place(cluster, &mut next);
    next.name_founders(&base.revision, &trusted_disks(cluster))
        .and_then(|()| next.set_scope(&base.revision, decider == Decider::Survivors))
        .map_err(ChangeError::from)?;

    let json = json_tree::encode(&next);
    if adds_bytes && json.len() > REVISION_BYTES_MAX {
        let why = "the topology, its unfinished changes and the tokens are too large: complete the last change, \
                   revoke tokens, or use a shorter file";
        return Err(ChangeError::Impossible(why.to_owned()).into());
    }

    write(cluster, base, json, decider).await?;
    Ok(next)
}

async fn write(
    cluster: &dyn Cluster,
    base: Base,
    json: String,
    decider: Decider,
) -> Result<(), TopologyChangeError> {
    admit(cluster, Admission::Write).await?;

    let (key, region) = (MetadataKey::Topology, base.decider);
    match metadata::compare_and_set(cluster, region, key, base.etag, json.into()).await {
        Ok(()) => Ok(()),
        Err(SetError::Changed) => {
            let base_epoch = base.revision.epoch;
            let found = read_revision(cluster, Some(region)).await?;
            let newest = found.map_or(base.revision, |(newest, _)| newest);

            if newest.epoch > base_epoch && newest.has_only_healed_since(base_epoch) {
                return Err(TopologyChangeError::Overtaken);
            }
            Err(conflict(&newest))
        }
        Err(SetError::Unknown) => Err(TopologyChangeError::Unknown),
        Err(SetError::Unavailable) => {
            let topology = cluster.current().topology;
            if decider == Decider::Survivors
                && let Some(region) = topology.region_name(region)
            {
                let region = region.to_owned();
                return Err(TopologyChangeError::SurvivorSilent { region });
            }

            let home = base.revision.home;
            Err(TopologyChangeError::Unreachable { home })
        }
    }
}

async fn admit(cluster: &dyn Cluster, step: Admission) -> Result<(), TopologyChangeError> {
    let admitted = cluster.admit(step, TIMEOUT).await;
    admitted.map_err(TopologyChangeError::NotReady)
}

/// Refuses a change if its author was authenticated without some revocations of a later revision. Otherwise a revoked administrator could
/// use a node that is behind to create an access token, or to take the revocation back.
fn check_revocations(known: &Revision, later: &Revision) -> Result<(), TopologyChangeError> {
    let mut ids = later.revocations.keys();
    if ids.all(|id| known.revocations.contains_key(id)) {
        return Ok(());
    }
    Err(TopologyChangeError::NewRevocation)
}

/// The disks that may found a new keyspace.
///
/// A node that is not connected may have another disk by now, and a group with two such voters could never elect a leader. So its
/// last disk counts only if it is the only absent node of its region.
fn trusted_disks(cluster: &dyn Cluster) -> BTreeMap<NodeId, DiskId> {
    let (mut disks, connected) = (cluster.view().disks.clone(), cluster.connected());

    for region in &cluster.current().topology.regions {
        let nodes = region.nodes.iter().filter(|it| it.weight > 0);
        let absent = Vec::from_iter(nodes.map(|it| it.id).filter(|it| !connected.contains(it)));
        if absent.len() > 1 {
            disks.retain(|node, _| !absent.contains(node));
        }
    }
    disks
}

/// See [`Revision::note_nodes_in_place`].
fn note_nodes_in_place(cluster: &dyn Cluster, next: &mut Revision) {
    let current = cluster.current();
    let mut nodes = cluster.membership().nodes_in_place();
    if !cluster.has_moved() {
        nodes.insert(cluster.me(), current.revision.epoch);
    }

    let topology = &current.topology;
    let staying = nodes
        .iter()
        .filter(|(it, _)| !topology.leaving.contains(it));
    let named = staying.filter_map(|(it, epoch)| Some((&*topology.node(*it)?.name, *epoch)));
    next.note_nodes_in_place(named);
}
