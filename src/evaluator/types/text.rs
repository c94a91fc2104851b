//! Strings: a written text, and what regions have added to it.

use bytes::Bytes;
use sterna_core::state::{ElementValue, KeyType};
use sterna_core::{Added, Addition, BitMask, Element, KeyChange};

use super::bitmap::Bitmap;
use super::counter_text::CounterText;
use super::hyperloglog::Sketch;
use super::list::InsertId;
use super::value::{Kind, Value};
use crate::number::parse_integer;

/// A string.
#[derive(Clone, Debug, Default)]
pub(crate) struct Text {
    value: CounterText,
    /// The `HyperLogLog` sketches that regions have added to the string.
    sketches: Vec<Bytes>,
    /// Whether `sketches` holds a single sketch that is new since the last round.
    has_new_sketch: bool,
    /// `None` unless regions have added bits to the string.
    bitmap: Option<Box<Bitmap>>,
    edits: u64,
}

impl Text {
    pub(crate) fn get(&self) -> Bytes {
        if let Some(bitmap) = &self.bitmap {
            return bitmap.text().clone();
        }
        self.union().unwrap_or_else(|| self.value.text())
    }

    /// See [`CounterText::stored`].
    pub(crate) fn stored(&self) -> Option<&Bytes> {
        self.value.stored()
    }

    /// Loads what regions have added. The written text must be loaded before, as its record comes first.
    fn load_added(&mut self, added: &Added) {
        self.value.load_added(Some(added));
        self.sketches.clear();
        self.bitmap = None;

        let mut masks = Vec::new();
        for sketch in &added.sketches {
            match BitMask::decode(sketch) {
                Some(mask) => masks.push(mask),
                None => self.sketches.push(sketch.clone()),
            }
        }
        if masks.is_empty() {
            return;
        }

        // A mask alone does not make a missing text the number 0.
        let has_only_masks = added.whole == 0 && added.fraction == 0 && self.sketches.is_empty();
        let text = if has_only_masks {
            self.value.base().cloned().unwrap_or_default()
        } else {
            self.get()
        };
        self.bitmap = Some(Box::new(Bitmap::new(text, &masks, added.stored_bytes())));
    }

    /// Adds a bit to this region's mask. Returns false, and changes nothing, if the whole string must be written instead.
    pub(crate) fn add_bit(&mut self, offset: u32) -> bool {
        let has_room = match &self.bitmap {
            Some(bitmap) => self.sketches.is_empty() && !bitmap.is_full(),
            None => !self.value.has_counter(),
        };
        if !has_room {
            return false;
        }

        let bitmap = self.bitmap.get_or_insert_with(|| {
            self.value.restart_counter();
            let text = self.value.base().cloned().unwrap_or_default();
            Box::new(Bitmap::new(text, &[], 0))
        });
        bitmap.set(offset);
        self.edits += 1;
        true
    }

    /// The union of the sketches and the written text. `None` if there are none, or a text of another kind hides them.
    fn union(&self) -> Option<Bytes> {
        match (self.sketches.as_slice(), self.value.base()) {
            ([], _) => None,
            ([only], None) => Some(only.clone()),
            (sketches, base) => {
                let mut union = Sketch::default();
                for text in base.into_iter().chain(sketches) {
                    union.merge(&Sketch::decode(text).ok()?);
                }
                Some(union.encode())
            }
        }
    }

    /// Replaces the sketches that this region has seen by one that includes them.
    pub(crate) fn set_sketch(&mut self, sketch: Bytes) {
        if self.bitmap.is_some() {
            return self.set(sketch);
        }

        self.edits += 1;
        self.value.restart_counter();
        (self.sketches, self.has_new_sketch) = (vec![sketch], true);
    }

    /// See [`CounterText::add_up_to`].
    pub(crate) fn add_up_to(&mut self, sum: Bytes) {
        if self.bitmap.is_some() {
            return self.set(sum);
        }

        self.edits += 1;
        self.value.add_up_to(sum);
    }

    pub(crate) fn set(&mut self, text: Bytes) {
        self.edits += 1;
        (self.sketches, self.has_new_sketch) = (Vec::new(), false);
        self.bitmap = None;
        self.value.set(text);
    }

    /// The value as an integer, if it is one. 0 for a string that has not been written yet.
    pub(crate) fn integer(&self) -> Option<i64> {
        if let Some(bitmap) = &self.bitmap {
            return parse_integer(bitmap.text());
        }
        self.value.integer().filter(|_| self.union().is_none())
    }

    /// Adds to an integer. Returns `None`, and changes nothing, if the value is not an integer or would overflow.
    pub(crate) fn add(&mut self, delta: i64) -> Option<i64> {
        let before = self.integer()?;
        if self.bitmap.is_some() {
            let sum = before.checked_add(delta)?;
            self.set(sum.to_string().into());
            return Some(sum);
        }

        let sum = self.value.add(delta)?;
        self.edits += 1;
        Some(sum)
    }
}

impl Kind for Text {
    const TYPE: KeyType = KeyType::String;

    fn of(value: &Value) -> Option<&Self> {
        let Value::String(text) = value else {
            return None;
        };
        Some(text)
    }

    fn of_mut(value: &mut Value) -> Option<&mut Self> {
        let Value::String(text) = value else {
            return None;
        };
        Some(text)
    }

    fn into_value(self) -> Value {
        Value::String(self)
    }

    fn load(&mut self, element: &Element, value: Option<ElementValue>) {
        match (element, value) {
            (Element::Value, Some(ElementValue::Bytes(text))) => self.value.load_text(Some(text)),
            (Element::Value, _) => self.value.load_text(None),
            (Element::Counter, Some(ElementValue::Added(added))) => self.load_added(&added),
            (Element::Counter, _) => {
                self.value.load_added(None);
                self.sketches.clear();
                self.bitmap = None;
            }
            _ => {}
        }
    }

    fn is_empty(&self) -> bool {
        self.value.is_absent()
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn size(&self) -> usize {
        let bitmap = self.bitmap.as_ref().map_or(0, |it| it.text().len());
        self.value.size() + self.sketches.iter().map(Bytes::len).sum::<usize>() + bitmap
    }

    fn written(&self) -> usize {
        let sketch = self.sketches.first().filter(|_| self.has_new_sketch);
        let bits = self.bitmap.as_ref().map_or(0, |it| it.written_bytes());
        self.value.written_bytes() + sketch.map_or(0, Bytes::len) + bits
    }

    fn take_change(&mut self, change: &mut KeyChange) {
        self.value
            .take_change(Element::Value, Element::Counter, change);
        if std::mem::take(&mut self.has_new_sketch)
            && let Some(sketch) = self.sketches.first()
        {
            let addition = Addition::Sketch(sketch.clone()).encode();
            change.put.push((Element::Counter, addition));
        }
        if let Some(bits) = self.bitmap.as_mut().and_then(|it| it.take_addition()) {
            change.put.push((Element::Counter, bits.encode()));
        }
    }

    fn copy(&self, _: InsertId) -> Self {
        let mut copy = Self::default();
        copy.set(self.get());
        copy
    }
}
