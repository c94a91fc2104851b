//! `CONFIG`: parameters that programs read and set. They have no effect here, so each node only remembers them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use sterna_core::glob;
use sterna_evaluator::Reply;

use super::own::{unknown_subcommand, wrong_count};
use super::reply::error;

/// The parameters with their first values.
const PARAMETERS: [(&str, &str); 39] = [
    ("activerehashing", "yes"),
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("bind", ""),
    ("busy-reply-threshold", "5000"),
    (
        "client-output-buffer-limit",
        "normal 0 0 0 slave 0 0 0 pubsub 0 0 0",
    ),
    ("cluster-enabled", "no"),
    ("databases", "16"),
    ("dbfilename", ""),
    ("dir", ""),
    ("hash-max-listpack-entries", "512"),
    ("hash-max-listpack-value", "64"),
    ("hz", "10"),
    ("latency-monitor-threshold", "0"),
    ("lazyfree-lazy-expire", "no"),
    ("lazyfree-lazy-server-del", "no"),
    ("lazyfree-lazy-user-del", "no"),
    ("lazyfree-lazy-user-flush", "no"),
    ("list-compress-depth", "0"),
    ("list-max-listpack-size", "-2"),
    ("loglevel", "notice"),
    ("maxclients", "10000"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("maxmemory-samples", "5"),
    ("min-replicas-max-lag", "10"),
    ("min-replicas-to-write", "0"),
    ("notify-keyspace-events", ""),
    ("proto-max-bulk-len", "16777216"),
    ("save", ""),
    ("set-max-intset-entries", "512"),
    ("slowlog-log-slower-than", "10000"),
    ("slowlog-max-len", "128"),
    ("stream-node-max-bytes", "4096"),
    ("stream-node-max-entries", "100"),
    ("tcp-keepalive", "60"),
    ("timeout", "0"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-listpack-value", "64"),
];
/// Earlier names of parameters, with the present ones.
const OLD_NAMES: [(&str, &str); 6] = [
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];
/// The longest value that is remembered.
const VALUE_BYTES_MAX: usize = 1024;

/// The parameters that were set.
#[derive(Debug, Default)]
pub(super) struct Settings(Mutex<BTreeMap<&'static str, Bytes>>);

impl Settings {
    pub(super) fn config(&self, arguments: &[Bytes]) -> Reply {
        let Some((subcommand, rest)) = arguments.split_first() else {
            return error(wrong_count("config"));
        };
        match (subcommand.to_ascii_lowercase().as_slice(), rest) {
            (b"get", patterns) if !patterns.is_empty() => self.get(patterns),
            (b"set", pairs) if !pairs.is_empty() && pairs.len() % 2 == 0 => self.set(pairs),
            (b"resetstat", []) => Reply::OK,
            (b"rewrite", []) => error("ERR The server is running without a config file"),
            (b"get", _) => error(wrong_count("config|get")),
            (b"set", _) => error(wrong_count("config|set")),
            _ => unknown_subcommand("CONFIG", subcommand),
        }
    }

    fn get(&self, patterns: &[Bytes]) -> Reply {
        let set = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_wanted = |name: &str| {
            let mut patterns = patterns.iter();
            patterns.any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
        };
        let found = parameters().filter(|(name, _)| is_wanted(name));
        let pairs = found.map(|(name, (parameter, first))| {
            let value = set.get(parameter).cloned();
            let value = value.unwrap_or(Bytes::from_static(first.as_bytes()));
            let name = Bytes::from_static(name.as_bytes());
            (Reply::Bulk(name), Reply::Bulk(value))
        });
        Reply::Map(pairs.collect())
    }

    fn set(&self, pairs: &[Bytes]) -> Reply {
        let mut changes = Vec::new();
        for pair in pairs.chunks_exact(2) {
            let [name, value] = pair else { continue };
            let lower = name.to_ascii_lowercase();
            let known = parameters().find(|(known, _)| known.as_bytes() == lower);
            let Some((_, (known, _))) = known else {
                let name = String::from_utf8_lossy(name);
                return error(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
                ));
            };
            if let Some(why) = refusal(known, value) {
                return error(format!(
                    "ERR CONFIG SET failed (possibly related to argument '{known}') - {why}"
                ));
            }
            changes.push((known, Bytes::copy_from_slice(value)));
        }
        let mut set = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        set.extend(changes);
        Reply::OK
    }
}

/// All names, each with its entry of [`PARAMETERS`].
fn parameters() -> impl Iterator<Item = (&'static str, (&'static str, &'static str))> {
    PARAMETERS.into_iter().flat_map(|parameter| {
        let old = OLD_NAMES.into_iter();
        let old = old.filter_map(move |(old, name)| (name == parameter.0).then_some(old));
        let names = [parameter.0].into_iter().chain(old);
        names.map(move |name| (name, parameter))
    })
}

/// Why a parameter cannot have this value.
fn refusal(name: &str, value: &[u8]) -> Option<&'static str> {
    match name {
        "maxmemory" if value.iter().any(|digit| (b'1'..=b'9').contains(digit)) => {
            Some("data is on disk, and nothing is evicted: use EXPIRE")
        }
        "maxmemory-policy" if !value.eq_ignore_ascii_case(b"noeviction") => {
            Some("nothing is evicted: use EXPIRE")
        }
        "appendonly" if !value.eq_ignore_ascii_case(b"yes") => {
            Some("each write is on disk when it is acknowledged")
        }
        "databases" | "cluster-enabled" | "bind" | "dir" | "dbfilename" => {
            Some("can't set immutable config")
        }
        _ if value.len() > VALUE_BYTES_MAX => Some("the value is too long"),
        _ => None,
    }
}
