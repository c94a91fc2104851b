//! Applies the deadlines of fields to what a [`KeyView`] shows.

use bytes::Bytes;

use crate::model::element::{FIELD_DEADLINE, KeyType, stored_key};
use crate::model::record::{Record, Siblings};
use crate::model::store::{Order, Span, StoreError};
use crate::state::read::read_visible;
use crate::state::{ElementValue, KeyView, VisibleElement};
use crate::{Element, Read, RecordKey, VersionVector, Wall};

use super::{FieldDeadline, NEVER, StoredField};

/// What the deadlines of a field say.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FieldTtl {
    /// The field does not expire, or does not exist.
    Persistent,
    /// The field expires at this time.
    Until(Wall),
    /// The field has expired at this time. It stays stored, because another region may have renewed it.
    Expired(Wall),
}

impl FieldTtl {
    /// The deadline, if it is still ahead.
    pub fn deadline(self) -> Option<Wall> {
        match self {
            Self::Until(at) => Some(at),
            Self::Persistent | Self::Expired(_) => None,
        }
    }
}

/// Applies the deadlines during a scan of a key. If the key has none, it looks up nothing for its fields.
#[derive(Default)]
pub(in crate::state) struct FieldScan {
    has_deadlines: Option<bool>,
    failure: Option<StoreError>,
}

impl FieldScan {
    /// Like [`KeyView::apply_field_deadlines`]. [`FieldScan::finish`] reports errors.
    pub(in crate::state) fn apply(
        &mut self,
        view: &KeyView,
        element: &Element,
        mut content: VisibleElement,
        store: &(impl Read + ?Sized),
    ) -> VisibleElement {
        let mut apply = || {
            if self.has_deadlines.is_none() && element.field().is_some() {
                self.has_deadlines = Some(view.has_field_deadlines(store)?);
            }
            if self.has_deadlines == Some(true) {
                view.apply_field_deadlines(element, &mut content, store)?;
            }
            Ok(())
        };

        if let Err(error) = apply() {
            self.failure = Some(error);
        }
        content
    }

    pub(in crate::state) fn finish(self) -> Result<(), StoreError> {
        self.failure.map_or(Ok(()), Err)
    }
}

impl KeyView {
    /// Judges the deadlines of fields by a later time.
    pub fn advance_fields(&mut self, now: Wall) {
        self.now = now;
    }

    /// The names of the key's records without the deadlines of fields, which come last.
    pub(in crate::state) fn data_span(&self) -> Span {
        self.span().before(&self.deadlines_prefix())
    }

    fn deadlines_prefix(&self) -> Vec<u8> {
        let mut prefix = stored_key(self.keyspace, &self.key);
        prefix.push(FIELD_DEADLINE);
        prefix
    }

    /// Whether any field may have a deadline.
    pub fn has_field_deadlines(&self, store: &(impl Read + ?Sized)) -> Result<bool, StoreError> {
        let span = Span::prefix(&self.deadlines_prefix());
        let mut is_found = false;
        store.scan_live(&span, Order::Ascending, &mut |_, _| {
            is_found = true;
            std::ops::ControlFlow::Break(())
        })?;
        Ok(is_found)
    }

    /// What the deadlines of the field with this stored name say. `None` if it has none.
    pub fn field_ttl(
        &self,
        name: &Bytes,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<FieldTtl>, StoreError> {
        let field = self.field_with_deadlines(name, store)?;
        Ok(field.map(|field| self.ttl_of(&field)))
    }

    /// Whether all deadlines of a field were chosen in these changes.
    pub fn are_field_deadlines_within(
        &self,
        name: &Bytes,
        changes: &VersionVector,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        let deadlines = self.field_deadlines(name, store)?;
        Ok(deadlines.iter().all(|it| changes.covers(it.chosen.1)))
    }

    /// Corrects what is visible of a record, if it belongs to a field with deadlines.
    pub(in crate::state) fn apply_field_deadlines(
        &self,
        element: &Element,
        content: &mut VisibleElement,
        store: &(impl Read + ?Sized),
    ) -> Result<(), StoreError> {
        let Some(name) = element.field() else {
            return Ok(());
        };
        let Some(field) = self.field_with_deadlines(name, store)? else {
            return Ok(());
        };

        let ttl = self.ttl_of(&field);
        content.field_ttl = Some(ttl);
        if matches!(ttl, FieldTtl::Expired(_)) || matches!(element, Element::FieldDeadline(_)) {
            content.value = None;
        } else if matches!(element, Element::Field(_)) {
            let shown = field.shown().and_then(|it| it.value.clone());
            content.value = shown.map(ElementValue::Bytes);
        } else if content.value.is_some() {
            let shown = field.sums.iter().filter(|sum| !field.hides(sum));
            let shown = Record::Counter(shown.cloned().collect());
            content.value = self.visible(KeyType::Hash, shown).value;
        }
        Ok(())
    }

    /// A record as an inspection shows it: a value has the deadline of its field, and an expired field has no records.
    pub(in crate::state) fn with_field_deadline(
        &self,
        element: &Element,
        mut record: Record,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Record>, StoreError> {
        let field = element.field();
        let field = field.map(|name| self.field_with_deadlines(name, store));
        let Some(field) = field.transpose()?.flatten() else {
            return Ok(Some(record));
        };

        let ttl = self.ttl_of(&field);
        if matches!(ttl, FieldTtl::Expired(_)) || matches!(element, Element::FieldDeadline(_)) {
            return Ok(None);
        }
        if let Record::Siblings(siblings) = &mut record {
            siblings.versions = Vec::from_iter(field.shown().cloned());
            for version in &mut siblings.versions {
                version.expires = ttl.deadline();
            }
        } else if let Record::Counter(sums) = &mut record {
            sums.retain(|sum| !field.hides(sum));
        }
        Ok(Some(record))
    }

    fn ttl_of(&self, field: &StoredField) -> FieldTtl {
        match field.ends_at() {
            None | Some(NEVER) => FieldTtl::Persistent,
            Some(at) if field.has_expired(self.now) => FieldTtl::Expired(at),
            Some(at) => FieldTtl::Until(at),
        }
    }

    fn field_with_deadlines(
        &self,
        name: &Bytes,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<StoredField>, StoreError> {
        let deadlines = self.field_deadlines(name, store)?;
        if deadlines.is_empty() {
            return Ok(None);
        }
        self.stored_field(name, deadlines, store).map(Some)
    }

    pub(super) fn field_deadlines(
        &self,
        name: &Bytes,
        store: &(impl Read + ?Sized),
    ) -> Result<Vec<FieldDeadline>, StoreError> {
        let mut record = self.field_record(Element::FieldDeadline(name.clone()), store)?;
        if let Some(Record::Siblings(siblings)) = &mut record {
            // Those of a key that has ended must not touch the next one.
            siblings.versions.retain(|version| !self.hides(version));
        }
        FieldDeadline::all_of(record.as_ref())
    }

    pub(super) fn stored_field(
        &self,
        name: &Bytes,
        deadlines: Vec<FieldDeadline>,
        store: &(impl Read + ?Sized),
    ) -> Result<StoredField, StoreError> {
        let is_visible = |part| self.visible(KeyType::Hash, part).value.is_some();

        let record = self.field_record(Element::Field(name.clone()), store)?;
        let mut values = Siblings::of(record).versions;
        values.retain(|value| {
            is_visible(Record::Siblings(Siblings {
                versions: vec![value.clone()],
                ..Siblings::default()
            }))
        });

        let mut sums = match self.field_record(Element::FieldCounter(name.clone()), store)? {
            Some(Record::Counter(sums)) => sums,
            Some(_) | None => Vec::new(),
        };
        sums.retain(|sum| is_visible(Record::Counter(vec![sum.clone()])));

        Ok(StoredField {
            values,
            sums,
            deadlines,
        })
    }

    fn field_record(
        &self,
        element: Element,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Record>, StoreError> {
        let key = RecordKey::new(self.key.clone(), element);
        read_visible(self.keyspace, &key, store)
    }
}
