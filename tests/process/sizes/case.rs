//! A kind of write at one size, and the data that fills its templates.

use std::fmt;
use std::ops::Range;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use fastrand::Rng;

use super::kinds::Kind;

/// About what Sterna stores with each element, in bytes.
const ELEMENT_OVERHEAD: usize = 64;
/// A small step stays far below all limits, unless a single element exceeds them.
const STEP_ELEMENTS: usize = 1_000;
const STEP_BYTES: usize = 1 << 20;

#[derive(Clone, Copy)]
pub(super) struct Case {
    pub(super) kind: &'static Kind,
    pub(super) elements: usize,
    /// The length of each value. It is up to four bytes if so many values could not differ otherwise.
    bytes: usize,
}

/// The data for one attempt at a case.
pub(super) struct Input {
    pub(super) case: Case,
    /// All keys of the attempt begin with this text, and no others do.
    pub(super) key: String,
    pub(super) values: Vec<String>,
}

impl Case {
    pub(super) fn new(kind: &str, elements: usize, bytes: usize) -> Self {
        Self {
            kind: Kind::named(kind),
            elements,
            bytes,
        }
    }

    /// An estimate of the stored bytes.
    pub(super) fn weight(&self) -> usize {
        self.elements * (self.bytes + ELEMENT_OVERHEAD)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} of {} x {} bytes",
            self.kind.name, self.elements, self.bytes
        )
    }
}

impl Input {
    pub(super) fn new(case: Case, number: usize, rng: &mut Rng) -> Self {
        let values = (0..case.elements).map(|index| value(index, case.bytes, rng));
        Self {
            case,
            key: format!("{}.", name(number)),
            values: values.collect(),
        }
    }

    /// One request with all elements.
    pub(super) fn request(&self, template: &str) -> String {
        self.expand(template, 0..self.case.elements)
    }

    /// Small requests that have all elements together.
    pub(super) fn steps(&self, template: &str) -> Vec<String> {
        let Case {
            elements, bytes, ..
        } = self.case;
        let step = (STEP_BYTES / bytes).clamp(1, STEP_ELEMENTS);
        let starts = (0..elements).step_by(step);
        Vec::from_iter(starts.map(|start| self.expand(template, start..elements.min(start + step))))
    }

    fn expand(&self, template: &str, elements: Range<usize>) -> String {
        let template = template
            .replace("$key", &self.key)
            .replace("$count", &elements.len().to_string())
            .replace("$bytes", &self.case.bytes.to_string());
        let Some((start, rest)) = template.split_once('<') else {
            return template.replace("$value", &self.values[0]);
        };

        let (part, end) = rest.split_once('>').unwrap();
        let parts = elements.map(|index| {
            part.replace("$name", &name(index))
                .replace("$value", &self.values[index])
        });
        let separator = if start.contains('{') { "," } else { " " };
        [start, &Vec::from_iter(parts).join(separator), end].concat()
    }
}

/// A name with random padding, so that compression does not keep a message below a limit.
fn value(index: usize, bytes: usize, rng: &mut Rng) -> String {
    let mut value = name(index);
    if value.len() < bytes {
        let mut padding = vec![0; bytes * 3 / 4];
        rng.fill(&mut padding);
        value.push('-');
        value += &BASE64_STANDARD.encode(padding);
        value.truncate(bytes);
    }
    value
}

/// A short text that differs for each number.
fn name(mut number: usize) -> String {
    const DIGITS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

    let mut name = String::new();
    while name.is_empty() || number > 0 {
        name.push(DIGITS[number % DIGITS.len()].into());
        number /= DIGITS.len();
    }
    name
}
