//! Keeps a backup from taking confined keyspaces out of their regions, and from passing for complete without them, unless the user has
//! chosen that.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use sterna_command::options::NodeArgs;
use sterna_command::{CommandError, Result};
use sterna_wire::json::{KeyspaceEntry, Status};

/// How long the endpoint may take to tell its region.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What a backup does with the confined keyspaces of other regions.
#[derive(Args, Clone, Debug)]
pub(super) struct Confinement {
    /// Leave out the confined keyspaces that the endpoint's region does not have. Without this, they count as not saved, and
    /// the exit code is 1
    #[arg(long)]
    skip_confined: bool,
    /// Save these keyspaces all the same, which takes their data out of their regions
    #[arg(long, conflicts_with = "skip_confined")]
    include_confined: bool,
    /// The region of the endpoint, which stands for that of this machine. A failover moves neither.
    #[arg(skip)]
    region: Option<String>,
}

impl Confinement {
    /// Learns the region, unless that is known or does not matter. It stays unknown if no node of that region answers.
    ///
    /// The node that makes the backup cannot tell it, because it may stand in for the endpoint from any region.
    pub(super) async fn locate(&mut self, node: &NodeArgs) -> Result<()> {
        if self.region.is_some() || self.include_confined {
            return Ok(());
        }

        let client = node.regional_client()?.or_timeout(TIMEOUT);
        match client.status().await {
            Ok(status) => self.region = Some(status.region),
            Err(error) => tracing::debug!(%error, "the region of the endpoint is unknown"),
        }
        Ok(())
    }

    /// Removes the keyspaces that the user has chosen to leave out, and returns their names.
    pub(super) fn leave_out(&self, status: &mut Status) -> BTreeSet<String> {
        let Some(region) = self.region.as_ref().filter(|_| self.skip_confined) else {
            return BTreeSet::new();
        };

        let is_outside = |it: &mut KeyspaceEntry| it.confined && !it.regions.contains(region);
        let removed = status.keyspaces.extract_if(.., is_outside);
        removed.map(|keyspace| keyspace.name).collect()
    }

    /// Removes the keyspaces that must not be read, says why, and returns their names. Fails if no other is left.
    pub(super) fn refuse(&self, status: &mut Status, notes: &mut dyn Write) -> Result<Vec<String>> {
        let mut refusals = Vec::new();
        for keyspace in &status.keyspaces {
            let why = self.check(keyspace).err();
            refusals.extend(why.map(|why| (keyspace.name.clone(), why)));
        }
        status.keyspaces.retain(|it| self.check(it).is_ok());

        let mut names = Vec::new();
        for (name, why) in refusals {
            if status.keyspaces.is_empty() {
                return Err(why);
            }
            writeln!(notes, "note: {why}")?;
            names.push(name);
        }
        Ok(names)
    }

    /// Fails if a keyspace is confined, and the region is unknown. The backup may well be inside, and must not go on without it.
    pub(super) fn check_is_located(&self, status: &Status) -> Result<()> {
        if self.region.is_some() {
            return Ok(());
        }
        status.keyspaces.iter().try_for_each(|it| self.check(it))
    }

    /// Fails if a keyspace must not be read.
    pub(super) fn check(&self, keyspace: &KeyspaceEntry) -> Result<()> {
        if !keyspace.confined || self.include_confined {
            return Ok(());
        }

        let (name, regions) = (&keyspace.name, keyspace.regions.join(", "));
        match &self.region {
            Some(region) if keyspace.regions.contains(region) => Ok(()),
            Some(region) => Err(CommandError::usage(format!(
                "keyspace `{name}` is confined to {regions}, and the endpoint is in {region}. Back up there, or choose: \
                 --skip-confined leaves such keyspaces out, and --include-confined takes their data out of their regions"
            ))),
            None => Err(CommandError::Stopped(format!(
                "keyspace `{name}` is confined to {regions}, and the endpoint has not told its own region. Start again when it is up, \
                 or give another node of this machine's region with --endpoint"
            ))),
        }
    }
}
