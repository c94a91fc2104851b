//! The list of all erasures, from which backups learn what a restore must leave out.

use bytes::Bytes;
use sterna_control::metadata::{self, MetadataKey};
use sterna_core::{Data, Element, FieldValue, MembersPage, Outcome, ReadWhat, Write, WriteOp};
use sterna_placement::Keyspace;
use sterna_wire::erasure::{Erasure, Erasures};

use crate::api::{Api, Caller, Error, ErrorKind, NodeHandle, Privilege};

use super::Target;

/// A page ends after this many bytes of erasures.
const PAGE_BYTES: usize = 1 << 20;
/// So many counters are read at a time.
const PAGE_COUNTERS: usize = 256;

type Fields = MembersPage<(Bytes, FieldValue)>;

impl<N: NodeHandle> Api<N> {
    /// Each cluster has its own salt, so that a table of hashes is good for only one.
    pub(crate) fn erasure_salt(&self) -> String {
        let id = self.node.cluster_id();
        id.map(|it| it.to_string()).unwrap_or_default()
    }

    /// Adds an erasure whose deletes have reached all regions of its keyspace, and waits until those have the entry, too.
    pub(super) async fn record_erasure(
        &self,
        keyspace: &Keyspace,
        target: &Target,
    ) -> Result<Erasure, Error> {
        let (at_ms, salt) = (self.node.now().0 / 1000, self.erasure_salt());
        let erasure = Erasure {
            id: format!("{at_ms:013}-{:016x}", fastrand::u64(..)),
            keyspace: keyspace.name.clone(),
            at_ms,
            names: target.hashes(&salt),
            salt,
        };

        let json = sterna_wire::json_tree::encode(&erasure);
        let op = WriteOp::ChangeMap {
            put: vec![(erasure.id.clone().into(), json.into())],
            add: vec![(keyspace.name.clone().into(), 1)],
            remove: Vec::new(),
        };
        let write = |key| Write::new(key, op);
        let cluster = self.node.cluster();
        let outcome = metadata::write(cluster, None, MetadataKey::Erasures, write).await;

        let mut others = keyspace.regions.clone();
        others.retain(|it| *it != self.own_region);
        if matches!(outcome, Outcome::Written(_)) && metadata::replicate(cluster, others).await {
            return Ok(erasure);
        }

        let message = "the erasure is not complete: the data is deleted, but not all regions have noted that for the backups. See \
                       `sterna status`, and then try again";
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// A page of the erasures in the keyspaces that the caller may read, or in one of them.
    pub(crate) async fn erasures(
        &self,
        caller: &Caller,
        keyspace: Option<&str>,
        after: &str,
        limit: usize,
    ) -> Result<Erasures, Error> {
        let mut erasures = Erasures {
            items: Vec::new(),
            next: None,
            total: 0,
        };

        let is_wanted = |name: &str| {
            keyspace.is_none_or(|it| it == name)
                && caller.check(Privilege::Read, Some(name)).is_ok()
        };
        erasures.total = self.count_erasures(is_wanted).await?;

        // The cursor is the id of an erasure, which has its time. So it must be one that the caller may see.
        let mut after = Some(Element::Field(after.to_owned().into()));
        while after.is_some() && erasures.items.is_empty() {
            let page = self.read_ledger(after, limit, PAGE_BYTES).await?;
            for (_, field) in &page.items {
                let FieldValue::Value(stored) = field else {
                    continue;
                };
                let erasure: Erasure = serde_json::from_slice(&stored.value).map_err(|error| {
                    let message = format!(
                        "cannot read an erasure, so ask a node of the newest release: {error}"
                    );
                    Error::new(ErrorKind::Internal, message)
                })?;
                erasures
                    .items
                    .extend(Some(erasure).filter(|it| is_wanted(&it.keyspace)));
            }
            after = page.next;
        }

        erasures.next = after.and(erasures.items.last()).map(|it| it.id.clone());
        Ok(erasures)
    }

    /// The counters of a map come before its other fields.
    async fn count_erasures(&self, is_wanted: impl Fn(&str) -> bool) -> Result<u64, Error> {
        let (mut total, mut after) = (0, None);

        loop {
            let page = self.read_ledger(after, PAGE_COUNTERS, 1).await?;
            for (name, field) in &page.items {
                if let FieldValue::Counter(count) = field
                    && is_wanted(&String::from_utf8_lossy(name))
                {
                    total += u64::try_from(*count).unwrap_or(0);
                }
            }

            after = page
                .next
                .filter(|it| matches!(it, Element::FieldCounter(_)));
            if after.is_none() {
                return Ok(total);
            }
        }
    }

    async fn read_ledger(
        &self,
        after: Option<Element>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Fields, Error> {
        let what = ReadWhat::Fields {
            after,
            limit,
            bytes_max,
        };

        // A replica that is behind would leave out erasures, and a restore would then bring back the erased data.
        let (cluster, region) = (self.node.cluster(), Some(self.own_region));
        let read = metadata::read(cluster, region, MetadataKey::Erasures, what);
        let Some(Data::Fields(page)) = read.await else {
            let message = "this region cannot read the list of erasures now: try again";
            return Err(Error::new(ErrorKind::Unavailable, message));
        };
        Ok(page)
    }
}
