//! Keeps the unchanged bytes of an edited string out of the Raft log. Records and other regions still get the whole string.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::model::store::StoreError;
use crate::{Element, Read, Timestamp, Write, WriteOp};

use super::RedisKeys;
use super::update::{KeyUpdate, Life};
use super::view::latest;

/// Strings are compared in blocks of this size.
const BLOCK_BYTES: usize = 64;

/// How a string differs from the stored one. No command that edits a string moves its bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Patch {
    length: usize,
    /// The changed blocks, each with its offset. Beyond the end of the stored string, the others are zeros.
    blocks: Vec<(usize, Bytes)>,
}

impl Patch {
    /// A shorter string is not worth a patch.
    pub const STRING_BYTES_MIN: usize = 4 * BLOCK_BYTES;

    /// `None` if more than half of the string has changed.
    fn between(stored: &[u8], new: &Bytes) -> Option<Self> {
        let mut old_blocks = stored.chunks(BLOCK_BYTES);
        let mut blocks = Vec::new();

        for (index, block) in new.chunks(BLOCK_BYTES).enumerate() {
            let is_unchanged = match old_blocks.next() {
                Some(old) => old == block,
                None => block.iter().all(|byte| *byte == 0),
            };
            if is_unchanged {
                continue;
            }

            blocks.push((index * BLOCK_BYTES, new.slice_ref(block)));
            if blocks.len() * BLOCK_BYTES > new.len() / 2 {
                return None;
            }
        }

        let length = new.len();
        Some(Self { length, blocks })
    }

    fn applied_to(&self, stored: Bytes) -> Bytes {
        let mut text = BytesMut::from(stored);
        text.resize(self.length, 0);

        for (offset, block) in &self.blocks {
            let range = *offset..offset.saturating_add(block.len());
            if let Some(place) = text.get_mut(range) {
                place.copy_from_slice(block);
            }
        }
        text.freeze()
    }

    pub(in crate::state) fn size(&self) -> usize {
        self.blocks.iter().map(|(_, block)| block.len()).sum()
    }
}

impl KeyUpdate {
    fn value_mut(&mut self) -> Option<&mut Bytes> {
        let mut put = self.elements.put.iter_mut();
        put.find_map(|(element, value)| (*element == Element::Value).then_some(value))
    }
}

impl Write {
    /// Like [`Write::update`], for a string whose record has the text `stored` when this is applied.
    pub fn edit(key: Bytes, mut update: KeyUpdate, life: Life, stored: &[u8]) -> Self {
        let patch = update.value_mut().and_then(|value| {
            let patch = Patch::between(stored, value)?;
            *value = Bytes::new();
            Some(patch)
        });
        let Some(patch) = patch else {
            return Self::update(key, update, life);
        };

        let after = Timestamp::at(update.time.now);
        let dependent = std::mem::take(&mut update.intent.dependent);
        let op = WriteOp::PatchedUpdate(Box::new(update), life, dependent, Box::new(patch));
        Self {
            after,
            ..Self::new(key, op)
        }
    }
}

impl RedisKeys<'_> {
    /// The update with its whole string.
    pub(in crate::state) fn unpatched(
        &self,
        key: &Bytes,
        (update, patch): (&KeyUpdate, &Patch),
        store: &impl Read,
    ) -> Result<KeyUpdate, StoreError> {
        let stored = latest(self.partition.records(), key, Element::Value, store)?;
        let stored = stored.and_then(|it| it.value).unwrap_or_default();

        let mut update = update.clone();
        if let Some(value) = update.value_mut() {
            *value = patch.applied_to(stored);
        }
        Ok(update)
    }
}
