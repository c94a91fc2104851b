//! Encrypts and decrypts files in the format of `age`.
//!
//! Manifests and the headers of segments stay readable, so that backups can be continued, listed, checked and pruned without the secret.
//! They lack tokens, revocations and the names of tables, and their positions contain no keys. Complete copies of them are encrypted.

mod keys;

use std::io::{self, Read, Write};

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor};
use sterna_wire::feed::{decode_position, encode_position};

pub(crate) use keys::{Identities, IdentityArgs, PublicKeys, RecipientArgs, Recipients};

/// What encryption adds to the name of a file.
pub(crate) const SUFFIX: &str = ".age";

/// Passes on what is written to it, encrypted if there are recipients.
pub(crate) enum Encrypting<W> {
    Plain(W),
    Age(StreamWriter<W>),
}

impl Recipients {
    pub(crate) fn writer<W: Write>(&self, output: W) -> io::Result<Encrypting<W>> {
        if self.is_empty() {
            return Ok(Encrypting::Plain(output));
        }

        let encryptor = Encryptor::with_recipients(self.iter()).map_err(io::Error::other)?;
        Ok(Encrypting::Age(encryptor.wrap_output(output)?))
    }

    pub(crate) fn encrypt(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut writer = self.writer(Vec::new())?;
        writer.write_all(bytes)?;
        writer.finish()
    }

    /// What [`Self::writer`] adds to the name of a file.
    pub(crate) fn suffix(&self) -> &'static str {
        if self.is_empty() { "" } else { SUFFIX }
    }
}

impl Identities {
    pub(crate) fn reader<R: Read>(&self, input: R) -> io::Result<impl Read + use<R>> {
        let reader = Decryptor::new(input).and_then(|it| it.decrypt(self.iter()));
        reader.map_err(|error| {
            if let DecryptError::Io(cause) = error {
                cause
            } else if matches!(error, DecryptError::NoMatchingKeys) {
                io::Error::other("it is damaged, or encrypted for another key")
            } else {
                io::Error::other("the header of its encryption is damaged")
            }
        })
    }

    pub(crate) fn decrypt(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        self.reader(bytes)?.read_to_end(&mut plain)?;
        Ok(plain)
    }
}

impl<W: Write> Encrypting<W> {
    pub(crate) fn finish(self) -> io::Result<W> {
        match self {
            Self::Plain(output) => Ok(output),
            Self::Age(stream) => stream.finish(),
        }
    }
}

impl<W: Write> Write for Encrypting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(output) => output.write(bytes),
            Self::Age(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(output) => output.flush(),
            Self::Age(stream) => stream.flush(),
        }
    }
}

/// A position that contains no key, and from which the feed sends the same or more.
///
/// There is none within a scan or a large change, which go on at a key. Nor is a position of an unknown format taken to be harmless.
pub(crate) fn position_without_keys(text: &str) -> Option<String> {
    let (keyspace, mut position) = decode_position(text.as_bytes())?;
    if position.unscanned().is_some() {
        return None;
    }

    for cursor in position.cursors.values_mut() {
        *cursor = cursor.without_keys()?;
    }
    position.cursors.retain(|_, cursor| !cursor.is_empty());
    Some(encode_position(&position, keyspace))
}
