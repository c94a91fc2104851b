//! What a command does when the reader of its output has gone. Unless that reader merely has enough, it must not end with exit code 0
//! before its work is done, nor in place of a negative result.

use std::io::{self, ErrorKind, Write};

use super::command::Command;

/// What a command does when the reader has closed its output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClosedOutput {
    /// The output only reports on the work. That goes on, and keeps its exit code.
    GoOn,
    /// The output may be long or endless, and a reader such as `head` has enough. The command ends with exit code 0.
    Stop,
    /// The output is what the command is for, so its loss is an error.
    Fail,
}

impl ClosedOutput {
    pub(super) fn of(command: &Command) -> Self {
        if matches!(
            command,
            Command::Ls(_) | Command::Conflicts(_) | Command::Watch(_)
        ) {
            return Self::Stop;
        }

        // A part of an export is no export, a new token cannot be shown again, and nobody would notice a `dev` that runs on unseen.
        if matches!(
            command,
            Command::Export(_) | Command::Token(_) | Command::Dev(_)
        ) {
            return Self::Fail;
        }
        Self::GoOn
    }
}

/// A stream that discards what is written after its reader has closed it.
pub(super) struct ReportStream<W>(pub(super) W);

impl<W: Write> Write for ReportStream<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if_closed(self.0.write(bytes), bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if_closed(self.0.flush(), ())
    }
}

fn if_closed<T>(result: io::Result<T>, success: T) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(success),
        result => result,
    }
}
