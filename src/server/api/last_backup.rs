//! Remembers until when the last backup has all writes. Backups run outside the cluster, so they have to tell it.
//!
//! The time is a field of the topology's key. So it reaches all regions and outlasts any node, but is no change of the topology.

use bytes::Bytes;
use serde::Serialize;
use sterna_core::node::METADATA;
use sterna_core::{
    Consistency, Data, Duration, Operation, Outcome, ReadWhat, Request, Write, WriteOp,
};
use sterna_placement::METADATA_KEY;

use super::{Api, Caller, Error, ErrorKind, NodeHandle, Privilege};

/// The field for backups of all keyspaces.
const FIELD: Bytes = Bytes::from_static(b"backup");
/// A time is stored only if it is so much later than the last. Each write makes all nodes read the topology, and any reader may report.
const PRECISION_MS: u64 = 30_000;
/// Neither the console nor a backup should wait long for this.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What the cluster knows about its backups.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct LastBackup {
    /// It has all writes before this time. `None` if no backup has reported.
    complete_at_ms: Option<u64>,
}

impl<N: NodeHandle> Api<N> {
    /// `None` if that cannot be read now.
    pub(crate) async fn last_backup(&self) -> Option<LastBackup> {
        let read = self.read_backup_time(FIELD, Consistency::Eventual);
        let complete_at_ms = read.await.ok()?;
        Some(LastBackup { complete_at_ms })
    }

    /// Refuses a caller who cannot read everything, and so cannot have saved everything.
    pub(crate) fn check_may_report_backup(&self, caller: &Caller) -> Result<(), Error> {
        for keyspace in &self.topology.keyspaces {
            caller.check(Privilege::Read, Some(&keyspace.name))?;
        }
        caller.check_key(b"")
    }

    /// Notes that a backup has all writes that are older than `age_ms`.
    pub(crate) async fn note_backup(&self, age_ms: u64) -> Result<(), Error> {
        self.note_backup_time(vec![FIELD], age_ms).await
    }

    /// The time in a field, in milliseconds since 1970. `None` if no backup has reported one.
    pub(super) async fn read_backup_time(
        &self,
        field: Bytes,
        consistency: Consistency,
    ) -> Result<Option<u64>, Error> {
        let read = Operation::Read {
            key: Bytes::from_static(METADATA_KEY),
            what: ReadWhat::Field(field),
        };
        let request = Request::new(METADATA, read, consistency);

        let Outcome::Read(Data::Field(field, _), _) = self.node.call(request, TIMEOUT).await else {
            let message =
                "nothing happened: this region cannot read the reports of backups now; try again";
            return Err(Error::new(ErrorKind::Unavailable, message));
        };
        Ok(field.and_then(|it| str::from_utf8(&it.value).ok()?.parse().ok()))
    }

    /// Advances fields to the time `age_ms` ago, in decimal. An age does not depend on the clock of the backup's machine.
    pub(super) async fn note_backup_time(
        &self,
        fields: Vec<Bytes>,
        age_ms: u64,
    ) -> Result<(), Error> {
        // Without an id, the node may still join another cluster. A write to the topology's key would keep it from that.
        if self.node.cluster_id().is_none() {
            return Ok(());
        }

        let at_ms = (self.node.now().0 / 1000).saturating_sub(age_ms);
        let is_recent = |known_ms: u64| at_ms < known_ms.saturating_add(PRECISION_MS);

        let mut put = Vec::new();
        for field in fields {
            let known = self.read_backup_time(field.clone(), Consistency::Eventual);
            if !known.await?.is_some_and(is_recent) {
                put.push((field, at_ms.to_string().into()));
            }
        }
        if put.is_empty() {
            return Ok(());
        }

        let op = WriteOp::ChangeMap {
            put,
            add: Vec::new(),
            remove: Vec::new(),
        };
        let write = Box::new(Write::new(Bytes::from_static(METADATA_KEY), op));
        let request = Request::new(METADATA, Operation::Write(write), Consistency::Regional);

        let outcome = self.node.call(request, TIMEOUT).await;
        if matches!(outcome, Outcome::Written(_)) {
            Ok(())
        } else if outcome == Outcome::Unknown {
            let message = "the backup may not be noted: it is safe to report it again";
            Err(Error::new(ErrorKind::UnknownOutcome, message))
        } else {
            let message = "nothing happened: this region cannot note the backup now; try again";
            Err(Error::new(ErrorKind::Unavailable, message))
        }
    }
}
