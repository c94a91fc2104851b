//! Lua scripts: those that are known by their SHA-1, and what is needed to run them.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "each function knows a few types of Lua values, and treats the others alike"
)]

mod bits;
mod call;
mod conversion;
mod error;
mod info;
mod inputs;
mod json;
mod memory;
mod meter;
mod msgpack;
mod number;
mod packing;
mod random;
mod run;
mod sandbox;
mod search;
mod sort;
#[cfg(test)]
mod tests;
mod texts;

use std::collections::HashMap;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::Bytes;
use mlua::RegistryKey;
use sterna_core::evaluation::SCRIPTS_TIME_MAX;
use sterna_core::{Duration, Time};
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

use crate::Clock;
use crate::error::{Error, Result};
use sandbox::Sandbox;

pub(crate) use run::{Call, run};
pub use texts::{NO_SCRIPT, ScriptTexts, ScriptUse};

/// The size limit of the script cache, measured in source text. The older half is evicted as a whole.
const SCRIPTS_BYTES_MAX: usize = 8 << 20;
/// The time limit of a script, needed because one instruction can copy megabytes. Redis answers `BUSY` after the same time.
pub(crate) const SCRIPT_TIME_MAX: Duration = Duration::from_secs(5);

/// The scripts of a keyspace. They are forgotten after a restart, and when there are too many: nodes or clients then send them again.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    clock: Option<Clock>,
    /// When the scripts of the current command batch must end.
    deadline: Time,
    sandbox: Option<Arc<Sandbox>>,
    recent: HashMap<Bytes, Script, Xxh3DefaultBuilder>,
    recent_bytes: usize,
    /// The previous generation, which is dropped when `recent` is full.
    older: HashMap<Bytes, Script, Xxh3DefaultBuilder>,
    pub(crate) texts: ScriptTexts,
}

/// A compiled script.
#[derive(Clone, Debug)]
pub(crate) struct Script {
    /// The SHA-1 of its text, in lowercase hexadecimal digits.
    pub(crate) sha: Bytes,
    /// Not a `Function`: Lua has room for only 8,000 such handles, and the arguments of `redis.call` need them.
    function: Arc<RegistryKey>,
    text_bytes: usize,
    /// `None` unless the script begins with `#!lua`.
    flags: Option<Flags>,
}

/// The flags in the shebang line of a script.
#[derive(Clone, Copy, Debug, Default)]
struct Flags {
    no_writes: bool,
}

impl Scripts {
    pub(crate) fn new(clock: Option<Clock>) -> Self {
        Self {
            clock,
            ..Self::default()
        }
    }

    /// The time, which stands still without a clock.
    pub(crate) fn now(&self) -> Time {
        self.clock.map_or(Time(0), |clock| clock())
    }

    /// Starts the time limit that the scripts of a command batch share.
    pub(crate) fn begin_batch(&mut self) {
        self.deadline = self.now().after(SCRIPTS_TIME_MAX);
    }

    /// The deadline of a script that begins now.
    fn script_deadline(&self) -> Time {
        self.deadline.min(self.now().after(SCRIPT_TIME_MAX))
    }

    /// About the size of the scripts' texts.
    pub(crate) fn bytes(&self) -> usize {
        self.recent_bytes + usize::from(!self.older.is_empty()) * SCRIPTS_BYTES_MAX / 2
    }

    /// Forgets all scripts.
    pub(crate) fn clear(&mut self) {
        *self = Self {
            deadline: self.deadline,
            ..Self::new(self.clock)
        };
    }

    /// The script with this SHA-1.
    pub(crate) fn find(&mut self, sha: &[u8]) -> Option<Script> {
        let sha = sha.to_ascii_lowercase();
        if let Some(script) = self.recent.get(sha.as_slice()) {
            return Some(script.clone());
        }
        let script = self.older.remove(sha.as_slice())?;
        self.keep(script.clone());
        Some(script)
    }

    /// Compiles a script, if it is not known.
    pub(crate) fn load(&mut self, text: &[u8]) -> Result<Script> {
        let sha = self.texts.add(text);
        if let Some(script) = self.find(&sha) {
            return Ok(script);
        }
        let (flags, code) = read_header(text)?;
        let sandbox = self.sandbox()?;
        sandbox.guard.begin(self.script_deadline());
        let compiled = sandbox.compile(code);
        let function = compiled
            .unwrap_or_else(|error| Err(error.to_string()))
            .and_then(|function| {
                let kept = sandbox.lua.create_registry_value(function);
                kept.map_err(|error| error.to_string())
            });
        sandbox.clean();
        if let Some(reason) = sandbox.guard.take_reason() {
            return Err(reason);
        }
        let function = function
            .map_err(|reason| format!("ERR Error compiling script (new function): {reason}"))?;
        let script = Script {
            sha,
            function: Arc::new(function),
            text_bytes: text.len(),
            flags,
        };
        self.keep(script.clone());
        Ok(script)
    }

    fn keep(&mut self, script: Script) {
        if self.recent_bytes > SCRIPTS_BYTES_MAX / 2 {
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        self.recent_bytes += script.text_bytes + 1000;
        self.recent.insert(script.sha.clone(), script);
    }

    fn sandbox(&mut self) -> Result<Arc<Sandbox>> {
        if let Some(sandbox) = &self.sandbox {
            return Ok(Arc::clone(sandbox));
        }
        let sandbox =
            Sandbox::new(self.clock).map_err(|error| Error::from(format!("ERR {error}")))?;
        Ok(Arc::clone(self.sandbox.insert(Arc::new(sandbox))))
    }
}

impl Script {
    fn name(&self) -> String {
        format!("f_{}", String::from_utf8_lossy(&self.sha))
    }
}

/// The SHA-1 of a text, in lowercase hexadecimal digits.
fn sha1(text: &[u8]) -> Vec<u8> {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    let digit = |value: u8| value + if value < 10 { b'0' } else { b'a' - 10 };
    let bytes = digest.as_ref().iter();
    bytes
        .flat_map(|byte| [digit(byte >> 4), digit(byte & 15)])
        .collect()
}

/// Reads the line `#!lua flags=…`, if there is one. Returns its flags, and the code after that line.
fn read_header(text: &[u8]) -> Result<(Option<Flags>, &[u8])> {
    if !text.starts_with(b"#!") {
        return Ok((None, text));
    }
    let Some(end) = text.iter().position(|byte| *byte == b'\n') else {
        return Err(Error::new("ERR Invalid script shebang"));
    };
    // The line break stays, so that errors name the right line.
    let (header, code) = text.split_at(end);
    let header = String::from_utf8_lossy(header);
    let mut parts = header.split(' ');
    let engine = parts.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}").into());
    }
    let mut found = Flags::default();
    for part in parts {
        let Some(flags) = part.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {part}").into());
        };
        for flag in flags.split(',').filter(|_| !flags.is_empty()) {
            match flag {
                "no-writes" => found.no_writes = true,
                // `no-cluster` has nothing to guard: with several partitions, each script is kept to the slot of its keys.
                "no-cluster" | "allow-oom" | "allow-stale" | "allow-cross-slot-keys" => {}
                // With this flag, Upstash locks only the script's keys. Here scripts run one after the other, and need no locks.
                "allow-key-locking" => {}
                _ => {
                    return Err(format!("ERR Unexpected flag in script shebang: {flag}").into());
                }
            }
        }
    }
    Ok((Some(found), code))
}
