//! Fractional increments that add up across regions.
//!
//! A command computes its result as Redis does. What it adds to the counter is the exact difference between that result and the value
//! before, in fixed point. So a single writer sees the digits of Redis, and the sum does not depend on the order of merges.

use bytes::Bytes;
use sterna_core::{Addition, Element, KeyChange};

use crate::number::long_double::LongDouble;

/// The decimals of a text. Redis writes no more.
const DECIMALS: usize = 17;
/// The fixed-point scale of texts.
pub(crate) const TEXT_ONE: i128 = 100_000_000_000_000_000;
/// Only texts below 10^20 are converted to fixed point, so that the increments of many regions fit into 128 bits.
const TEXT_DIGITS_MAX: usize = 20;
/// The fixed-point scale of scores: 2^76. It represents all scores from 2^-24 on exactly.
const SCORE_ONE: f64 = 75_557_863_725_914_323_419_136.0;
/// Only scores below 2^49 are converted to fixed point.
const SCORE_END: f64 = 562_949_953_421_312.0;

/// The fractions added to a string, field or score. Boxed to save memory, because most values have none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fraction(Option<Box<Units>>);

#[derive(Clone, Debug, Default)]
struct Units {
    sum: i128,
    /// What was added since the last round.
    delta: Option<i128>,
}

impl Fraction {
    pub(crate) fn stored(sum: i128) -> Self {
        Self((sum != 0).then(|| Box::new(Units { sum, delta: None })))
    }

    pub(crate) fn sum(&self) -> i128 {
        self.0.as_ref().map_or(0, |units| units.sum)
    }

    pub(crate) fn add(&mut self, delta: i128) {
        let units = self.0.get_or_insert_default();
        units.sum = units.sum.wrapping_add(delta);
        units.delta = Some(units.delta.unwrap_or(0).wrapping_add(delta));
    }

    /// Moves the increment since the last call into `change`.
    pub(crate) fn take_change(&mut self, counter: &Element, change: &mut KeyChange) {
        if let Some(delta) = self.0.as_mut().and_then(|units| units.delta.take()) {
            let addition = Addition::Fraction(delta).encode();
            change.put.push((counter.clone(), addition));
        }
    }
}

/// Converts a text to fixed point. `None` if it is not a number, or too large.
pub(crate) fn text_units(text: &[u8]) -> Option<i128> {
    let rounded = || {
        let number = LongDouble::parse(text).filter(|number| !number.is_infinite())?;
        plain_units(&number.to_string())
    };
    plain_units(std::str::from_utf8(text).ok()?).or_else(rounded)
}

/// Converts a plain decimal number, without an exponent, to fixed point.
fn plain_units(text: &str) -> Option<i128> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, decimals) = digits.split_once('.').unwrap_or((digits, ""));
    let fits = (1..=TEXT_DIGITS_MAX).contains(&whole.len()) && decimals.len() <= DECIMALS;
    let mut all = whole.bytes().chain(decimals.bytes());
    if !fits || !all.all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let units: i128 = format!("{whole}{decimals:0<DECIMALS$}").parse().ok()?;
    Some(if digits == text { units } else { -units })
}

/// Formats a fixed-point number as Redis would.
pub(crate) fn text_of(units: i128) -> Bytes {
    let sign = if units < 0 { "-" } else { "" };
    let (whole, decimals) = ((units / TEXT_ONE).abs(), (units % TEXT_ONE).abs());
    if decimals == 0 {
        return format!("{sign}{whole}").into();
    }
    let decimals = format!("{decimals:0DECIMALS$}");
    format!("{sign}{whole}.{}", decimals.trim_end_matches('0')).into()
}

/// Converts a score to fixed point, by truncation. `None` if it is too large.
#[expect(clippy::cast_possible_truncation, reason = "it is in range")]
pub(crate) fn score_units(score: f64) -> Option<i128> {
    (score.abs() < SCORE_END).then_some((score * SCORE_ONE) as i128)
}

/// The score nearest to a fixed-point number.
#[expect(clippy::cast_precision_loss, reason = "it rounds")]
pub(crate) fn score_of(units: i128) -> f64 {
    units as f64 / SCORE_ONE
}
