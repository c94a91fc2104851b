//! Reads and changes the topology of a running cluster. It is stored under one key that every region has.
//!
//! One region, the *home* region, decides about changes, so that of two concurrent changes only one succeeds. The others receive the
//! result like any other write.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::growth::Decision;
use sterna_core::node::{DiskId, METADATA};
use sterna_core::{
    CLUSTER_VERSION, Condition, Consistency, Data, Denied, Duration, Etag, KeyspaceId, NodeId,
    Operation, Outcome, ReadWhat, RegionId, Request, Write, WriteOp,
};
use sterna_placement::healing::{HEALING_AUTHOR, Step};
use sterna_placement::{
    ALL_REGIONS, AccessToken, CapChange, ChangeEntry, ChangeError, KeyspaceChange, LostNodes,
    METADATA_KEY, Revision, RevocationId, Topology, TopologyError,
};

use tokio::time::Instant;

use super::force::Base;
use super::handle::Handle;
use super::ready::NotReady;

/// The node that made a change answers after it has read the change itself, or after this time.
const ADOPT_MAX: Duration = Duration::from_secs(2);
/// Time limit for a read or write in the home region.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum size of a [`Revision`], with the texts of unfinished changes. A larger one would not fit into a message.
const REVISION_BYTES_MAX: usize = 4 << 20;

/// A change of the cluster's metadata: topology, cluster version or tokens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetadataChange {
    /// The text of a new topology file.
    Topology {
        /// The epoch on which the change is based.
        epoch: u64,
        /// The text.
        text: String,
    },
    /// Completes the last change of the topology: removes the nodes and regions that are leaving.
    Finish {
        /// The epoch of that change.
        epoch: u64,
        /// The running nodes to give up, because their regions are stuck. With force, the change finds them itself.
        stuck: BTreeSet<NodeId>,
    },
    /// Raises the cluster version. From then on, nodes that do not support it are refused.
    Raise {
        /// The epoch on which the change is based.
        epoch: u64,
        /// The cluster version.
        cluster_version: u16,
    },
    /// Creates, changes or drops the keyspace with this name.
    Keyspace(String, KeyspaceChange),
    /// Sets or removes the cap of a link.
    Cap(CapChange),
    /// Begins to give the keyspace with this name this many partitions.
    Grow(String, u16),
    /// Ends this stage of a growth.
    AdvanceGrowth(u64, Decision),
    /// Aborts the growth that began in this epoch, for a reason.
    AbortGrowth(u64, &'static str),
    /// A step of self-healing, which was decided in this epoch.
    Heal(u64, Step),
    /// Holds the node with this name in place, for this time.
    Hold(String, Duration),
    /// Ends the hold of the node with this name, and forgets its failures.
    Release(String),
    /// Publishes the addresses that this node has in its own topology file.
    Move,
    /// Creates an access token.
    CreateToken(String, AccessToken),
    /// Replaces the first access token with the second.
    ReplaceToken(String, Box<[AccessToken; 2]>),
    /// Revokes an access token.
    RevokeToken(String),
    /// Revokes certificates. The text says whose they are.
    RevokeCertificate(RevocationId, String),
    /// Takes that back.
    UnrevokeCertificate(RevocationId),
}

impl MetadataChange {
    /// The epoch on which the change is based. `None` if it applies to any revision.
    fn epoch(&self) -> Option<u64> {
        match self {
            Self::Topology { epoch, .. }
            | Self::Finish { epoch, .. }
            | Self::Raise { epoch, .. }
            | Self::Heal(epoch, _) => Some(*epoch),
            Self::Keyspace(..)
            | Self::Cap(_)
            | Self::Grow(..)
            | Self::AdvanceGrowth(..)
            | Self::AbortGrowth(..)
            | Self::Hold(..)
            | Self::Release(_)
            | Self::Move
            | Self::CreateToken(..)
            | Self::ReplaceToken(..)
            | Self::RevokeCertificate(..)
            | Self::UnrevokeCertificate(_)
            | Self::RevokeToken(_) => None,
        }
    }

    /// Whether the change may follow a revision. Steps of self-healing come at any time, so an operator need not have seen them.
    fn fits(&self, revision: &Revision) -> bool {
        let is_step = matches!(self, Self::Heal(..));
        self.epoch().is_none_or(|epoch| {
            epoch == revision.epoch || !is_step && revision.has_only_healed_since(epoch)
        })
    }
}

/// Why the topology was not changed.
#[derive(Debug, thiserror::Error)]
pub enum TopologyChangeError {
    /// The new topology is invalid, or a running cluster cannot change to it.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// Somebody else has changed the topology meanwhile.
    #[error("the topology was changed meanwhile, by {by}: look at it, and try again")]
    Conflict {
        /// The author of that change.
        by: String,
    },
    /// A step of self-healing came between the read of the topology and the write.
    #[error("the cluster has just put a node out, or taken one back in: try again")]
    Overtaken,
    /// Leaving nodes or regions still have data that is needed.
    #[error(
        "data is still moving. When it is where it belongs, the cluster completes the change by itself"
    )]
    Moving,
    /// The home region does not answer.
    #[error(
        "region `{home}` decides about changes and does not answer: try again, or use --force with `sterna topology apply` if it is lost for good"
    )]
    Unreachable {
        /// The home region.
        home: String,
    },
    /// A region that a forced change keeps does not answer.
    #[error(
        "nothing was changed: region `{region}` does not answer, and may know later keyspaces and tokens. Try again when it is back or recovered. Only if its nodes are stopped for good, remove it from the file, too: a region that is merely cut off goes on serving"
    )]
    SurvivorSilent {
        /// That region.
        region: String,
    },
    /// The home region has new disks, and may have forgotten its own changes.
    #[error(
        "nothing was changed: region `{home}` decides about changes, but has new disks, and must first hear from half of the nodes of each other region. Try again then, or remove a region that is lost for good with `sterna topology apply --force`"
    )]
    HomeIsNew {
        /// The home region.
        home: String,
    },
    /// The change would undo changes that another node has.
    #[error(
        "nothing was changed: node `{node}` has later keyspaces or tokens than the region that decides. Try again when `sterna topology status` shows the same change at both"
    )]
    Behind {
        /// That node.
        node: String,
    },
    /// The author may have got in with a certificate that is revoked by now.
    #[error(
        "nothing was changed: a certificate was revoked, and this node did not know that when it accepted the request: try again"
    )]
    NewRevocation,
    /// This node is not sure of its cluster, or of the cluster version.
    #[error("nothing was changed: {0}")]
    NotReady(NotReady),
    /// The write may have succeeded.
    #[error("the outcome is unknown: look at the topology, and try again")]
    Unknown,
    /// The stored topology cannot be read.
    #[error("{0}")]
    Damaged(String),
}

/// The error for a change that was based on an outdated revision.
fn conflict(newest: &Revision) -> TopologyChangeError {
    let last = newest.history.iter().rfind(|it| it.by != HEALING_AUTHOR);
    let by = last.map_or_else(|| "somebody".to_owned(), |entry| entry.by.clone());
    TopologyChangeError::Conflict { by }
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

/// Describes the nodes that are not connected or do not support a cluster version. `known` has the versions of the connected nodes.
fn nodes_below(
    topology: &Topology,
    cluster_version: u16,
    known: &BTreeMap<NodeId, u16>,
) -> Vec<String> {
    let nodes = topology.nodes();
    let lacking = nodes.filter_map(|node| match known.get(&node.id) {
        None => Some(format!("`{}` is not connected", node.name)),
        Some(known) if *known < cluster_version => {
            Some(format!("`{}` supports only version {known}", node.name))
        }
        Some(_) => None,
    });
    lacking.collect()
}

/// A request to a region, or, for reads, to the nearest replica.
pub(super) fn request(region: Option<RegionId>, operation: Operation) -> Request {
    let consistency = match (region, &operation) {
        (None, Operation::Read { .. }) => Consistency::Eventual,
        _ => Consistency::Regional,
    };
    Request {
        region,
        wait: TIMEOUT,
        ..Request::new(METADATA, operation, consistency)
    }
}

/// A [`request`] that reads the stored topology.
pub(super) fn read_request(region: Option<RegionId>) -> Request {
    let read = Operation::Read {
        key: Bytes::from_static(METADATA_KEY),
        what: ReadWhat::Value,
    };
    request(region, read)
}

/// The newest topology according to its home region. `read` asks a region for what it stores.
async fn newest_revision<Reply>(
    known: &Revision,
    read: impl Fn(RegionId) -> Reply,
) -> Result<(Revision, Option<Etag>), TopologyChangeError>
where
    Reply: Future<Output = Result<Option<(Revision, Option<Etag>)>, TopologyChangeError>>,
{
    let mut home = known.home();
    let mut asked = Vec::new();

    loop {
        asked.push(home);
        match read(home).await? {
            None => return Ok((known.clone(), None)),
            // The home has moved.
            Some((revision, _)) if !asked.contains(&revision.home()) => home = revision.home(),
            // Until a forced change has reached the new home, two regions may name each other.
            Some((revision, _)) if revision.home() != home || revision.epoch < known.epoch => {
                let home = revision.home;
                return Err(TopologyChangeError::Unreachable { home });
            }
            Some(found) => return Ok(found),
        }
    }
}

impl Handle {
    /// Reads the stored topology, in a region or from the nearest replica. `None` if it was never changed.
    pub(super) async fn read_revision(
        &self,
        region: Option<RegionId>,
    ) -> Result<Option<(Revision, Option<Etag>)>, TopologyChangeError> {
        let Outcome::Read(Data::Value(value), _) = self.call(read_request(region), TIMEOUT).await
        else {
            let home = self.revision().home.clone();
            return Err(TopologyChangeError::Unreachable { home });
        };
        let Some(entry) = value.live.first() else {
            return Ok(None);
        };
        let mut revision = Revision::parse(&entry.value)
            .map_err(|error| TopologyChangeError::Damaged(error.to_string()))?;
        // A forced change may come from a region that did not know the cluster version. Cluster versions never fall.
        if self.shared.founding.has_version() {
            revision.cluster_version = revision
                .cluster_version
                .max(self.revision().cluster_version);
        }
        Ok(Some((revision, value.etag)))
    }

    /// What a change builds on.
    async fn base_of(
        &self,
        change: &MetadataChange,
        is_forced: bool,
    ) -> Result<Base, TopologyChangeError> {
        if is_forced {
            let known = self.revision();
            let text = if let MetadataChange::Topology { text, .. } = change {
                text
            } else {
                &known.text
            };
            let next = Topology::parse("topology", text).map_err(ChangeError::from)?;
            self.await_disconnects(&next).await;
            return self.forced_base(&next).await;
        }

        let read = |region| self.read_revision(Some(region));
        let (revision, etag) = newest_revision(&self.revision(), read).await?;
        self.check_origin(&revision)?;
        if self.may_lack_changes(&revision.home) {
            return Err(TopologyChangeError::HomeIsNew {
                home: revision.home,
            });
        }
        Ok(Base {
            decider: revision.home(),
            revision,
            etag,
        })
    }

    /// Waits until this node is sure of its cluster; see [`Self::admit`].
    async fn admit_change(&self, writes_to: Option<KeyspaceId>) -> Result<(), TopologyChangeError> {
        self.await_listening().await;
        if self
            .admit(writes_to, self.shared.clock.time().after(TIMEOUT))
            .await
        {
            return Ok(());
        }

        let reason = self.hold().map_or(NotReady::Founding, NotReady::Held);
        Err(TopologyChangeError::NotReady(reason))
    }

    /// Changes the topology or the tokens. With `is_forced`, the regions that remain decide without the home.
    pub async fn change_metadata(
        &self,
        change: MetadataChange,
        by: String,
        is_forced: bool,
    ) -> Result<Revision, TopologyChangeError> {
        let known_at_start = self.revision();
        self.admit_change(None).await?;

        let until = Instant::now() + TIMEOUT;
        // A change stores the cluster version, so the node must know that first.
        let founding = &self.shared.founding;
        if let MetadataChange::Raise {
            cluster_version, ..
        } = change
            && !founding.has_version()
        {
            // A raise is refused while nodes are absent. It must not count as a first write, which would fix a lower version.
            self.check_version(&self.revision(), cluster_version)?;
        } else {
            founding.on_write(self.shared.clock.time().after(TIMEOUT));
        }
        while !founding.has_version() {
            if Instant::now() >= until {
                return Err(TopologyChangeError::NotReady(NotReady::Founding));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        let changed = loop {
            check_revocations(&known_at_start, &self.revision())?;

            let changed = self.try_change(change.clone(), by.clone(), is_forced).await;
            // The home region may be electing a leader, or another change came first. The attempt had no effect, so a retry is safe.
            let may_retry = matches!(
                (&changed, change.epoch()),
                (
                    Err(TopologyChangeError::Unreachable { .. }
                        | TopologyChangeError::SurvivorSilent { .. }
                        | TopologyChangeError::Behind { .. }
                        | TopologyChangeError::Overtaken
                        | TopologyChangeError::HomeIsNew { .. }),
                    _
                ) | (Err(TopologyChangeError::Conflict { .. }), None)
            );
            if !may_retry || Instant::now() >= until {
                break changed;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };

        // A repeated command may find nothing to give up yet.
        if is_forced && matches!(changed, Ok(_) | Err(TopologyChangeError::Moving)) {
            self.follow_removal(&self.revision(), by)?;
        }
        changed
    }

    /// Like [`Handle::change_metadata`], but does not try again.
    pub(super) async fn try_change(
        &self,
        change: MetadataChange,
        by: String,
        is_forced: bool,
    ) -> Result<Revision, TopologyChangeError> {
        let next = Box::pin(self.store_change(change, by, is_forced)).await?;

        // The caller expects that at least this node uses the change once it has answered. Its greetings must name it, too: a node that
        // connects next would otherwise replicate with this one, even if their histories have just diverged.
        let adopted = self.shared.membership.await_epoch(next.epoch);
        _ = tokio::time::timeout(ADOPT_MAX, adopted).await;
        Ok(next)
    }

    /// Does not wait until this node uses the change. The task that adopts changes would wait for itself.
    pub(super) async fn store_change(
        &self,
        change: MetadataChange,
        by: String,
        is_forced: bool,
    ) -> Result<Revision, TopologyChangeError> {
        let known = self.revision();
        let Base {
            revision: mut current,
            decider,
            etag,
        } = Box::pin(self.base_of(&change, is_forced)).await?;
        check_revocations(&known, &current)?;
        let base_epoch = current.epoch;

        // What a lost node knows does not count, so a forced change is checked once it is clear which nodes are lost.
        let mut lost = LostNodes::default();
        if !is_forced {
            self.check_newest(base_epoch, &lost.all())?;
        }

        let entry = ChangeEntry {
            epoch: 0,
            at_ms: self.now().0 / 1_000,
            by,
            changes: vec!["the change is complete".to_owned()],
        };
        // Whatever else is wrong, a token or certificate can be revoked, and a change be completed.
        let adds_bytes = matches!(
            change,
            MetadataChange::Topology { .. }
                | MetadataChange::Keyspace(..)
                | MetadataChange::Cap(CapChange { cap: Some(_), .. })
                | MetadataChange::CreateToken(..)
                | MetadataChange::ReplaceToken(..)
        );
        let peers = self.shared.network.stats().into_iter();
        let connected = peers.filter(|peer| peer.is_connected).map(|peer| peer.peer);
        let working: BTreeSet<NodeId> = connected.chain([self.node()]).collect();
        // A substitute that is still copying is no voter yet, although the placement has it in the place of a node that is out.
        let mut voting = working.clone();
        if current.out_names().next().is_some() {
            voting.retain(|node| !self.view().strong_incomplete.contains(node));
        }

        if !change.fits(&current) {
            return Err(conflict(&current));
        }
        let mut next = match change {
            MetadataChange::Grow(name, partitions) => {
                current.begin_growth(&name, partitions, &self.absent_nodes(), entry)?
            }
            MetadataChange::AdvanceGrowth(stage, decision) => {
                current.advance_growth(stage, decision, entry)?
            }
            MetadataChange::AbortGrowth(began, why) => current.abort_growth(began, why, entry)?,
            MetadataChange::Keyspace(name, change) => {
                let next = current.change_keyspace(&name, change, entry)?;
                if next.epoch == current.epoch {
                    return Ok(current);
                }
                next
            }
            MetadataChange::Cap(change) => {
                let next = current.change_cap(&change, entry)?;
                if next.epoch == current.epoch {
                    return Ok(current);
                }
                next
            }
            MetadataChange::Topology { text, .. } => {
                if is_forced {
                    current = Box::pin(self.end_growth_by_force(current, &text, &entry)).await?;
                }
                let next =
                    current.change("topology", &text, entry, |node| working.contains(&node))?;
                if next.epoch == base_epoch {
                    return Ok(current);
                }
                // Check even if the lost nodes still seem connected: without majorities, the change could never complete.
                if is_forced {
                    next.check_majorities(|node| voting.contains(&node))?;
                    self.check_strong_quorums(&next)?;
                    lost = Box::pin(self.lost_nodes(&next)).await?;
                    next.give_up(&lost)?
                } else {
                    next
                }
            }
            MetadataChange::Finish { .. } if current.unfinished.is_empty() => return Ok(current),
            MetadataChange::Finish { stuck, .. } => {
                let progress = self.change_progress().await;
                let progress = progress.filter(|known| known.epoch == base_epoch);
                let is_complete = progress.as_ref().is_some_and(|it| it.unsettled.is_empty());
                if is_forced {
                    lost = Box::pin(self.lost_nodes(&current)).await?;
                } else {
                    lost.running = stuck;
                }

                // The history must name running nodes that are given up. The cluster then completes the change by itself.
                let mut leaving = current.leaving().map_err(ChangeError::from)?;
                let may_finish =
                    is_complete || is_forced && leaving.all(|node| lost.down.contains(&node.id));
                if !may_finish && lost.all().is_empty() {
                    return Err(TopologyChangeError::Moving);
                }
                if progress.is_none_or(|known| known.unsettled.contains_key(ALL_REGIONS)) {
                    current.check_majorities(|node| voting.contains(&node))?;
                    self.check_strong_quorums(&current)?;
                    self.check_strong_leaders(&current)?;
                }
                if may_finish {
                    current.finish(entry).map_err(ChangeError::from)?
                } else {
                    current.continue_without(&lost, entry)?
                }
            }
            MetadataChange::Heal(_, step) => current.heal(step, entry.at_ms)?,
            MetadataChange::Hold(name, time) => current.hold(&name, time, entry)?,
            MetadataChange::Release(name) => {
                let next = current.release(&name, entry)?;
                if next.epoch == current.epoch {
                    return Ok(current);
                }
                next
            }
            MetadataChange::Move if self.stop_if_replaced(&current) => {
                return Err(conflict(&current));
            }
            MetadataChange::Move => {
                let moved = current.move_node(self.node(), &self.shared.file, entry);
                moved.map_err(ChangeError::from)?
            }
            MetadataChange::Raise {
                cluster_version, ..
            } => {
                if cluster_version <= current.cluster_version {
                    return Ok(current);
                }
                self.check_version(&current, cluster_version)?;
                current.raise(cluster_version, entry)
            }
            MetadataChange::CreateToken(name, token) => {
                current.change_token(&name, Some(token), entry)?
            }
            MetadataChange::ReplaceToken(name, pair) => {
                current.replace_token(&name, *pair, entry)?
            }
            MetadataChange::RevokeToken(name) => current.change_token(&name, None, entry)?,
            MetadataChange::RevokeCertificate(id, holder) => {
                let next = current.revoke(id, holder, entry)?;
                if next.epoch == current.epoch {
                    return Ok(current);
                }
                next
            }
            MetadataChange::UnrevokeCertificate(id) => current.unrevoke(&id, entry)?,
        };
        if is_forced {
            self.check_newest(base_epoch, &lost.all())?;
            next.home = self.forced_home(&next, decider)?;
            next.epoch += Revision::FORCED_EPOCHS;
        }

        self.note_nodes_in_place(&mut next);
        next.name_founders(&current, &self.trusted_disks(&working))
            .and_then(|()| next.set_scope(&current, is_forced))
            .map_err(ChangeError::from)?;

        let value = serde_json::to_vec(&next)
            .map_err(|error| TopologyChangeError::Damaged(error.to_string()))?;
        if adds_bytes && value.len() > REVISION_BYTES_MAX {
            let why = "the topology, its unfinished changes and the tokens are too large: complete the last change, \
                       revoke tokens, or use a shorter file";
            return Err(ChangeError::Impossible(why.to_owned()).into());
        }
        let op = WriteOp::Put {
            value: value.into(),
            context: None,
        };
        let condition = etag.map_or(Condition::Absent, Condition::Matches);
        let write = Write {
            condition: Some(condition),
            ..Write::new(Bytes::from_static(METADATA_KEY), op)
        };
        let request = request(Some(decider), Operation::Write(Box::new(write)));

        Box::pin(self.admit_change(Some(METADATA))).await?;
        match self.call(request, TIMEOUT).await {
            Outcome::Written(_) => Ok(next),
            Outcome::Denied(Denied::Condition(_)) => {
                let found = self.read_revision(Some(decider)).await?;
                let newest = found.map_or(current, |(newest, _)| newest);
                if newest.epoch > base_epoch && newest.has_only_healed_since(base_epoch) {
                    return Err(TopologyChangeError::Overtaken);
                }
                Err(conflict(&newest))
            }
            Outcome::Unknown => Err(TopologyChangeError::Unknown),
            Outcome::Read(..)
            | Outcome::Replicated(_)
            | Outcome::Denied(_)
            | Outcome::Refused(_)
            | Outcome::NotYet
            | Outcome::Evaluated(_)
            | Outcome::Unavailable(_) => {
                if is_forced && let Some(region) = self.topology().region_name(decider) {
                    let region = region.to_owned();
                    return Err(TopologyChangeError::SurvivorSilent { region });
                }
                Err(TopologyChangeError::Unreachable { home: current.home })
            }
        }
    }

    /// The disks that may found a new keyspace.
    ///
    /// A node that is not connected may have another disk by now, and a group with two such voters could never elect a leader. So its
    /// last disk counts only if it is the only absent node of its region.
    fn trusted_disks(&self, working: &BTreeSet<NodeId>) -> BTreeMap<NodeId, DiskId> {
        let (mut disks, topology) = (self.view().disks.clone(), self.topology());
        for region in &topology.regions {
            let nodes = region.nodes.iter().filter(|it| it.weight > 0);
            let absent = Vec::from_iter(nodes.map(|it| it.id).filter(|it| !working.contains(it)));
            if absent.len() > 1 {
                disks.retain(|node, _| !absent.contains(node));
            }
        }
        disks
    }

    /// See [`Revision::note_nodes_in_place`].
    fn note_nodes_in_place(&self, next: &mut Revision) {
        let mut nodes = self.shared.membership.current().nodes_in_place();
        if !self.has_moved() {
            nodes.insert(self.node(), self.revision().epoch);
        }

        let topology = self.topology();
        let staying = nodes
            .iter()
            .filter(|(it, _)| !topology.leaving.contains(it));
        let named = staying.filter_map(|(it, epoch)| Some((&*topology.node(*it)?.name, *epoch)));
        next.note_nodes_in_place(named);
    }

    /// Refuses a base that another node has left behind: the home may have started on old disks.
    fn check_newest(&self, epoch: u64, lost: &BTreeSet<NodeId>) -> Result<(), TopologyChangeError> {
        let membership = self.shared.membership.current();
        match membership.node_ahead_of(epoch, lost) {
            Some(ahead) => Err(TopologyChangeError::Behind {
                node: ahead.node.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Refuses a revision that would undo changes. Greetings keep it out, unless it was made while the nodes connected, or has come
    /// through a node that had neither revision.
    pub(super) fn check_origin(&self, stored: &Revision) -> Result<(), TopologyChangeError> {
        if !stored.has_diverged_from(&self.revision()) {
            return Ok(());
        }
        Err(TopologyChangeError::Damaged(format!(
            "region `{}` has made changes without knowing the cluster's topology, perhaps on new or old disks, so they are ignored: stop \
             it, remove it with `sterna topology apply --force`, and add it again",
            stored.home
        )))
    }

    /// Checks whether all nodes know a cluster version.
    fn check_version(&self, revision: &Revision, cluster_version: u16) -> Result<(), ChangeError> {
        let peers = self.shared.network.stats().into_iter();
        let versions = peers.filter_map(|peer| Some((peer.peer, peer.cluster_version?)));
        let known = versions.chain([(self.node(), CLUSTER_VERSION)]).collect();
        let lacking = nodes_below(&revision.topology()?, cluster_version, &known);
        if lacking.is_empty() {
            return Ok(());
        }
        Err(ChangeError::Impossible(format!(
            "all nodes must be connected and support cluster version {cluster_version}: {}. Upgrade and start them, or remove what is gone for good \
             from the topology",
            lacking.join(", ")
        )))
    }

    /// Parses the topology of a revision, with this node's actual addresses and the port offset.
    pub(super) fn parse(&self, revision: &Revision) -> Result<Topology, TopologyError> {
        let mut topology = revision.topology()?;
        topology.take_addresses(self.node(), &self.shared.file);
        topology.move_ports(self.shared.port_offset);
        Ok(topology)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn a_home_that_has_moved_decides_only_when_it_knows_that() {
        let old =
            Revision::first("local.toml", include_str!("../../../regions/local.toml")).unwrap();
        let forced = Revision {
            epoch: Revision::FORCED_EPOCHS,
            home: "eu-west".to_owned(),
            ..old.clone()
        };

        for (at_new_home, wanted) in [(&old, None), (&forced, Some(forced.epoch))] {
            let reads = Cell::new(0);
            let read = |region| {
                reads.update(|count| count + 1);
                assert!(reads.get() <= 2, "a region was asked again");

                let stored = if region == old.home() {
                    &forced
                } else {
                    at_new_home
                };
                ready(Ok(Some((stored.clone(), None))))
            };

            let found = newest_revision(&old, read).await;

            assert_eq!(found.ok().map(|(revision, _)| revision.epoch), wanted);
        }
    }

    #[test]
    fn nodes_that_are_away_or_old_hold_up_the_version() {
        let mut text = "cluster = \"c\"\npartitions = 1\n[[region]]\nname = \"us\"\n".to_owned();
        for n in 1..=3 {
            text += &format!(
                "[[region.node]]\nid = \"us-{n}\"\nzone = \"a\"\nhttp = \"127.0.0.1:{n}\"\npeer = \"127.0.0.1:1{n}\"\n"
            );
        }
        text += "[[keyspace]]\nname = \"default\"\nmerge = \"lww\"\n";
        let topology = Topology::parse("test", &text).unwrap();
        let mut known = BTreeMap::from([(NodeId::of("us-1"), 2), (NodeId::of("us-2"), 1)]);
        assert_eq!(
            nodes_below(&topology, 2, &known),
            ["`us-2` supports only version 1", "`us-3` is not connected"]
        );
        known.extend([(NodeId::of("us-2"), 2), (NodeId::of("us-3"), 3)]);
        assert!(nodes_below(&topology, 2, &known).is_empty());
    }
}
