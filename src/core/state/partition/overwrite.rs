//! Overwrites a large value without reading its bytes: empties it by its summary, and leaves the rest to the ordinary write or merge.

use bytes::Bytes;

use crate::model::digest::DIGEST_LEAVES;
use crate::model::element::stored_key;
use crate::model::store::{ColumnFamily, Store, StoreError, decode_value, encode_value, save};
use crate::state::heads::{LARGE_VALUE_BYTES, RecordWriter, Summary};
use crate::state::migrate::Rule;
use crate::state::{LiveSize, Write, WriteOp, hash, names};
use crate::{Element, Read as _, Record, RecordKey, Token, Version};

use super::PartitionData;

impl Write {
    /// Whether it stores a large value, whatever the key has.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "any other write reads the old value"
    )]
    pub(in crate::state) fn is_large_overwrite(&self) -> bool {
        let is_large = |value: &Bytes| value.len() >= LARGE_VALUE_BYTES;

        match &self.op {
            WriteOp::Put { value, .. } => is_large(value) && self.condition.is_none(),
            WriteOp::CausalUpdate(update, _) | WriteOp::DependentUpdate(update, ..) => {
                update.intent.is_set
                    && matches!(&update.elements.put[..], [(Element::Value, value)] if is_large(value))
            }
            _ => false,
        }
    }
}

/// The version in all the records that a batch of another region has of one key, if they are nothing but a large value.
///
/// The merge of any other record, such as an expiry, reads the head of the key, and with it the block of the old value.
pub(in crate::state) fn large_value_of(
    records: &[(RecordKey, Option<Record>)],
) -> Option<&Version> {
    let [(key, Some(Record::Latest(version)))] = records else {
        return None;
    };

    let is_large = version.value.as_ref()?.len() >= LARGE_VALUE_BYTES;
    (key.element == Element::Value && is_large).then_some(version)
}

impl PartitionData {
    /// Keeps summaries from now on, if the cluster version allows it.
    pub(in crate::state) fn begin_summaries(&mut self, rows: &mut impl Store) {
        let is_possible = Rule::Summaries.is_in(self.state.cluster_version);

        if is_possible && !self.has_summaries {
            self.has_summaries = true;
            save(
                rows,
                ColumnFamily::Meta,
                names::has_summaries(self.partition),
                &true,
            );
        }
    }

    /// Empties the value of a key, and returns true, if it has a summary. The caller must then overwrite it.
    pub(in crate::state) fn begin_overwrite(
        &mut self,
        key: &[u8],
        store: &mut RecordWriter<'_>,
    ) -> Result<bool, StoreError> {
        let name = stored_key(self.partition.records(), key);
        let Some(summary) = store.summary(&name)? else {
            return Ok(false);
        };

        self.empty_value(key, &name, &summary, store)?;
        Ok(true)
    }

    /// Like [`Self::begin_overwrite`], but leaves the value alone unless `may_empty` accepts its version, which lacks its bytes.
    pub(in crate::state) fn begin_overwrite_if(
        &mut self,
        key: &[u8],
        may_empty: impl FnOnce(&Self, &Version) -> bool,
        store: &mut RecordWriter<'_>,
    ) -> Result<bool, StoreError> {
        let name = stored_key(self.partition.records(), key);
        let Some(summary) = store.summary(&name)? else {
            return Ok(false);
        };

        let emptied = decode_value(ColumnFamily::Records, &name, &summary.emptied)?;
        if !matches!(&emptied, Record::Latest(version) if may_empty(self, version)) {
            return Ok(false);
        }

        self.empty_value(key, &name, &summary, store)?;
        Ok(true)
    }

    fn empty_value(
        &mut self,
        key: &[u8],
        name: &[u8],
        summary: &Summary,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        store.empty_value(name, summary)?;

        let leaf = Token::of(key).leaf_index(self.partitions, DIGEST_LEAVES);
        self.digest.add(
            leaf,
            hash(name, &summary.emptied).wrapping_sub(summary.hash),
        );

        if LiveSize::is_kept(self.partition) {
            self.state.live.bytes = self.state.live.bytes.saturating_sub(summary.value_bytes);
        }
        Ok(())
    }

    /// Deletes the summary of a record that is being replaced, if it may have one.
    pub(super) fn delete_summary(
        &self,
        key: &RecordKey,
        name: &[u8],
        before: Option<&Bytes>,
        store: &mut impl Store,
    ) {
        let was_large = before.is_some_and(|it| it.len() >= LARGE_VALUE_BYTES);
        if was_large && key.element == Element::Value && self.has_summaries {
            store.set(
                ColumnFamily::Meta,
                names::summary(self.partition, name),
                None,
            );
        }
    }

    /// Stores the summary of the value that was just written or merged, if that is large. A merge may also have hidden it, or have shown
    /// a later update.
    pub(in crate::state) fn end_overwrite(
        &self,
        key: &[u8],
        is_emptied: bool,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let space = ColumnFamily::Records;
        let name = stored_key(self.partition.records(), key);
        let Some(stored) = store.get(space, &name)? else {
            return Ok(());
        };
        let Record::Latest(mut version) = decode_value(space, &name, &stored)? else {
            return Ok(());
        };

        let value = version.value.replace(Bytes::new()).unwrap_or_default();
        if value.len() < LARGE_VALUE_BYTES {
            assert!(!is_emptied, "an emptied value is overwritten");
            return Ok(());
        }

        let summary = Summary {
            head: store.finish_key(&name)?,
            emptied: encode_value(space, &name, &Record::Latest(version)),
            hash: hash(&name, &stored),
            value_bytes: value.len() as u64,
        };
        save(
            store,
            ColumnFamily::Meta,
            names::summary(self.partition, &name),
            &summary,
        );
        Ok(())
    }
}
