//! Decodes the text files of users.
//!
//! A byte order mark selects UTF-16, as Excel and PowerShell save it, or UTF-8, which is also the default. The mark is no part of the
//! text. Bytes that are invalid in the encoding are never replaced, because that would change a key or a password unnoticed.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// The length of the longest byte order mark.
const MARK_BYTES_MAX: u64 = 3;
/// How much text is decoded at once.
const CHUNK_BYTES: usize = 16 << 10;

/// Reads a whole text, as in `File::open(path).and_then(text::read)`. Invalid bytes are an [`ErrorKind::InvalidData`] that names their line.
pub fn read(source: impl Read) -> io::Result<String> {
    let (encoding, rest) = take_mark(source)?;
    io::read_to_string(StrictDecoder::new(encoding, rest))
}

/// Converts a text of any length to UTF-8, while it is read.
///
/// UTF-8 passes unchecked, so that the caller can refuse a single record and go on with the next. Invalid UTF-16 is an error as in [`read`],
/// after all text before it.
pub fn stream<'a>(source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (encoding, rest) = take_mark(source)?;

    if encoding == UTF_8 {
        Ok(Box::new(rest))
    } else {
        Ok(Box::new(StrictDecoder::new(encoding, rest)))
    }
}

/// The encoding, and the bytes after its mark.
fn take_mark(mut source: impl Read) -> io::Result<(&'static Encoding, impl Read)> {
    let mut head = Vec::new();
    (source.by_ref().take(MARK_BYTES_MAX)).read_to_end(&mut head)?;

    let (encoding, mark_bytes) = Encoding::for_bom(&head).unwrap_or((UTF_8, 0));
    head.drain(..mark_bytes);
    Ok((encoding, Cursor::new(head).chain(source)))
}

/// A reader that stops at invalid bytes. That of `encoding_rs_io` cannot do so: it always replaces them.
struct StrictDecoder<R> {
    source: BufReader<R>,
    decoder: Decoder,
    /// What is decoded, but not yet read.
    chunk: Cursor<String>,
    /// The number of the line in which the chunk ends.
    line: usize,
    state: State,
}

/// What follows the chunk.
enum State {
    More,
    End,
    Invalid,
}

impl<R: Read> StrictDecoder<R> {
    fn new(encoding: &'static Encoding, source: R) -> Self {
        Self {
            source: BufReader::new(source),
            decoder: encoding.new_decoder_without_bom_handling(),
            chunk: Cursor::new(String::with_capacity(CHUNK_BYTES)),
            line: 1,
            state: State::More,
        }
    }

    fn decode_chunk(&mut self) -> io::Result<()> {
        let bytes = self.source.fill_buf()?;
        let is_last = bytes.is_empty();

        self.chunk.set_position(0);
        let text = self.chunk.get_mut();
        text.clear();

        let (result, count) =
            (self.decoder).decode_to_string_without_replacement(bytes, text, is_last);
        self.source.consume(count);
        self.line += text.matches('\n').count();

        self.state = match result {
            DecoderResult::Malformed(..) => State::Invalid,
            DecoderResult::InputEmpty if is_last => State::End,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => State::More,
        };
        Ok(())
    }

    fn invalid(&self) -> io::Error {
        let message = format!(
            "line {} is not {}: correct it, or save the file as UTF-8",
            self.line,
            self.decoder.encoding().name()
        );
        io::Error::new(ErrorKind::InvalidData, message)
    }
}

impl<R: Read> Read for StrictDecoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.fill_buf()?.is_empty() {
            match self.state {
                State::More => self.decode_chunk()?,
                State::End => break,
                State::Invalid => return Err(self.invalid()),
            }
        }
        self.chunk.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one byte at a time, as a pipe may.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.by_ref().take(1).read(buffer)
        }
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("\u{feff}{text}");
        marked.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn the_mark_selects_the_encoding() {
        let long = "Zürich 東京 🐦\r\n".repeat(3000);

        for text in ["", "a", "a\u{feff}\u{fffd}", &long] {
            for bytes in [
                text.as_bytes().to_vec(),
                format!("\u{feff}{text}").into_bytes(),
                utf16(text, u16::to_le_bytes),
                utf16(text, u16::to_be_bytes),
            ] {
                assert_eq!(read(bytes.as_slice()).unwrap(), text);
                assert_eq!(read(Trickle(&bytes)).unwrap(), text);

                let streamed = stream(Trickle(&bytes)).and_then(io::read_to_string);
                assert_eq!(streamed.unwrap(), text);
            }
        }
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line() {
        let lines = "a\n".repeat(20_000);
        let little = utf16(&lines, u16::to_le_bytes);
        let big = utf16(&lines, u16::to_be_bytes);

        for (valid, invalid, encoding) in [
            (lines.as_bytes(), &b"Z\xfcrich\n"[..], "UTF-8"),
            (lines.as_bytes(), b"\xc3", "UTF-8"),
            // Half of a surrogate pair, and half of a unit.
            (&little, b"\x00\xd8a\x00", "UTF-16LE"),
            (&little, b"a", "UTF-16LE"),
            (&big, b"\xd8\x00", "UTF-16BE"),
        ] {
            let error = read(valid.chain(invalid)).unwrap_err();

            assert_eq!(error.kind(), ErrorKind::InvalidData);
            let wanted = format!("line 20001 is not {encoding}:");
            assert!(error.to_string().starts_with(&wanted), "{error}");
        }
    }

    #[test]
    fn a_stream_has_all_text_before_invalid_utf16_and_nothing_after_it() {
        let bytes = [utf16("a\n", u16::to_le_bytes), b"\x00\xdcb\x00".to_vec()].concat();
        let mut reader = stream(bytes.as_slice()).unwrap();
        let mut text = Vec::new();

        assert!(reader.read_to_end(&mut text).is_err());
        assert!(reader.read_to_end(&mut text).is_err());
        assert_eq!(text, b"a\n");
    }

    #[test]
    fn a_stream_leaves_invalid_utf8_to_its_reader() {
        let mut reader = stream(&b"\xef\xbb\xbfZ\xfcrich"[..]).unwrap();
        let mut text = Vec::new();

        reader.read_to_end(&mut text).unwrap();
        assert_eq!(text, b"Z\xfcrich");
    }
}
