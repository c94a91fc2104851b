//! What a backup says about its cluster, besides the data.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_client::{Client, Error};
use sterna_command::cluster_version;
use sterna_placement::{AccessToken, KeyspaceOptions};
use sterna_wire::json::{Status, Tokens};

/// Stands for the id of a cluster that has none yet.
pub(crate) const NO_ID: &str = "none";
pub(crate) const REVOCATIONS_PATH: &str = "/v1/revocations";

/// Backups of early releases leave all of it empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Description {
    pub(crate) cluster_id: Option<String>,
    /// They tell the cluster of a node that has missed the id.
    pub(crate) founders: BTreeSet<String>,
    pub(crate) epoch: Option<u64>,
    /// A backup stores these with its keyspaces, because a segment also has dropped ones.
    #[serde(skip)]
    pub(crate) keyspace_options: BTreeMap<String, KeyspaceOptions>,
    /// Whether the caller's token lacks keyspaces, which the status therefore leaves out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) hides_keyspaces: bool,
    /// They have hashes in place of their secrets. `None` if the caller was no administrator.
    pub(crate) tokens: Option<BTreeMap<String, AccessToken>>,
    /// The holders of revoked certificates, by the ids of the revocations. `None` like `tokens`, and in earlier releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revocations: Option<BTreeMap<String, String>>,
    /// Only full backups say this.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) lost: BTreeSet<LostKeyspace>,
}

/// A keyspace that has lost its data, and where that still is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct LostKeyspace {
    pub(crate) keyspace: String,
    /// The last backup that has the data.
    pub(crate) backup: String,
    /// The full backup with which its chain begins.
    pub(crate) chain: String,
}

/// The response to `GET /v1/revocations`. The ids stay text, because a later release may have more kinds of them.
#[derive(Deserialize)]
struct Revocations {
    revocations: BTreeMap<String, Revocation>,
}

#[derive(Deserialize)]
struct Revocation {
    holder: String,
}

impl Description {
    /// Asks a node for its status, and describes its cluster without the tokens and revocations.
    pub(crate) async fn fetch(client: &Client) -> Result<(Status, Self), Error> {
        let status = cluster_version::full_status(client).await?;
        let description = Self {
            cluster_id: status.identified.cluster_id,
            founders: status.founders,
            epoch: Some(status.epoch),
            keyspace_options: status.keyspace_options,
            hides_keyspaces: status.hides_keyspaces,
            tokens: None,
            revocations: None,
            lost: BTreeSet::new(),
        };
        Ok((status.identified.answer, description))
    }

    /// Adds the tokens and the revocations, which only an administrator may read.
    pub(crate) async fn fetch_access(&mut self, client: &Client) -> Result<(), Error> {
        self.tokens = Some(tokens(client).await?);
        self.revocations = Some(revocations(client).await?);
        Ok(())
    }

    /// Removes the tokens and revocations. It still shows whether an administrator has made the backup.
    pub(crate) fn redact(&mut self) {
        if let Some(tokens) = &mut self.tokens {
            tokens.clear();
        }
        if let Some(revocations) = &mut self.revocations {
            revocations.clear();
        }
    }

    /// The cluster's id, or [`NO_ID`]. `None` in a backup of a release that had no ids.
    pub(crate) fn owner(&self) -> Option<&str> {
        self.cluster_id.as_deref().or(self.epoch.map(|_| NO_ID))
    }

    /// Whether `earlier` has an id that this cluster is known not to have.
    pub(crate) fn is_other_cluster(&self, earlier: &Self) -> bool {
        if self.cluster_id.is_none() && !self.founders.is_disjoint(&earlier.founders) {
            return false;
        }

        let ids = self.owner().zip(earlier.cluster_id.as_deref());
        ids.is_some_and(|(own, other)| own != other)
    }

    /// Whether this may be the same cluster at a later time. A node that has lost its data lacks the id, or has a lower epoch.
    pub(crate) fn may_follow(&self, earlier: &Self) -> bool {
        let is_outdated = self.epoch.is_some() && self.epoch < earlier.epoch;
        !is_outdated && !self.is_other_cluster(earlier)
    }
}

pub(crate) async fn tokens(client: &Client) -> Result<BTreeMap<String, AccessToken>, Error> {
    let Tokens { tokens } = client.get_json("/v1/tokens").await?.body;
    Ok(tokens)
}

async fn revocations(client: &Client) -> Result<BTreeMap<String, String>, Error> {
    let Revocations { revocations } = client.get_json(REVOCATIONS_PATH).await?.body;

    let holders = revocations.into_iter().map(|(id, it)| (id, it.holder));
    Ok(holders.collect())
}

/// The regions to which a keyspace is restricted. `None` if it is in all.
pub(crate) fn regions(options: &KeyspaceOptions) -> Option<Vec<&str>> {
    let names = options.get("regions")?.as_array()?;
    let names = Vec::from_iter(names.iter().filter_map(|name| name.as_str()));
    (!names.is_empty()).then_some(names)
}

pub(crate) const CONFINED: &str = "confined";

pub(crate) fn is_confined(options: &KeyspaceOptions) -> bool {
    options.get(CONFINED).is_some_and(|it| *it == true)
}

/// The entry of a keyspace in a topology file. JSON and TOML write the values of all options alike.
pub(crate) fn file_entry(name: &str, options: &KeyspaceOptions) -> String {
    const FIRST: [&str; 4] = ["merge", "partitions", "strong", "regions"];

    let mut options = Vec::from_iter(options.iter().filter(|(option, _)| *option != "default"));
    options.sort_by_key(|(option, _)| {
        FIRST
            .iter()
            .take_while(|it| **it != option.as_str())
            .count()
    });

    let mut text = format!("\n[[keyspace]]\nname = \"{name}\"\n");
    for (option, value) in options {
        text += &format!("{option} = {value}\n");
    }
    text
}
