//! Why a command has no result.

use bytes::Bytes;
use sterna_core::StoreError;
use sterna_core::evaluation::{Awaited, Wanted};

/// The result of a command, or of a part of one.
pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Why a command has no result.
#[derive(Clone, Debug)]
pub(crate) enum Error {
    /// An error reply: a code such as `ERR`, and a message.
    Reply(Bytes),
    /// An error reply caused by a limit or permission that Redis does not have. The command has changed nothing, and a transaction or
    /// script that fails with it must not, either.
    Refused(Bytes),
    /// The command blocks on these keys.
    Wait(Vec<Bytes>, Wanted),
    /// The command has done a part of its work, and continues when it is sent again.
    Again,
    /// The command must be evaluated again after the awaited event.
    Deferred(Awaited),
    /// The client gets this error, and nothing that its command or transaction has changed is written.
    Aborted(Bytes),
    /// The data cannot be read.
    Store(StoreError),
}

impl Error {
    /// The error for a statement that would change more than `bytes_max`.
    pub(crate) fn effects_too_large(bytes_max: usize) -> Self {
        let text = format!(
            "ERR the commands would change too much at once, more than {} MiB: nothing was written; use several smaller ones",
            bytes_max >> 20
        );
        Self::Aborted(text.into())
    }

    pub(crate) const WRONG_TYPE: Self =
        Self::new("WRONGTYPE Operation against a key holding the wrong kind of value");
    pub(crate) const SYNTAX: Self = Self::new("ERR syntax error");
    pub(crate) const NOT_INTEGER: Self = Self::new("ERR value is not an integer or out of range");
    pub(crate) const NOT_FLOAT: Self = Self::new("ERR value is not a valid float");
    pub(crate) const OVERFLOW: Self = Self::new("ERR increment or decrement would overflow");
    pub(crate) const INFINITE: Self = Self::new("ERR increment would produce NaN or Infinity");
    pub(crate) const OUT_OF_RANGE: Self = Self::new("ERR index out of range");
    pub(crate) const NO_SUCH_KEY: Self = Self::new("ERR no such key");

    /// An error for the client.
    pub(crate) const fn new(text: &'static str) -> Self {
        Self::Reply(Bytes::from_static(text.as_bytes()))
    }

    pub(crate) fn refused(text: impl Into<Bytes>) -> Self {
        Self::Refused(text.into())
    }

    /// A command was called with too few or too many arguments.
    pub(crate) fn wrong_count(command: &str) -> Self {
        format!("ERR wrong number of arguments for '{command}' command").into()
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self::Reply(Bytes::from(text))
    }
}
