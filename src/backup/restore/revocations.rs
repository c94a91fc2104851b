//! Revokes the certificates that the old cluster had revoked. A new cluster with the same CA would accept them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use sterna_client::{Client, Outcome};
use sterna_command::Result;
use sterna_command::backoff::repeat_if_failed;

use super::tokens::newest_with;
use crate::format::description::REVOCATIONS_PATH;
use crate::format::manifest::Manifest;
use crate::format::reader::Reader;

/// The response to a revocation.
#[derive(Deserialize)]
struct Revoked {
    /// The nodes that may not know it yet.
    unconfirmed: BTreeSet<String>,
}

/// The newest revocations in the history of a cluster, as holders by id.
pub(super) fn newest(
    reader: Reader<'_>,
    backups: &[Manifest],
    notes: &mut dyn Write,
) -> Result<BTreeMap<String, String>> {
    let source = newest_with(backups, |it| it.revocations.is_some());
    let (Some(source), Some(last)) = (source, backups.last()) else {
        writeln!(
            notes,
            "note: the backups have no revocations, because no administrator has made one with this release: if the cluster has its \
             old CA, revoke certificates again"
        )?;
        return Ok(BTreeMap::new());
    };
    reader.check_secret(source)?;

    if source.description.epoch < last.description.epoch {
        writeln!(
            notes,
            "note: the revocations are those of {}: revoke again the certificates that were revoked later",
            source.ended
        )?;
    }
    Ok(source.description.revocations.clone().unwrap_or_default())
}

/// Revokes the certificates. Returns an error for each revocation that the cluster refuses, and one if some node may lack them.
pub(super) async fn restore(
    client: &Client,
    saved: BTreeMap<String, String>,
    patience: Duration,
    out: &mut dyn Write,
) -> Result<Vec<String>> {
    let (mut errors, mut unconfirmed) = (Vec::new(), BTreeSet::new());
    for (id, holder) in saved {
        let body = json!({"id": id, "holder": holder});
        let revoke = || client.post_json::<Revoked>(REVOCATIONS_PATH, &body);

        match repeat_if_failed(patience, revoke).await {
            Ok(reply) => {
                // A node that has this one has the earlier ones, too.
                unconfirmed = reply.body.unconfirmed;
                writeln!(out, "revoked {id} ({holder})")?;
            }
            Err(error) if error.outcome() == Outcome::Refused => {
                errors.push(format!("revocation {id} ({holder}): {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }

    if !unconfirmed.is_empty() {
        errors.push(format!(
            "the revocations at {}, which may accept these certificates until they have caught up",
            Vec::from_iter(unconfirmed).join(", ")
        ));
    }
    Ok(errors)
}
