//! Brings back the access tokens of a cluster from their hashes, so that applications keep their secrets.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};
use sterna_client::{Client, Outcome};
use sterna_command::Result;
use sterna_command::backoff::repeat_if_failed;
use sterna_placement::AccessToken;
use sterna_wire::json::Status;

use crate::format::description::{Description, tokens};
use crate::format::manifest::Manifest;
use crate::format::reader::Reader;

/// The newest tokens in the history of a cluster. Those of an earlier time would include revoked ones.
pub(super) fn newest(
    reader: Reader<'_>,
    backups: &[Manifest],
    notes: &mut dyn Write,
) -> Result<BTreeMap<String, AccessToken>> {
    let Some(last) = backups.last() else {
        return Ok(BTreeMap::new());
    };
    let Some(source) = newest_with(backups, |it| it.tokens.is_some()) else {
        writeln!(
            notes,
            "note: the backups have no tokens, because no administrator has made one with this release: create new tokens"
        )?;
        return Ok(BTreeMap::new());
    };

    reader.check_secret(source)?;

    let description = &source.description;
    let is_current = description.epoch.is_some() && description.epoch >= last.description.epoch;
    if !is_current {
        writeln!(
            notes,
            "note: the tokens are those of {}: revoke again those that were revoked later",
            source.ended
        )?;
    }

    let keyspaces = &source.keyspaces;
    let default = keyspaces.iter().find(|(_, entry)| {
        entry
            .options
            .as_ref()
            .is_some_and(|it| it.contains_key("default"))
    });
    let mut tokens = description.tokens.clone().unwrap_or_default();
    for (name, token) in &mut tokens {
        // As a new token, it would lead Redis clients to the keyspace of its name.
        if token.keyspace.is_none()
            && token.default_keyspace.is_none()
            && keyspaces.contains_key(name)
        {
            token.default_keyspace = default.map(|(name, _)| name.clone());
        }
    }
    Ok(tokens)
}

/// The backup that knows the latest topology of the last cluster, among those that have saved something.
pub(super) fn newest_with(
    backups: &[Manifest],
    has_saved: impl Fn(&Description) -> bool,
) -> Option<&Manifest> {
    let last = &backups.last()?.description;
    let own = backups
        .iter()
        .filter(|one| !last.is_other_cluster(&one.description));
    let sources = own.filter(|one| has_saved(&one.description));

    // A follower that is cut off may write later, and yet know less.
    sources.max_by_key(|one| (one.description.cluster_id.is_some(), one.description.epoch))
}

/// Creates the tokens that the cluster lacks. Returns an error for each that it refuses.
pub(super) async fn restore(
    client: &Client,
    status: &Status,
    saved: BTreeMap<String, AccessToken>,
    patience: Duration,
    out: &mut dyn Write,
) -> Result<Vec<String>> {
    let present = tokens(client).await?;
    let exists = |name: &str| status.keyspaces.iter().any(|it| it.name == name);

    let mut errors = Vec::new();
    for (name, mut token) in saved {
        if present.get(&name).is_some_and(|it| it.hash == token.hash) {
            continue;
        }

        // A token keeps the names of dropped keyspaces, but a new one cannot have them.
        let dropped = std::mem::take(&mut token.dropped_keyspaces);
        let is_usable = |name: &str| exists(name) && !dropped.contains_key(name);
        if token.keyspace.is_some() && !token.keyspaces().any(is_usable) {
            writeln!(out, "left out token {name}, whose keyspaces were dropped")?;
            continue;
        }
        token.other_keyspaces.retain(|it| is_usable(it));

        // Without this, the token would get the later keyspace that has the name of its first. With it, the cluster refuses the token.
        token.dropped_keyspaces = dropped;
        token
            .dropped_keyspaces
            .retain(|name, _| token.keyspace.as_ref() == Some(name));

        let body = json!({"name": name, "token": token});
        let create = || client.post_json::<Value>("/v1/tokens", &body);
        match repeat_if_failed(patience, create).await {
            Ok(_) => writeln!(out, "created token {name}")?,
            Err(error) if error.outcome() == Outcome::Refused => {
                errors.push(format!("token {name}: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(errors)
}
