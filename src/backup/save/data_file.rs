//! Writes a file of change records: compresses them, encrypts them if there are recipients, and computes the checksum.

use std::cell::Cell;
use std::io::{self, Write};
use std::rc::Rc;

use aws_lc_rs::digest::{Context, SHA256};
use zstd::Encoder;

use crate::format::encryption::{Encrypting, Recipients};
use crate::format::files::{ZSTD_LEVEL, hex};
use crate::store::NewFile;

pub(super) struct DataFile {
    encoder: Encoder<'static, Encrypting<SummedFile>>,
    /// The file sets this, because the encryption gives no access to it.
    is_full: Rc<Cell<bool>>,
}

/// A file that is being written, with its checksum and length.
struct SummedFile {
    file: Box<dyn NewFile>,
    sum: Context,
    bytes: u64,
    is_full: Rc<Cell<bool>>,
}

impl DataFile {
    pub(super) fn new(file: Box<dyn NewFile>, recipients: &Recipients) -> io::Result<Self> {
        let is_full = Rc::default();
        let file = SummedFile {
            file,
            sum: Context::new(&SHA256),
            bytes: 0,
            is_full: Rc::clone(&is_full),
        };

        let mut encoder = Encoder::new(recipients.writer(file)?, ZSTD_LEVEL)?;
        encoder.include_checksum(true)?;
        Ok(Self { encoder, is_full })
    }

    pub(super) fn add_page(&mut self, text: &str) -> io::Result<()> {
        self.encoder.write_all(text.as_bytes())?;
        // Compress each page by itself. A full block takes milliseconds, for which a node on this machine may lose its processor.
        self.encoder.flush()
    }

    /// Whether the next file should begin.
    pub(super) fn is_full(&self) -> bool {
        self.is_full.get()
    }

    /// Makes the file durable. Returns its checksum and its length.
    pub(super) fn close(self) -> io::Result<(String, u64)> {
        let summed = self.encoder.finish()?.finish()?;
        summed.file.close()?;
        Ok((hex(summed.sum), summed.bytes))
    }
}

impl Write for SummedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.sum.update(bytes);
        self.bytes += bytes.len() as u64;
        self.is_full.set(self.file.is_full());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
