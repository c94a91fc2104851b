//! Why a command failed, and the exit codes.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use sterna_placement::TopologyError;

/// The result of a command, or of one of its steps.
pub type Result<T, E = CommandError> = std::result::Result<T, E>;

/// The result of a command that ran to its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// Exit code 0.
    Success,
    /// Exit code 1: a negative result, such as replicas that are not equal.
    Negative,
    /// Exit code 2: the result is not known.
    Unknown,
}

impl Exit {
    /// [`Self::Negative`] unless the condition holds.
    pub fn success_if(condition: bool) -> Self {
        if condition {
            Self::Success
        } else {
            Self::Negative
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Success => Self::SUCCESS,
            Exit::Negative => Self::from(1),
            Exit::Unknown => Self::from(2),
        }
    }
}

/// Why a command failed. `main` prints the message on the error stream.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// A request to a node has failed.
    #[error("{0}{advice}", advice = route_advice(.0))]
    Client(#[from] sterna_client::Error),
    /// A negative result: something does not exist, or a condition does not hold.
    #[error("{0}")]
    Negative(String),
    /// The arguments or an input file are wrong. The message says what to change.
    #[error("{0}")]
    Usage(String),
    /// The command stopped before the end. The message says how to continue.
    #[error("{0}")]
    Stopped(String),
    /// An operation on a file has failed.
    #[error("{action} {path}: {source}")]
    File {
        /// What failed: `open`, `read`, `write`, and so on.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Standard output or the error stream is closed or full.
    #[error("write output: {0}")]
    Output(#[from] io::Error),
    /// The topology is invalid.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The async runtime or its signal handlers do not start.
    #[error("start the runtime: {0}")]
    Runtime(io::Error),
    /// The node was removed from the cluster, or another machine has replaced it, so a restart would not help.
    #[error("{0}")]
    Removed(String),
    /// A node cannot open a port.
    #[error("listen on {address} for node {node}: {source}; {}", listen_advice(.source))]
    Listen {
        /// Its name.
        node: String,
        /// The address in the topology.
        address: String,
        /// Why.
        source: io::Error,
    },
    /// An error of the server's packages, on which this one does not depend.
    #[error("{context}: {source}")]
    Other {
        /// What failed.
        context: String,
        /// Why.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// A command that is one request does not ask for the cluster version first.
fn route_advice(error: &sterna_client::Error) -> &'static str {
    if error.is_code("no_route") {
        "\nif the node runs an earlier release than this program, upgrade it, or ask another with --endpoint"
    } else {
        ""
    }
}

fn listen_advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrNotAvailable {
        "if others reach this machine at an address that is not its own, name its own one in the topology file as \
         `http_listen` and `peer_listen`"
    } else if error.kind() == io::ErrorKind::AddrInUse {
        "another process uses this port: stop it, or choose another port in the topology file (for `sterna dev`, add \
         `--port-offset 10000`)"
    } else {
        "check this address in the topology file"
    }
}

impl CommandError {
    /// For `map_err` on file operations.
    pub fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File {
            action,
            path,
            source,
        }
    }

    /// Makes a [`Self::Usage`].
    pub fn usage(message: impl Into<String>) -> Self {
        Self::Usage(message.into())
    }

    /// Says what failed with an error of another package.
    pub fn other(
        context: impl Into<String>,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self::Other {
            context: context.into(),
            source: Box::new(source),
        }
    }

    /// Whether the reader of the output has closed it, as `head` does. That is no error.
    pub fn is_closed_output(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// 1 for a negative result, 4 for a node that was removed or replaced, 2 for other errors.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(if matches!(self, Self::Negative(_)) {
            1
        } else if matches!(self, Self::Removed(_)) {
            4
        } else {
            2
        })
    }
}
