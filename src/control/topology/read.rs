//! Reads the stored topology, and finds the revision on which a change builds.

use sterna_core::{Etag, RegionId};
use sterna_placement::Revision;

use super::error::TopologyChangeError;
use crate::cluster::Cluster;
use crate::metadata::{self, MetadataKey};

/// What a change builds on.
pub(super) struct Base {
    pub(super) revision: Revision,
    /// The region in which the change is a compare-and-set.
    pub(super) decider: RegionId,
    /// The version of the topology's key in that region.
    pub(super) etag: Option<Etag>,
}

/// Reads the stored topology, in a region or from the nearest replica. `None` if it was never changed.
pub(crate) async fn read_revision(
    cluster: &dyn Cluster,
    region: Option<RegionId>,
) -> Result<Option<(Revision, Option<Etag>)>, TopologyChangeError> {
    let Some(stored) = metadata::read_value(cluster, region, MetadataKey::Topology).await else {
        let home = cluster.revision().home.clone();
        return Err(TopologyChangeError::Unreachable { home });
    };
    let Some(json) = stored.value else {
        return Ok(None);
    };

    let mut revision =
        Revision::parse(&json).map_err(|error| TopologyChangeError::Damaged(error.to_string()))?;

    // A forced change may come from a region that did not know the cluster version. Cluster versions never fall.
    if cluster.process().has_version {
        let known = cluster.revision().cluster_version;
        revision.cluster_version = revision.cluster_version.max(known);
    }
    Ok(Some((revision, stored.etag)))
}

/// Refuses a revision that would undo changes. Greetings keep it out, unless it was made while the nodes connected, or has come
/// through a node that had neither revision.
pub(crate) fn check_origin(
    cluster: &dyn Cluster,
    stored: &Revision,
) -> Result<(), TopologyChangeError> {
    if !stored.has_diverged_from(&cluster.revision()) {
        return Ok(());
    }
    Err(TopologyChangeError::Damaged(format!(
        "region `{}` has made changes without knowing the cluster's topology, perhaps on new or old disks, so they are ignored: stop \
         it, remove it with `sterna topology apply --force`, and add it again",
        stored.home
    )))
}

/// The base of a change that the home region decides.
pub(super) async fn base_at_home(cluster: &dyn Cluster) -> Result<Base, TopologyChangeError> {
    let read = |region| read_revision(cluster, Some(region));
    let (revision, etag) = newest_revision(&cluster.revision(), read).await?;

    check_origin(cluster, &revision)?;
    if cluster.membership().may_lack_changes(&revision.home) {
        let home = revision.home;
        return Err(TopologyChangeError::HomeIsNew { home });
    }

    Ok(Base {
        decider: revision.home(),
        revision,
        etag,
    })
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_home_that_has_moved_decides_only_when_it_knows_that() {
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

            let found = newest_revision(&old, read).now_or_never().unwrap();

            assert_eq!(found.ok().map(|(revision, _)| revision.epoch), wanted);
        }
    }
}
