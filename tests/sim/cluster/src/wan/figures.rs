//! What a run has measured, and the limits that it must keep.

use std::fmt;

use sterna_test_support::history::SimResult;

use crate::simulation::SECOND;

/// The result of a run.
#[derive(Default)]
pub(crate) struct Figures {
    lines: Vec<String>,
    misses_a_limit: bool,
    /// Why the run has ended early.
    error: Option<String>,
}

impl Figures {
    /// Keeps the figures of a run, also if it ends with an error.
    pub(super) fn collect(run: impl FnOnce(&mut Self) -> SimResult) -> Self {
        let mut figures = Self::default();
        figures.error = run(&mut figures).err();
        figures
    }

    pub(crate) fn hold(&self) -> bool {
        !self.misses_a_limit && self.error.is_none()
    }

    /// The error of the run, or else the first limit that it has missed.
    pub(crate) fn result(&self) -> SimResult {
        let missed = self.lines.iter().find(|line| line.ends_with(" FAILED"));
        self.error.as_ref().or(missed).cloned().map_or(Ok(()), Err)
    }

    pub(super) fn note(&mut self, line: String) {
        self.lines.push(line);
    }

    pub(super) fn at_most(&mut self, what: &str, value: f64, limit: f64) {
        self.judge(
            &format!("{what}: {value:.2} (at most {limit:.2})"),
            value <= limit,
        );
    }

    pub(super) fn at_least(&mut self, what: &str, value: f64, limit: f64) {
        self.judge(
            &format!("{what}: {value:.2} (at least {limit:.2})"),
            value >= limit,
        );
    }

    pub(super) fn between(&mut self, what: &str, value: f64, low: f64, high: f64) {
        self.judge(
            &format!("{what}: {value:.2} ({low:.2} to {high:.2})"),
            (low..=high).contains(&value),
        );
    }

    fn judge(&mut self, line: &str, holds: bool) {
        self.misses_a_limit |= !holds;
        self.note(format!("{line}{}", if holds { "" } else { " FAILED" }));
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "  {line}")?;
        }
        if let Some(error) = &self.error {
            writeln!(f, "  FAILED: {error}")?;
        }
        Ok(())
    }
}

pub(super) fn ratio(dividend: u64, divisor: u64) -> f64 {
    dividend as f64 / divisor as f64
}

pub(super) fn seconds(micros: u64) -> f64 {
    ratio(micros, SECOND)
}
