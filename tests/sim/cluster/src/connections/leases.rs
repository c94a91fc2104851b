//! Keys with a short time to live, each used by one connection. An expired one never comes back, and a renewed one never expires.

use std::collections::BTreeSet;

use fastrand::Rng;
use sterna_test_support::history::SimResult;

use super::commands::{Command, Semantics};

#[derive(Clone, Copy, Debug)]
pub(super) enum LeaseOp {
    /// Sets a value that expires soon.
    Grant(i64),
    /// Reads the value, and keeps it for longer than any run.
    Renew,
    Read,
}

/// The states of a lease that are consistent with all replies so far.
#[derive(Debug)]
pub(super) struct Lease {
    may_be_absent: bool,
    expiring: BTreeSet<i64>,
    renewed: BTreeSet<i64>,
}

pub(super) fn draw(rng: &mut Rng, key: String, value: i64) -> Command {
    let (text, op) = match rng.u8(..7) {
        0..2 => (
            format!("SET {key} {value} PX {}", rng.u16(1..600)),
            LeaseOp::Grant(value),
        ),
        2 => (format!("GETEX {key} PERSIST"), LeaseOp::Renew),
        3 => (format!("GETEX {key} EX 1000000"), LeaseOp::Renew),
        _ => (format!("GET {key}"), LeaseOp::Read),
    };
    Command::new(&text, Semantics::Lease(key, op))
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            may_be_absent: true,
            expiring: BTreeSet::new(),
            renewed: BTreeSet::new(),
        }
    }
}

impl Lease {
    pub(super) fn on_unknown(&mut self, op: LeaseOp) {
        match op {
            LeaseOp::Grant(value) => {
                self.expiring.insert(value);
                self.may_be_absent = true;
            }
            LeaseOp::Renew => self.renewed.extend(&self.expiring),
            LeaseOp::Read => {}
        }
    }

    pub(super) fn on_done(&mut self, op: LeaseOp, found: Option<i64>) -> SimResult {
        if let LeaseOp::Grant(value) = op {
            *self = Self {
                expiring: [value].into(),
                ..Self::default()
            };
            return Ok(());
        }

        self.check(found)?;
        self.expiring.retain(|value| Some(*value) == found);
        self.renewed.retain(|value| Some(*value) == found);
        if matches!(op, LeaseOp::Renew) {
            self.renewed.append(&mut self.expiring);
        }
        self.may_be_absent = found.is_none() || !self.expiring.is_empty();
        Ok(())
    }

    /// Judges what is stored when all short times to live have passed.
    pub(super) fn check_end(mut self, found: Option<i64>) -> SimResult {
        if let Some(value) = found
            && self.expiring.remove(&value)
            && !self.renewed.contains(&value)
        {
            return Err(format!("the lease {value} does not expire"));
        }
        self.check(found)
    }

    fn check(&self, found: Option<i64>) -> SimResult {
        match found {
            None if !self.may_be_absent => Err(format!("a renewed lease is lost: {self:?}")),
            Some(value) if !self.expiring.contains(&value) && !self.renewed.contains(&value) => {
                Err(format!("the lease {value} has come back: {self:?}"))
            }
            _ => Ok(()),
        }
    }
}
