//! Lets the fields of a cached hash expire. That writes nothing: the store hides the same fields.

use bytes::Bytes;
use sterna_core::state::{FieldTtl, KeyView};
use sterna_core::{Element, Read, StoreError, Wall};

use super::Object;
use crate::types::long_names;
use crate::types::value::Value;

impl Object {
    /// Drops the fields whose deadlines have passed.
    pub(crate) fn expire_fields(&mut self, now: Wall) {
        if let Some(view) = self.unread.as_mut().and_then(|it| it.view.as_mut()) {
            view.advance_fields(now);
        }
        let Some(Value::Hash(hash)) = &mut self.value else {
            return;
        };

        while let Some((at, name)) = hash.pop_expired(now.0 / 1000) {
            self.last_field_expiry = Some(Wall(at * 1000));
            self.long_names.remove(&long_names::stored(&name));
        }
    }

    /// Forgets a hash of which more than `limit` fields have expired. To drop them one by one would hold up other commands, while a load
    /// runs in slices. The store must have all changes of the object.
    pub(crate) fn reset_if_many_expired(&mut self, now: Wall, limit: usize) {
        if let Some(Value::Hash(hash)) = &self.value
            && hash.has_more_expired_than(limit, now.0 / 1000)
        {
            self.reset();
        }
    }

    pub(crate) fn last_field_expiry(&self) -> Option<Wall> {
        self.last_field_expiry
    }

    /// Whether the last field has expired, so that the store shows another type.
    pub(super) fn has_uncovered_type(&self) -> bool {
        self.has_other_type && self.has_only_expired_fields()
    }

    /// Whether a field is expiring or has expired. The sweep may have removed that deadline from the store since.
    pub(super) fn has_had_field_deadlines(&self) -> bool {
        let is_expiring =
            matches!(&self.value, Some(Value::Hash(hash)) if hash.next_deadline().is_some());
        is_expiring || self.last_field_expiry.is_some()
    }

    pub(super) fn has_only_expired_fields(&self) -> bool {
        self.last_field_expiry.is_some() && self.value().is_none()
    }

    /// Remembers that the store has an expired field, which a delete of the key must remove.
    pub(super) fn note_field_ttl(&mut self, ttl: Option<FieldTtl>) {
        if let Some(FieldTtl::Expired(at)) = ttl {
            self.last_field_expiry = self.last_field_expiry.max(Some(at));
        }
    }

    /// Reads all of a field again. If it has or had deadlines, each of its records may hide or show the others.
    pub(super) fn reload_field(
        &mut self,
        name: &Bytes,
        view: &KeyView,
        store: &dyn Read,
    ) -> Result<(), StoreError> {
        let counter = (!long_names::is_alias(name)).then(|| Element::FieldCounter(name.clone()));
        for element in counter.into_iter().chain([Element::Field(name.clone())]) {
            let current = view.element(element.clone(), store)?;
            self.note_field_ttl(current.field_ttl);
            self.load(element, current);
        }
        Ok(())
    }
}
