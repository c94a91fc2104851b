//! Reads a snapshot, or the single value in a payload of `DUMP`.

use std::io::Read;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::input::Input;
use super::value::{Dialect, ValueReader, module_name, skip_module_data};
use super::write::{DATABASE, EXPIRES, FILE_END, split_payload};
use super::{Element, Omitted, Problem, ReadError, Result, parse, proceed};

/// The limit of the total decompressed size of a payload's strings.
const PAYLOAD_BYTES_MAX: u64 = 32 << 20;
/// The first version that only Valkey writes.
const VALKEY_VERSION: u16 = 80;
/// Earlier versions have no checksum.
const CHECKSUM_VERSION: u16 = 5;

/// An item of a snapshot, in file order.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A key begins.
    Key(Key),
    /// An element of the current key.
    Element(Element),
    /// The key is complete.
    KeyEnd,
    /// Unsupported data outside any key.
    Omitted(Omitted),
    /// The writes that a server sends after this snapshot begin in this database.
    Selected(u64),
}

/// A key of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Key {
    /// The database number.
    pub database: u64,
    /// The key name.
    pub name: Bytes,
    /// The expiry time, in milliseconds since 1970.
    pub expires: Option<u64>,
}

/// Whether a file that begins with these bytes is a snapshot.
pub fn is_snapshot(start: &[u8]) -> bool {
    start.first_chunk().and_then(header).is_some()
}

/// Reads a snapshot, and passes each event to `receiver`.
///
/// # Errors
/// The snapshot is damaged, or the receiver has stopped. The checksum comes last, so earlier events may have been wrong.
pub fn read_file(
    source: &mut dyn Read,
    receiver: &mut dyn FnMut(Event) -> ControlFlow<()>,
) -> std::result::Result<(), ReadError> {
    let mut reader = FileReader {
        input: Input::new(source, u64::MAX),
        receiver,
        next: Key::default(),
        last: None,
    };
    reader.read().map_err(|mut problem| {
        let (offset, key) = (reader.input.offset, reader.last);
        if matches!(problem, Problem::Unknown(_) | Problem::Invalid(_)) && reader.input.is_intact()
        {
            problem = Problem::Unsupported;
        }
        ReadError {
            offset,
            key,
            problem,
        }
    })
}

/// Reads a `DUMP` payload, and passes each element to `receiver`.
///
/// # Errors
/// The payload is damaged, or the receiver has stopped.
pub fn read_payload(
    payload: &[u8],
    receiver: &mut dyn FnMut(Element) -> ControlFlow<()>,
) -> Result<()> {
    let (kind, mut value, version) = split_payload(payload).ok_or(Problem::Checksum)?;
    let dialect = if version < VALKEY_VERSION {
        Dialect::Redis
    } else {
        Dialect::Valkey
    };
    let mut input = Input::new(&mut value, PAYLOAD_BYTES_MAX);
    ValueReader::new(&mut input, receiver).read(dialect, kind)
}

fn header(bytes: &[u8; 9]) -> Option<(Dialect, u16)> {
    match bytes.strip_prefix(b"VALKEY") {
        Some(version) => Some((Dialect::Valkey, parse(version)?)),
        None => Some((Dialect::Redis, parse(bytes.strip_prefix(b"REDIS")?)?)),
    }
}

struct FileReader<'a, 'b> {
    input: Input<'a>,
    receiver: &'b mut dyn FnMut(Event) -> ControlFlow<()>,
    /// The database and expiry time of the next key.
    next: Key,
    /// The most recent key, for error messages.
    last: Option<Bytes>,
}

impl FileReader<'_, '_> {
    fn read(&mut self) -> Result<()> {
        let start = self.input.array()?;
        let (dialect, version) = header(&start).ok_or(match start {
            // A command, or the timestamp before one.
            [b'*', b'1'..=b'9', ..] | [b'#', b'T', b'S', ..] => Problem::AppendOnly,
            _ => Problem::Header,
        })?;
        loop {
            match self.input.byte()? {
                FILE_END => break,
                code => self.record(dialect, code)?,
            }
            self.input.too_long = None;
        }
        if version >= CHECKSUM_VERSION {
            let computed = self.input.checksum();
            let stored = u64::from_le_bytes(self.input.array()?);
            // A server with `rdbchecksum no` writes 0.
            if stored != 0 && stored != computed {
                self.last = None;
                return Err(Problem::Checksum);
            }
        }
        self.last = None;
        self.input.end()
    }

    fn record(&mut self, dialect: Dialect, code: u8) -> Result<()> {
        let input = &mut self.input;
        let mut event = None;
        match code {
            DATABASE => self.next.database = input.length()?,
            EXPIRES => self.next.expires = Some(input.time()?),
            // An expiry time in seconds.
            253 => self.next.expires = Some(u64::from(u32::from_le_bytes(input.array()?)) * 1000),
            // The sizes of a database and of a slot, and how often and when a key was used.
            251 => input.skip_lengths(2)?,
            244 => input.skip_lengths(3)?,
            249 => drop(input.bytes(1)?),
            // Redis Enterprise writes 107 for the time since the last use.
            107 | 248 => input.skip_lengths(1)?,
            250 => event = aux_field(&input.string()?, &input.string()?),
            247 => {
                let name = module_name(input.length()?);
                skip_module_data(input)?;
                event = Some(Event::Omitted(Omitted::ModuleData(name)));
            }
            245 => {
                let code = input.string()?;
                let line = code.iter().take_while(|byte| **byte != b'\n').take(200);
                let line = Vec::from_iter(line.copied()).escape_ascii().to_string();
                event = Some(Event::Omitted(Omitted::Functions(line)));
            }
            243 if dialect == Dialect::Redis => {
                for _ in 0..input.length()? {
                    input.bytes(4)?;
                    skip_module_data(input)?;
                }
                let name = "that annotates keys".to_owned();
                event = Some(Event::Omitted(Omitted::ModuleData(name)));
            }
            128.. => return Err(Problem::Unknown(code)),
            kind => return self.key(dialect, kind),
        }
        event.map_or(Ok(()), |event| proceed((self.receiver)(event)))
    }

    fn key(&mut self, dialect: Dialect, kind: u8) -> Result<()> {
        let key = Key {
            database: self.next.database,
            name: self.input.string()?,
            expires: self.next.expires.take(),
        };
        self.last = Some(key.name.clone());
        proceed((self.receiver)(Event::Key(key)))?;
        let mut receiver = |element| (self.receiver)(Event::Element(element));
        ValueReader::new(&mut self.input, &mut receiver).read(dialect, kind)?;
        proceed((self.receiver)(Event::KeyEnd))
    }
}

/// The event for an auxiliary field of the snapshot, if the field matters.
fn aux_field(name: &[u8], value: &[u8]) -> Option<Event> {
    match name {
        b"repl-stream-db" => parse(value).map(Event::Selected),
        b"aof-base" if value == b"1" => Some(Event::Omitted(Omitted::LaterWrites)),
        _ => None,
    }
}
