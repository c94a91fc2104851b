//! Notes the writes that take effect only because their value exists, as with `XX`.
//!
//! One Redis would refuse such a write after a `DEL`, so it must not undo a concurrent one; see [`sterna_core::Provenance`].

use bytes::Bytes;
use sterna_core::Feature;

use super::Db;
use crate::error::Result;
use crate::object::{LoadScope, Object};

impl Db<'_> {
    /// Records that the current command has written these members or fields only because they existed. A round stores one value for
    /// each, so leave out those that it had changed before.
    pub(crate) fn note_dependent<'n>(
        &mut self,
        key: &Bytes,
        names: impl IntoIterator<Item = &'n Bytes>,
    ) {
        if let Some(object) = self.object_with_updates(key) {
            for name in names {
                object.note_dependent(name);
            }
        }
    }

    /// Records that the current command has written these members or fields, and would have created them.
    pub(crate) fn note_independent<'n>(
        &mut self,
        key: &Bytes,
        names: impl IntoIterator<Item = &'n Bytes>,
    ) {
        if let Some(object) = self.object_with_updates(key) {
            object.note_independent(names);
        }
    }

    /// The object of a key that the current command has changed, if its partition tells updates from other writes.
    fn object_with_updates(&mut self, key: &Bytes) -> Option<&mut Object> {
        if !Feature::Updates.is_in(self.cluster_version) || self.life.is_single_region {
            return None;
        }
        self.cache.changed_object(&self.stored(key))
    }

    /// Like [`Db::set_text`], by a command that has found the key, and would not have created it.
    pub(crate) fn set_existing_text(
        &mut self,
        key: &Bytes,
        text: Bytes,
        keeps_expiry: bool,
    ) -> Result<()> {
        // A round stores one value. If an earlier command of it would have created the key, so does that value.
        let is_set_blindly = self.object(key, LoadScope::TYPE)?.is_set_blindly();

        self.set_text(key, text, keeps_expiry)?;
        if !is_set_blindly {
            self.note_dependent(key, [&Bytes::new()]);
        }
        Ok(())
    }
}
