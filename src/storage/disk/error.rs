//! Errors of the store. After any of them the node stops, so their messages tell the operator what to do.

use std::io;
use std::path::{Path, PathBuf};

use sterna_core::{NodeId, StoreError};

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Damaged { .. } => {
                tracing::error!(%error, "the store is damaged");
                Self::Corrupt {
                    what: "a stored value fails its checksum, or is missing",
                }
            }
            StoreError::Newer { .. } => Self::Newer {
                what: error.to_string(),
            },
            StoreError::Unreadable(cause) => Self::Unreadable { cause },
        }
    }
}

/// Why the store stopped or did not open.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Stored bytes fail their checksum, or contradict each other.
    #[error("{what}")]
    Corrupt {
        /// What was found.
        what: &'static str,
    },
    /// The data is intact, but only a later release can read it.
    #[error(
        "{what}. This release cannot open the data directory, and has left it as it was: start the later release again"
    )]
    Newer {
        /// What was found.
        what: String,
    },
    /// The system could not read the store now.
    #[error(
        "cannot read the store: {cause}. Nothing says that the data is damaged: start the node again"
    )]
    Unreadable {
        /// The system's error.
        cause: String,
    },
    /// Synced writes are missing.
    #[error("{what}: the data directory has lost acknowledged changes")]
    Lost {
        /// What was found.
        what: String,
    },
    /// The directory belongs to another node.
    #[error(
        "it was written by another node: this data directory is not this node's. Check the configured directory and topology"
    )]
    OtherNode(NodeId),
    /// The directory has other contents, such as another number of partitions.
    #[error(
        "{what}: this data directory is not this node's. Check the configured directory and topology"
    )]
    Foreign {
        /// What was found.
        what: &'static str,
    },
    /// Another process has the directory open.
    #[error(
        "another process has this data directory open: stop it, or use another directory (--data)"
    )]
    InUse,
    /// The engine failed.
    #[error(
        "cannot {action}: {cause}. If this repeats after a restart, check the disk (space, errors)"
    )]
    Engine {
        /// What failed.
        action: &'static str,
        /// The engine's error.
        cause: fjall::Error,
    },
    /// A file operation failed.
    #[error("cannot {action} {}: {cause}", crate::real_path(.path).display())]
    File {
        /// What failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        cause: io::Error,
    },
    /// The engine panicked, probably because of damaged files.
    #[error("cannot {action}: the storage engine panicked: {reason}")]
    Panicked {
        /// What failed.
        action: &'static str,
        /// The panic message.
        reason: String,
    },
    /// An operation took too long.
    #[error("cannot {action}: no result after {seconds} s. Check the disk")]
    Timeout {
        /// What failed.
        action: &'static str,
        /// The time limit.
        seconds: u64,
    },
    /// The store is damaged and cannot be replaced automatically.
    #[error("the store is damaged ({reason}): {advice}")]
    Damaged {
        /// What was found.
        reason: String,
        /// What the operator can do.
        advice: String,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

pub(crate) fn engine_error(action: &'static str) -> impl Fn(fjall::Error) -> Error {
    move |cause| Error::Engine { action, cause }
}

pub(crate) fn file_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Error + Copy {
    move |cause| Error::File {
        action,
        path: path.to_owned(),
        cause,
    }
}
