//! Reads all of a snapshot before anything is written, and finds what does not fit into a keyspace.

use std::collections::BTreeSet;
use std::io::Read;
use std::ops::ControlFlow;

use sterna_core::Limits;
use sterna_core::evaluation::EFFECTS_BYTES_MAX;
use sterna_wire::rdb::{self, Element, Event, Key, Omitted, ReadError, quoted};

use super::{DATABASES, Target};

/// The limit on a key's size in the leader's memory (`docs/redis.md`).
const KEY_MEMORY_MAX: usize = 512 << 20;
/// The limit on names plus values in a stream entry, which follows from the limit on a command's arguments.
const ENTRY_FIELDS_MAX: usize = 262_144 - 3;
/// The longest name of a group or consumer.
const GROUP_NAME_BYTES_MAX: usize = 4_000;
/// An upper bound on the size of a write beyond its key and element.
const WRITE_OVERHEAD_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct CheckResult {
    pub(super) keys: u64,
    /// The keys that do not fit, by their numbers in the snapshot.
    pub(super) rejected: BTreeSet<u64>,
    /// How many keys and other things cannot be imported as they are.
    pub(super) losses: u64,
    /// See [`Event::Selected`].
    pub(super) selected: u64,
}

/// Calls `report` with a line for each thing that would be left out.
pub(super) fn check(
    snapshot: &mut dyn Read,
    target: &Target,
    report: &mut dyn FnMut(String) -> ControlFlow<()>,
) -> Result<CheckResult, ReadError> {
    let mut result = CheckResult::default();
    let mut noted = BTreeSet::new();
    let mut current = KeyCheck::default();
    rdb::read_file(snapshot, &mut |event| {
        match event {
            Event::Key(key) => current = KeyCheck::new(key, target),
            // Applications work without these. Redis 8 writes data of its modules even if they were never used.
            Event::Element(Element::Omitted(what @ Omitted::Producers))
            | Event::Omitted(what @ Omitted::ModuleData(_)) => {
                if noted.insert(what.to_string()) {
                    report(format!("note: {what}"))?;
                }
            }
            Event::Element(element) => current.add(&element, target),
            Event::KeyEnd => {
                if current.refusal.is_some() {
                    result.rejected.insert(result.keys);
                }
                result.keys += 1;
                if let Some(line) = current.finding() {
                    result.losses += 1;
                    report(line)?;
                }
            }
            Event::Omitted(what) => {
                result.losses += 1;
                report(what.to_string())?;
            }
            Event::Selected(database) => result.selected = database,
        }
        ControlFlow::Continue(())
    })?;
    Ok(result)
}

#[derive(Default)]
struct KeyCheck {
    key: Key,
    memory: usize,
    /// Why the key cannot be imported.
    refusal: Option<String>,
}

impl KeyCheck {
    fn new(key: Key, target: &Target) -> Self {
        let (bytes, limit) = (key.name.len(), target.limits.key_bytes_max);
        let refusal = if key.database >= DATABASES {
            Some("Sterna has only the databases 0 to 15".to_owned())
        } else if bytes > limit {
            Some(format!(
                "its name has {bytes} bytes, and key_bytes_max is {limit}"
            ))
        } else if !key.name.starts_with(target.prefix.as_bytes()) {
            Some("the token is only for keys with another prefix".to_owned())
        } else {
            None
        };
        Self {
            key,
            refusal,
            ..Self::default()
        }
    }

    fn add(&mut self, element: &Element, target: &Target) {
        if self.refusal.is_none() {
            self.refusal = self.refusal_of(element, target);
        }
    }

    fn refusal_of(&mut self, element: &Element, target: &Target) -> Option<String> {
        let bytes = element.bytes();
        // The element's longest value, and its memory overhead.
        let (longest, overhead) = match element {
            Element::Text(_) | Element::Item(_) => (bytes, 112),
            Element::Member(_) => (bytes, 48),
            Element::Scored(..) => (bytes, 192),
            Element::Field(name, value) => (name.len().max(value.len()), 96),
            Element::ExpiringField(name, value, _) => {
                (name.len().max(value.len()), name.len() + 224)
            }
            Element::Entry(_, fields) if fields.len() > ENTRY_FIELDS_MAX => {
                return Some(format!("an entry has {} fields", fields.len() / 2));
            }
            Element::Entry(_, fields) => (bytes - fields.len(), 112),
            Element::Group(group) if group.longest_name() > GROUP_NAME_BYTES_MAX => {
                return Some(format!(
                    "the name of a group or consumer has more than {GROUP_NAME_BYTES_MAX} bytes"
                ));
            }
            Element::History(_) | Element::Group(_) => return None,
            Element::Omitted(what) => return Some(what.to_string()),
        };
        self.memory += bytes + overhead;
        let limit = target.limits.value_bytes_max;
        let write_max = if target.keyspace.strong {
            Limits::STRONG_WRITE_BYTES_MAX
        } else {
            EFFECTS_BYTES_MAX
        };
        if longest > limit {
            Some(format!(
                "it has a value of {longest} bytes, and value_bytes_max is {limit}"
            ))
        } else if bytes + self.key.name.len() + WRITE_OVERHEAD_BYTES > write_max {
            Some(format!(
                "it has an element of {bytes} bytes, and a write to this keyspace must stay below {} MiB",
                write_max >> 20
            ))
        } else {
            let reason = "it would take more than 512 MiB of memory: divide it among several keys";
            (self.memory > KEY_MEMORY_MAX).then(|| reason.to_owned())
        }
    }

    fn finding(&self) -> Option<String> {
        let reason = self.refusal.as_ref()?;
        let (name, database) = (quoted(&self.key.name), self.key.database);
        Some(format!(
            "key {name} in database {database} does not fit: {reason}"
        ))
    }
}
