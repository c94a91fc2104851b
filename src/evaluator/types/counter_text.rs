//! A string or hash field that can be incremented.
//!
//! `INCR` does not change the text, but adds to a separate counter, because the increments of all regions must count. The counter's
//! integers apply if the text is an integer, and its [fractions](super::fraction) if the text is any number.

use bytes::Bytes;
use sterna_core::{Added, Element, KeyChange};

use super::fraction::{Fraction, TEXT_ONE, text_of, text_units};
use crate::number::parse_integer;

/// If the additions to a text reach this, the result is written as a text, so that the sum of all regions fits into 64 bits.
const COUNTER_MAX: u64 = 1 << 59;

/// A text, and what was added to it since it was written.
#[derive(Clone, Debug, Default)]
pub(crate) struct CounterText {
    text: Option<Bytes>,
    added: Option<i64>,
    fraction: Fraction,
    /// The changes since the last round: whether the text was set, whether the counter was reset, and the increments after that.
    is_set: bool,
    is_reset: bool,
    delta: Option<i64>,
}

impl CounterText {
    pub(crate) fn load_text(&mut self, text: Option<Bytes>) {
        self.text = text;
    }

    pub(crate) fn load_added(&mut self, added: Option<&Added>) {
        let clamp =
            |sum: i128| i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX });
        self.added = added.map(|added| clamp(added.whole));
        self.fraction = Fraction::stored(added.map_or(0, |added| added.fraction));
    }

    /// Whether nothing is stored.
    pub(crate) fn is_absent(&self) -> bool {
        self.text.is_none() && self.added.is_none()
    }

    /// Whether anything was added to the text.
    pub(crate) fn has_counter(&self) -> bool {
        self.added.is_some()
    }

    /// What clients see.
    pub(crate) fn text(&self) -> Bytes {
        if self.fraction.sum() != 0 {
            let sum = self.units().map(text_of);
            return sum.or_else(|| self.text.clone()).unwrap_or_default();
        }
        match (&self.text, self.added) {
            (Some(text), None) => text.clone(),
            (text, _) => match (self.integer(), text) {
                (Some(sum), _) => Bytes::from(sum.to_string()),
                // The counter is hidden if the text is not a number.
                (None, text) => text.clone().unwrap_or_default(),
            },
        }
    }

    /// Its value as an integer, if it is one.
    pub(crate) fn integer(&self) -> Option<i64> {
        if self.fraction.sum() != 0 {
            return parse_integer(&self.text());
        }
        Some(self.written()?.saturating_add(self.added.unwrap_or(0)))
    }

    /// The written text as an integer, without the increments.
    fn written(&self) -> Option<i64> {
        self.text
            .as_ref()
            .map_or(Some(0), |text| parse_integer(text))
    }

    /// The value in fixed point, if it is a number.
    fn units(&self) -> Option<i128> {
        let written = self.text.as_deref().map_or(Some(0), text_units)?;
        let whole = self.written().and(self.added).unwrap_or(0);
        let sum = written + i128::from(whole) * TEXT_ONE;
        Some(sum.wrapping_add(self.fraction.sum()))
    }

    /// The text without what was added.
    pub(crate) fn base(&self) -> Option<&Bytes> {
        self.text.as_ref()
    }

    /// The text in the record, unless the current round has replaced it.
    pub(crate) fn stored(&self) -> Option<&Bytes> {
        self.text.as_ref().filter(|_| !self.is_set)
    }

    /// Resets the counter before a sketch or a mask is added to it.
    pub(crate) fn restart_counter(&mut self) {
        self.is_reset |= self.added.is_some();
        (self.added, self.delta, self.fraction) = (Some(0), None, Fraction::default());
    }

    /// Increments the value to `sum`. If no increment gives exactly this text, overwrites the value.
    pub(crate) fn add_up_to(&mut self, sum: Bytes) {
        if let Some((after, before)) = text_units(&sum).zip(self.units()) {
            self.fraction.add(after.wrapping_sub(before));
            self.added.get_or_insert(0);
            if self.text() == sum {
                return;
            }
        }
        self.set(sum);
    }

    pub(crate) fn set(&mut self, text: Bytes) {
        self.text = Some(text);
        self.is_set = true;
        self.is_reset |= self.added.is_some();
        self.added = None;
        self.delta = None;
        self.fraction = Fraction::default();
    }

    /// Adds to an integer. Returns `None`, and changes nothing, if the value is not an integer or would overflow.
    pub(crate) fn add(&mut self, delta: i64) -> Option<i64> {
        let sum = self.integer()?.checked_add(delta)?;
        if self.written().is_none() {
            // The value is an integer only because of fractional increments.
            self.add_up_to(Bytes::from(sum.to_string()));
            return Some(sum);
        }
        let added = self.added.unwrap_or(0).checked_add(delta);
        let is_small = |number: i64| number.unsigned_abs() < COUNTER_MAX;
        // The increments of several regions together may overflow. The visible value then saturates.
        let is_exact = self
            .written()?
            .checked_add(self.added.unwrap_or(0))
            .is_some();
        match added.filter(|added| is_small(*added) && is_small(delta) && is_exact) {
            Some(added) => {
                self.added = Some(added);
                self.delta = Some(self.delta.unwrap_or(0) + delta);
            }
            None => self.set(Bytes::from(sum.to_string())),
        }
        Some(sum)
    }

    /// The size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.text.as_ref().map_or(0, Bytes::len) + 96
    }

    /// The length of the text that must be written.
    pub(crate) fn written_bytes(&self) -> usize {
        let text = self.text.as_ref().filter(|_| self.is_set);
        text.map_or(0, Bytes::len)
    }

    /// Moves the changes since the last call into `change`.
    pub(crate) fn take_change(&mut self, text: Element, counter: Element, change: &mut KeyChange) {
        if std::mem::take(&mut self.is_reset) {
            change.remove.push(counter.clone());
        }
        if std::mem::take(&mut self.is_set) {
            change
                .put
                .push((text, self.text.clone().unwrap_or_default()));
        }
        self.fraction.take_change(&counter, change);
        if let Some(delta) = self.delta.take() {
            change.add.push((counter, delta));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_go_to_the_counter_and_a_new_text_resets_it() {
        let mut value = CounterText::default();
        value.load_text(Some(Bytes::from("10")));
        assert_eq!(value.add(5), Some(15));
        let mut change = KeyChange::default();
        value.take_change(Element::Value, Element::Counter, &mut change);
        assert_eq!(change.add, [(Element::Counter, 5)]);
        assert!(change.put.is_empty());
        value.set(Bytes::from("x"));
        assert_eq!(value.add(1), None);
        let mut change = KeyChange::default();
        value.take_change(Element::Value, Element::Counter, &mut change);
        assert_eq!(change.remove, [Element::Counter]);
        assert_eq!(change.put, [(Element::Value, Bytes::from("x"))]);
    }

    #[test]
    fn large_numbers_are_texts() {
        let mut value = CounterText::default();
        assert_eq!(value.add(i64::MAX), Some(i64::MAX));
        assert_eq!(value.add(1), None);
        assert_eq!(value.text(), i64::MAX.to_string());
        let mut change = KeyChange::default();
        value.take_change(Element::Value, Element::Counter, &mut change);
        assert!(change.add.is_empty());
    }
}
