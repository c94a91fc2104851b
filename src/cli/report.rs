//! Output that only reports on a command's work. The work goes on, and keeps its exit code, when the reader has gone.

use std::io::{self, ErrorKind, Write};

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
