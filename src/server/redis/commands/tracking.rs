//! `CLIENT TRACKING` and `CLIENT CACHING`: which keys a client caches, and where their invalidations go.

use std::time::Duration;

use bytes::Bytes;
use sterna_evaluator::{Reply, ScriptUse, find, keys, parse_integer};
use tokio::time::timeout;

use crate::api::{Api, NO_MEMORY, NodeHandle, Privilege, Reservation};
use crate::node::{StaleKeys, Tracker};
use crate::redis::RedisServer;
use crate::redis::connection::client_state::ClientState;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::reply::error;

/// How long `CLIENT TRACKING ON` waits for the leader to start reporting changes. Until then, each read is invalidated immediately.
const LEADER_WAIT_MAX: Duration = Duration::from_millis(1500);
/// The maximum number of `BCAST` prefixes of a connection.
const PREFIXES_MAX: usize = 1_000;
const PREFIX_BYTES_MAX: usize = 1 << 10;
/// The memory overhead of a prefix, in bytes.
const PREFIX_BYTES: usize = 256;

/// The state of a connection with tracking enabled.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(crate) tracker: Tracker,
    pub(crate) options: Options,
    /// `CLIENT CACHING` has made an exception for the next command or transaction.
    has_exception: bool,
    /// The target of `REDIRECT` has disconnected.
    pub(crate) is_redirect_broken: bool,
    _prefix_memory: Reservation,
}

/// The options of `CLIENT TRACKING`, without the prefixes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    mode: Mode,
    /// `NOLOOP`.
    pub(crate) is_noloop: bool,
    /// The connection that gets the invalidations.
    pub(crate) redirect: Option<u64>,
}

/// Which keys are tracked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Mode {
    /// The keys that the client reads.
    #[default]
    Reads,
    /// The keys read after `CLIENT CACHING YES`.
    OptIn,
    /// The keys read, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with the given prefixes.
    Broadcast,
}

impl ClientState {
    /// `CLIENT TRACKING`.
    pub(super) async fn set_tracking<N: NodeHandle>(
        &mut self,
        switch: &Bytes,
        options: &[Bytes],
        server: &RedisServer<N>,
        api: &Api<N>,
    ) -> Result<(), Reply> {
        let is_on = switch.eq_ignore_ascii_case(b"on");
        let (options, mut prefixes) = parse(options, is_on)?;
        if let Some(target) = options.redirect {
            self.check_redirect(target, server, api)?;
        }
        if switch.eq_ignore_ascii_case(b"off") {
            self.tracking = None;
            return Ok(());
        }
        if !is_on {
            return Err(error("ERR syntax error"));
        }
        let keyspace = api
            .keyspace_for(&self.caller, "client tracking", Privilege::Read)?
            .id;
        check_change(self.tracking.as_ref(), options.mode, &prefixes)?;
        if options.mode == Mode::Broadcast && prefixes.is_empty() {
            prefixes.push(&[]);
        }
        let existing = self.tracking.iter().flat_map(|it| it.tracker.prefixes());
        let mut bytes: usize = existing.map(|old| old.len() + PREFIX_BYTES).sum();
        bytes += prefixes
            .iter()
            .map(|new| new.len() + PREFIX_BYTES)
            .sum::<usize>();
        let mut memory = Reservation::default();
        if memory.try_resize(&api.budget, bytes).is_err() {
            return Err(error(NO_MEMORY));
        }
        let mut tracker = if let Some(earlier) = self.tracking.take() {
            earlier.tracker
        } else {
            let mut tracker = api.node.trackers().add(keyspace, self.record.id);
            _ = timeout(LEADER_WAIT_MAX, tracker.subscribed()).await;
            // The client has cached nothing yet.
            tracker.inbox().take();
            tracker
        };
        for prefix in prefixes {
            tracker.add_prefix(prefix);
        }
        self.tracking = Some(Tracking {
            tracker,
            options,
            has_exception: false,
            is_redirect_broken: false,
            _prefix_memory: memory,
        });
        Ok(())
    }

    /// `CLIENT CACHING`.
    pub(super) fn set_caching(&mut self, answer: &[u8]) -> Reply {
        let Some(tracking) = &mut self.tracking else {
            return error(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
            );
        };
        let (mode, word, name) = match answer.to_ascii_lowercase().as_slice() {
            b"yes" => (Mode::OptIn, "YES", "OPTIN"),
            b"no" => (Mode::OptOut, "NO", "OPTOUT"),
            _ => return error("ERR syntax error"),
        };
        if tracking.options.mode != mode {
            return error(format!(
                "ERR CLIENT CACHING {word} is only valid when tracking is enabled in {name} mode."
            ));
        }
        tracking.has_exception = true;
        Reply::OK
    }

    /// `CLIENT GETREDIR`: the target's id, -1 without tracking, or 0 without a redirection.
    pub(crate) fn redirect(&self) -> i64 {
        let tracking = self.tracking.as_ref();
        tracking.map_or(-1, |it| it.options.redirect.unwrap_or(0).cast_signed())
    }

    /// `CLIENT TRACKINGINFO`.
    pub(super) fn tracking_info(&self) -> Reply {
        let tracking = self.tracking.as_ref();
        let flags = tracking.map_or_else(|| vec!["off"], Tracking::flags);
        let flags = flags.into_iter().map(|flag| Reply::Bulk(flag.into()));
        let prefixes = tracking.into_iter().flat_map(|it| it.tracker.prefixes());
        let fields = [
            ("flags", Reply::Set(flags.collect())),
            ("redirect", Reply::Integer(self.redirect())),
            ("prefixes", Reply::bulks(prefixes.cloned())),
        ];
        let named = fields.map(|(name, value)| (Reply::Bulk(name.into()), value));
        Reply::Map(named.into())
    }

    /// Records the keys that the client caches because of the command `name`. Its statement, if any, has the index `first_statement`.
    pub(crate) fn track(&mut self, name: &[u8], first_statement: usize, pipeline: &mut Pipeline) {
        let is_in_transaction = self.is_in_transaction();
        let Some(tracking) = &mut self.tracking else {
            return;
        };
        let is_cached = match tracking.options.mode {
            Mode::Reads => true,
            Mode::OptIn => tracking.has_exception,
            Mode::OptOut => !tracking.has_exception,
            Mode::Broadcast => false,
        };
        tracking.has_exception &= is_in_transaction || name.eq_ignore_ascii_case(b"client");
        if is_cached && let Some(statement) = pipeline.statements.get(first_statement) {
            let reads = statement.commands.iter().filter(|command| is_read(command));
            let read = reads.flat_map(|command| keys(command));
            let allowed = read.filter(|key| self.caller.check_key(key).is_ok());
            pipeline.tracked_keys.extend(allowed.cloned());
        }
    }

    /// After a login with another token, which may see other keys, or after a growth: the client must drop its cache.
    pub(crate) fn restart_tracking<N: NodeHandle>(&mut self, api: &Api<N>) {
        let Some(tracking) = &mut self.tracking else {
            return;
        };
        if let Ok(keyspace) = api.redis_keyspace(&self.caller)
            && keyspace.id != tracking.tracker.keyspace()
        {
            let tracker = api.node.trackers().add(keyspace.id, self.record.id);
            for prefix in std::mem::replace(&mut tracking.tracker, tracker).prefixes() {
                tracking.tracker.add_prefix(prefix);
            }
        }
        tracking.tracker.inbox().push(StaleKeys::All);
    }
}

impl Tracking {
    fn flags(&self) -> Vec<&'static str> {
        let (mode, exception) = match self.options.mode {
            Mode::Reads => (None, None),
            Mode::OptIn => (Some("optin"), Some("caching-yes")),
            Mode::OptOut => (Some("optout"), Some("caching-no")),
            Mode::Broadcast => (Some("bcast"), None),
        };
        let flags = [
            Some("on"),
            mode,
            exception.filter(|_| self.has_exception),
            self.options.is_noloop.then_some("noloop"),
            self.is_redirect_broken.then_some("broken_redirect"),
        ];
        flags.into_iter().flatten().collect()
    }
}

/// Whether a client may cache the reply to a command.
fn is_read(command: &[Bytes]) -> bool {
    match ScriptUse::of(command) {
        Some(ScriptUse::Eval(text)) => may_read(text),
        Some(ScriptUse::Run(_)) => true,
        Some(ScriptUse::Load(_) | ScriptUse::Exists(_) | ScriptUse::Flush) | None => {
            let found = command.first().and_then(|name| find(name));
            found.is_some_and(|it| !it.is_write && it.name != "watch")
        }
    }
}

/// Guesses from its source whether a script reads keys. False only if each `redis.call` literally names a command that is not a read.
fn may_read(script: &[u8]) -> bool {
    let script = String::from_utf8_lossy(script);
    script.split("call").skip(1).any(|call| {
        let quoted = call.strip_prefix("('").or_else(|| call.strip_prefix("(\""));
        let name = quoted.and_then(|rest| rest.split(['\'', '"']).next());
        let found = name.and_then(|name| find(name.as_bytes()));
        found.is_none_or(|found| !found.is_write && !found.is_plain)
    })
}

/// Parses the options and the prefixes. Their combination is checked only if tracking is turned on.
fn parse(mut words: &[Bytes], is_on: bool) -> Result<(Options, Vec<&[u8]>), Reply> {
    let (mut options, mut prefixes, mut modes) = (Options::default(), Vec::new(), Vec::new());
    while let Some((word, rest)) = words.split_first() {
        words = rest;
        match (word.to_ascii_lowercase().as_slice(), rest) {
            (b"bcast", _) => modes.push(Mode::Broadcast),
            (b"optin", _) => modes.push(Mode::OptIn),
            (b"optout", _) => modes.push(Mode::OptOut),
            (b"noloop", _) => options.is_noloop = true,
            (b"prefix", [prefix, after @ ..]) => {
                prefixes.push(&prefix[..]);
                words = after;
            }
            (b"redirect", [_, ..]) if options.redirect.is_some() => {
                return Err(error(
                    "ERR A client can only redirect to a single other client",
                ));
            }
            (b"redirect", [id, after @ ..]) => {
                let id = parse_integer(id);
                let id = id.ok_or_else(|| error("ERR value is not an integer or out of range"))?;
                options.redirect = Some(id.cast_unsigned());
                words = after;
            }
            _ => return Err(error("ERR syntax error")),
        }
    }
    options.mode = modes.first().copied().unwrap_or_default();
    let is_broadcast = modes.contains(&Mode::Broadcast);
    if is_on && !is_broadcast && !prefixes.is_empty() {
        return Err(error("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    if is_on && modes.iter().any(|mode| *mode != options.mode) {
        return Err(error(if is_broadcast {
            "ERR OPTIN and OPTOUT are not compatible with BCAST"
        } else {
            "ERR You can't specify both OPTIN mode and OPTOUT mode"
        }));
    }
    Ok((options, prefixes))
}

/// Checks a new mode and new prefixes for conflicts with each other and with the current settings.
fn check_change(earlier: Option<&Tracking>, mode: Mode, prefixes: &[&[u8]]) -> Result<(), Reply> {
    let switched = earlier.and_then(|earlier| match (earlier.options.mode, mode) {
        (old, new) if old == new => None,
        (Mode::Broadcast, _) | (_, Mode::Broadcast) => Some("BCAST mode on/off"),
        (Mode::Reads, _) | (_, Mode::Reads) => None,
        (Mode::OptIn | Mode::OptOut, _) => Some("OPTIN/OPTOUT mode"),
    });
    if let Some(what) = switched {
        return Err(error(format!(
            "ERR You can't switch {what} before disabling tracking for this client, and then re-enabling it with a different mode."
        )));
    }
    let existing = earlier.into_iter().flat_map(|it| it.tracker.prefixes());
    if existing.clone().count() + prefixes.len() > PREFIXES_MAX
        || prefixes.iter().any(|new| new.len() > PREFIX_BYTES_MAX)
    {
        return Err(error(format!(
            "ERR a connection may track {PREFIXES_MAX} prefixes of {PREFIX_BYTES_MAX} bytes: use fewer and shorter ones"
        )));
    }
    for (index, prefix) in prefixes.iter().enumerate() {
        let old = existing.clone().map(|old| ("an existing", &old[..]));
        let later = prefixes.iter().skip(index + 1);
        let mut others = old.chain(later.map(|new| ("another provided", *new)));
        let overlapping =
            others.find(|(_, other)| other.starts_with(prefix) || prefix.starts_with(other));
        if let Some((which, other)) = overlapping {
            let [prefix, other] = [*prefix, other].map(String::from_utf8_lossy);
            return Err(error(format!(
                "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::may_read;

    #[test]
    fn a_script_may_read_unless_its_text_shows_otherwise() {
        for (script, expected) in [
            ("return 1", false),
            ("redis.call('SET', KEYS[1], 1) redis.pcall(\"ping\")", false),
            (
                "redis.call('set', KEYS[1], redis.call('get', KEYS[2]))",
                true,
            ),
            ("return redis.call(ARGV[1], KEYS[1])", true),
            ("local run = redis.call return run('get', KEYS[1])", true),
        ] {
            assert_eq!(may_read(script.as_bytes()), expected, "{script}");
        }
    }
}
