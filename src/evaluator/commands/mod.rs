//! The commands. Each file lists one group of them in its `COMMANDS`. Together these form the command table, which drives permissions,
//! scripts, routing and `COMMAND`.

mod arguments;
mod bitfield;
mod bits;
mod blocking;
pub(crate) mod by_name;
pub(crate) mod catalog;
mod combine;
mod connection;
mod dump;
mod events;
mod expiry;
mod field_expiry;
mod geo;
mod groups;
mod hashes;
mod help;
mod hyperloglog;
mod inspect;
mod key_positions;
mod keys;
mod lcs;
mod lists;
pub(crate) mod permissions;
mod place;
mod publish;
mod random;
mod ranges;
mod scan;
mod scripts;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod subcommands;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use crate::ByName;
use crate::db::{Db, Waiting};
use crate::error::{Error, Result};
use arguments::Arguments;

pub(crate) use key_positions::Keys;
pub(crate) use scan::scan_count;
pub(crate) use subcommands::{accepts, form};
pub(crate) use transactions::transaction;

/// Evaluates a command. The arguments exclude its name.
type Handler = fn(&mut Db<'_>, Arguments<'_>) -> Result<Reply>;

/// An entry of the command table.
pub(crate) struct Command {
    /// In lowercase.
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. `-n` means at least `n`.
    pub(crate) arity: i32,
    pub(crate) effect: Effect,
    pub(crate) reads: Reads,
    pub(crate) keys: Keys,
    pub(crate) blocks: Blocks,
    pub(crate) routing: Routing,
    /// Whether the command counts as a use of its keys for eviction.
    updates_lru: bool,
    /// Whether scripts may call the command.
    pub(crate) in_scripts: bool,
    run: Handler,
}

impl Command {
    /// By default, a command does not block, is allowed in scripts, and needs the read permission only with [`Effect::Read`].
    const fn new(name: &'static str, arity: i32, effect: Effect, keys: Keys, run: Handler) -> Self {
        Self {
            name,
            arity,
            effect,
            reads: if matches!(effect, Effect::Read) {
                Reads::Always
            } else {
                Reads::Never
            },
            keys,
            blocks: Blocks::Never,
            routing: if matches!(keys, Keys::Keyspace) {
                Routing::Joint
            } else {
                Routing::Slot
            },
            updates_lru: true,
            in_scripts: true,
            run,
        }
    }

    const fn read(name: &'static str, arity: i32, keys: Keys, run: Handler) -> Self {
        Self::new(name, arity, Effect::Read, keys, run)
    }

    const fn write(name: &'static str, arity: i32, keys: Keys, run: Handler) -> Self {
        Self::new(name, arity, Effect::Write, keys, run)
    }

    const fn remove(name: &'static str, arity: i32, keys: Keys, run: Handler) -> Self {
        Self::new(name, arity, Effect::Remove, keys, run)
    }

    /// Marks a write that needs the read permission, because it returns stored values, or copies them to where they could be probed.
    const fn reading(self) -> Self {
        Self {
            reads: Reads::Always,
            ..self
        }
    }

    /// Marks a write that needs the read permission only with some option.
    const fn reading_if(self, has_option: fn(&[Bytes]) -> bool) -> Self {
        Self {
            reads: Reads::If(has_option),
            ..self
        }
    }

    const fn blocking(self, blocks: Blocks) -> Self {
        Self { blocks, ..self }
    }

    const fn routed(self, routing: Routing) -> Self {
        Self { routing, ..self }
    }

    /// Marks a command that does not count as a use for eviction, because monitoring tools call it.
    const fn no_touch(self) -> Self {
        Self {
            updates_lru: false,
            ..self
        }
    }

    const fn not_in_scripts(self) -> Self {
        Self {
            in_scripts: false,
            ..self
        }
    }

    /// Whether the command may use keys that it does not name: a script, or `SORT`.
    fn has_unnamed_keys(&self) -> bool {
        self.keys == Keys::Sort || self.effect == Effect::None && self.keys != Keys::None
    }

    /// Whether the command may change data or publish, and so needs the write permission.
    pub(crate) fn has_effect(&self) -> bool {
        self.is_write() || self.effect == Effect::Publish
    }

    /// Whether the command itself may change data. A script does so only through other commands.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.effect, Effect::Write | Effect::Remove)
    }
}

/// What a command may do to the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Needs no data.
    None,
    Read,
    /// Writes, and may need more space.
    Write,
    /// Writes, but needs no more space.
    Remove,
    /// Sends a message to the channel in the first argument.
    Publish,
}

/// Whether a command needs the permission to read.
///
/// A write needs it wherever Redis refuses a user with only `%W` for the key, and also if it replies with a stored value. Without it, a
/// client learns only whether a key or element was there, and how many there are.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reads {
    Never,
    Always,
    /// Only if the predicate holds for the command, including its name.
    If(fn(&[Bytes]) -> bool),
}

/// Whether the endpoint may have to send a command several times, and for how long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Blocks {
    /// Completes at once.
    Never,
    /// The first argument is a timeout in seconds.
    ForFirstArgument,
    /// The last argument is a timeout in seconds.
    ForLastArgument,
    /// The option `BLOCK` gives a timeout in milliseconds.
    ForOption,
    /// Never blocks, but works page by page.
    UntilFinished,
}

/// Where a command goes in a keyspace with several partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Routing {
    /// To the partition of its keys, which must have one slot. Without keys, to any.
    Slot,
    /// Like `Slot`, and its transaction is never divided: the command affects those after it, or a leader may refuse all of them.
    Joint,
    /// The command treats each key independently, so each partition gets its own keys.
    Divided(ReplyMerge),
    /// To every partition, because each has its own state. In a transaction, like [`Routing::Joint`].
    Everywhere,
}

/// How the replies of several partitions become one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyMerge {
    /// The replies are equal: take the first.
    First,
    /// The replies are integers: add them.
    Sum,
    /// The replies are arrays with a value for each key.
    Values,
}

/// The error for an unknown command repeats this many bytes of its name, and about as many of its arguments.
const UNKNOWN_BYTES_MAX: usize = 128;

/// All commands by name.
static COMMANDS: LazyLock<ByName<&'static Command>> = LazyLock::new(|| {
    let groups = [
        bitfield::COMMANDS,
        bits::COMMANDS,
        blocking::COMMANDS,
        combine::COMMANDS,
        connection::COMMANDS,
        dump::COMMANDS,
        events::COMMANDS,
        expiry::COMMANDS,
        field_expiry::COMMANDS,
        geo::COMMANDS,
        groups::COMMANDS,
        hashes::COMMANDS,
        hyperloglog::COMMANDS,
        inspect::COMMANDS,
        keys::COMMANDS,
        lcs::COMMANDS,
        lists::COMMANDS,
        place::COMMANDS,
        publish::COMMANDS,
        ranges::COMMANDS,
        scan::COMMANDS,
        scripts::COMMANDS,
        sets::COMMANDS,
        sort::COMMANDS,
        sorted_sets::COMMANDS,
        streams::COMMANDS,
        strings::COMMANDS,
        transactions::COMMANDS,
    ];
    let all = groups.into_iter().flatten();
    all.map(|command| (command.name, command)).collect()
});

/// All commands, by name.
pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    let sorted: BTreeMap<_, _> = COMMANDS.iter().copied().collect();
    sorted.into_values()
}

/// The command with this name, ignoring case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.get(name).copied()
}

/// Finds a command, and checks its arity. `command` begins with its name.
pub(crate) fn known(command: &[Bytes]) -> Result<&'static Command> {
    let (name, arguments) = command.split_first().ok_or(Error::SYNTAX)?;
    let Some(found) = find(name) else {
        // As in Redis, both the name and the arguments are truncated.
        let shortened = |text: &Bytes, limit: usize| {
            String::from_utf8_lossy(&text.slice(..text.len().min(limit))).into_owned()
        };
        let mut quoted = String::new();
        for argument in arguments {
            let left = UNKNOWN_BYTES_MAX.saturating_sub(quoted.len());
            if left == 0 {
                break;
            }
            quoted += &format!("'{}' ", shortened(argument, left));
        }
        let (name, arguments) = (shortened(name, UNKNOWN_BYTES_MAX), quoted);
        return Err(
            format!("ERR unknown command '{name}', with args beginning with: {arguments}").into(),
        );
    };
    match form(found, command) {
        Some((_, arity)) if accepts(arity, command) => Ok(found),
        Some((name, _)) => Err(Error::wrong_count(&name)),
        None => {
            let subcommand = arguments.first().map_or(&[][..], |name| name);
            let subcommand = String::from_utf8_lossy(subcommand);
            let name = found.name.to_ascii_uppercase();
            Err(format!("ERR unknown subcommand '{subcommand}'. Try {name} HELP.").into())
        }
    }
}

/// Checks whether the client may call a command now, and with these keys, as far as that does not depend on the data.
fn admit(db: &mut Db<'_>, found: &Command, command: &[Bytes]) -> Result<()> {
    permissions::check(&db.access, found, command)?;
    if found.effect == Effect::Write && db.is_space_low {
        return Err(Error::refused(
            "OOM the disk of the leader is nearly full: delete something, or add disk space",
        ));
    }
    if found.effect == Effect::Write
        && let Some(eviction) = db.await_write_budget()?
    {
        // Client libraries recognize the start of this message.
        return Err(Error::refused(format!(
            "OOM command not allowed when used memory > 'maxmemory': {}",
            eviction.refusal()
        )));
    }
    if found.keys == Keys::Keyspace && db.slots.is_some() && db.waiting == Waiting::Never {
        return Err(Error::refused(
            "CROSSSLOT the keyspace has several partitions: send commands on all keys outside of transactions and scripts",
        ));
    }
    // A script need not use the keys that it declares. Each command that it calls is checked.
    if found.effect == Effect::None {
        return Ok(());
    }
    let mut keys = found.keys.of(command);
    if found.effect == Effect::Write {
        keys.try_for_each(|key| db.check_written_key(key))
    } else {
        keys.try_for_each(|key| db.check_key(key))
    }
}

/// Evaluates a command, which begins with its name.
pub(crate) fn call(db: &mut Db<'_>, command: &[Bytes]) -> Result<Reply> {
    let found = known(command)?;
    if let Some(help) = help::reply(found, command) {
        return Ok(help);
    }
    admit(db, found, command)?;
    // The commands of a script have their own events.
    if db.notifies() && found.effect != Effect::None {
        return events::observe(db, found, command, |db| run(db, found, command));
    }
    run(db, found, command)
}

fn run(db: &mut Db<'_>, found: &Command, command: &[Bytes]) -> Result<Reply> {
    db.called_as = command.first().cloned().unwrap_or_default();
    let mut arguments = command.get(1..).unwrap_or_default();
    let mut copies: Vec<Bytes> = Vec::new();
    if found.effect == Effect::Write {
        // The arguments are slices of the request buffer, which cached values must not keep alive.
        copies.extend(arguments.iter().map(|it| Bytes::copy_from_slice(it)));
        arguments = &copies;
        db.estimate_elements(arguments);
    }
    db.needs_space = found.effect == Effect::Write;
    db.updates_lru = found.updates_lru;
    let run = |db: &mut Db<'_>| (found.run)(db, Arguments::new(arguments));
    let reply = if db.slots.is_some() && found.has_unnamed_keys() {
        db.in_slot_of(found.keys.of(command).next(), run)
    } else {
        run(db)
    };
    db.updates_lru = true;
    db.end_command();
    match reply {
        // This refusal depends on the data, such as a key that is too large to load. The command may already have changed another key.
        Err(Error::Refused(text)) if found.is_write() && found.keys.of(command).count() > 1 => {
            Err(Error::Aborted(text))
        }
        reply => reply,
    }
}
