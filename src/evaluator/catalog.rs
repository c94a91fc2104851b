//! What an endpoint must know about commands before they are evaluated.

use bytes::Bytes;

use crate::arguments::Arguments;
use crate::commands::{self, Command, Effect};
use crate::error::Error;

/// A command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandInfo {
    /// Its name, in small letters.
    pub name: &'static str,
    /// The number of arguments with the name. If it is negative: at least so many.
    pub arity: i32,
    /// Whether it may change data.
    pub is_write: bool,
    /// Whether it needs no data.
    pub is_plain: bool,
    /// Of the keys with fixed positions: the first, the last (from the end if it is negative), and the distance between them. [`keys`]
    /// finds all.
    pub keys: (i32, i32, i32),
}

impl CommandInfo {
    fn new(command: &Command) -> Self {
        Self {
            name: command.name,
            arity: command.arity,
            is_write: command.is_write(),
            is_plain: command.effect == Effect::None,
            keys: command.keys.fixed(),
        }
    }
}

/// All commands, by name.
pub fn commands() -> impl Iterator<Item = CommandInfo> {
    commands::all().map(CommandInfo::new)
}

/// The command with this name, in small or capital letters.
pub fn find(name: &[u8]) -> Option<CommandInfo> {
    commands::find(name).map(CommandInfo::new)
}

/// The keys that a command names. It begins with its name.
pub fn keys(command: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let found = command.first().and_then(|name| commands::find(name));
    found.into_iter().flat_map(|found| found.keys.of(command))
}

/// Reads the number of a database.
///
/// # Errors
/// The text of the error for the client.
pub fn database(text: &Bytes) -> Result<u8, Bytes> {
    let read = Arguments::new(std::slice::from_ref(text)).database();
    read.map_err(text_of)
}

/// Checks the name of a command and the number of its arguments.
///
/// # Errors
/// The text of the error for the client.
pub fn check(command: &[Bytes]) -> Result<CommandInfo, Bytes> {
    commands::known(command)
        .map(CommandInfo::new)
        .map_err(text_of)
}

fn text_of(error: Error) -> Bytes {
    if let Error::Reply(text) = error {
        text
    } else {
        Bytes::from_static(b"ERR the arguments could not be read")
    }
}
