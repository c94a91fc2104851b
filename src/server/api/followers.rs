//! Knows which keyspaces a backup follower saves, so that their tables report point-in-time recovery only while it is possible.
//!
//! A follower reports each segment that it has saved. The time is stored like that of the [last backup](super::last_backup), but for each
//! keyspace by itself, because a follower may leave out those that are confined to other regions.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::Consistency;
use sterna_placement::Keyspace;

use super::{Api, Caller, Error, NodeHandle, Privilege};

/// A follower counts as running for so long after a segment. An idle one saves a segment each minute, so one report may get lost.
const SILENCE_MAX_MS: u64 = 150_000;

impl<N: NodeHandle> Api<N> {
    /// Notes that a follower has saved a segment of these keyspaces `age_ms` ago. The caller must be able to read all their keys.
    pub(crate) async fn note_follower(
        &self,
        caller: &Caller,
        names: &BTreeSet<String>,
        age_ms: u64,
    ) -> Result<(), Error> {
        caller.check_key(b"")?;

        let mut fields = Vec::new();
        for name in names {
            caller.check(Privilege::Read, Some(name))?;
            fields.push(field_of(self.keyspace(name)?));
        }

        self.note_backup_time(fields, age_ms).await
    }

    /// Whether a follower has saved a segment of the keyspace lately.
    pub(super) async fn is_followed(&self, keyspace: &Keyspace) -> Result<bool, Error> {
        let read = self.read_backup_time(field_of(keyspace), Consistency::Regional);
        let saved_at_ms = read.await?;

        let now_ms = self.node.now().0 / 1000;
        Ok(saved_at_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= SILENCE_MAX_MS))
    }
}

/// The name outlasts resharding, which gives a keyspace another id. A follower also goes on with a new keyspace that takes the name.
fn field_of(keyspace: &Keyspace) -> Bytes {
    format!("follower/{}", keyspace.name).into()
}
