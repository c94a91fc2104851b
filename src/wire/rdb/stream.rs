//! Reads a stream: blocks of entries, metadata, and consumer groups.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::input::Input;
use super::packed::{Packed, Packing};
use super::value::ValueReader;
use super::{Consumer, Element, Group, History, Omitted, Pending, Problem, Result, StreamId};

/// Flags of an entry.
const IS_DELETED: u8 = 1;
pub(super) const HAS_FIRST_NAMES: u8 = 2;
/// No command can have added an entry with more fields.
const FIELDS_MAX: usize = 1 << 19;
const DAMAGED: Problem = Problem::Invalid("a stream");

impl ValueReader<'_, '_> {
    /// Reads a stream. The versions 1 to 5 are those of Redis 5, 7.0, 7.2, 8.6 and 8.8.
    pub(super) fn stream(&mut self, version: u8) -> Result<()> {
        let (mut count, mut last) = (0, StreamId::default());
        for _ in 0..self.input.length()? {
            let (base, block) = (self.input.string()?, self.input.string()?);
            if self.input.too_long.is_none() {
                let base = raw_id(base.as_ref().try_into().ok().ok_or(DAMAGED)?);
                count += self.block(base, Packed::new(Packing::Listpack, block)?, &mut last)?;
            }
        }
        let length = self.input.length()?;
        let mut history = History {
            last: id(self.input)?,
            deleted: StreamId::default(),
            added: length,
        };
        if version >= 2 {
            let _first = id(self.input)?;
            (history.deleted, history.added) = (id(self.input)?, self.input.length()?);
        }
        if self.input.too_long.is_none() && (length != count || history.last < last) {
            return Err(DAMAGED);
        }
        self.emit(Element::History(history))?;
        for _ in 0..self.input.length()? {
            let group = group(self.input, version)?;
            self.emit(Element::Group(group))?;
        }
        if version >= 4 && skip_producers(self.input)? > 0 {
            self.emit(Element::Omitted(Omitted::Producers))?;
        }
        Ok(())
    }

    /// Emits the entries of a block, and returns their number. Their ids are relative to `base`, and must follow `last`.
    fn block(&mut self, base: StreamId, mut block: Packed, last: &mut StreamId) -> Result<u64> {
        let (_live, _deleted) = (block.string()?, block.string()?);
        let names = (0..field_count(&mut block)?).map(|_| block.string());
        let names: Vec<Bytes> = names.collect::<Result<_>>()?;
        let _end_of_names = block.string()?;
        let mut count = 0;
        while !block.is_empty() {
            let flags: u8 = block.number()?;
            let id = StreamId(
                base.0.wrapping_add_signed(block.number()?),
                base.1.wrapping_add_signed(block.number()?),
            );
            let mut fields = Vec::new();
            if flags & HAS_FIRST_NAMES == 0 {
                for _ in 0..2 * field_count(&mut block)? {
                    fields.push(block.string()?);
                }
            } else {
                for name in &names {
                    fields.extend([name.clone(), block.string()?]);
                }
            }
            let _element_count = block.string()?;
            if flags & IS_DELETED == 0 {
                if id <= *last || fields.is_empty() {
                    return Err(DAMAGED);
                }
                (*last, count) = (id, count + 1);
                self.emit(Element::Entry(id, fields))?;
            }
        }
        Ok(count)
    }
}

fn field_count(block: &mut Packed) -> Result<usize> {
    let count = block.number()?;
    (count <= FIELDS_MAX).then_some(count).ok_or(DAMAGED)
}

fn id(input: &mut Input<'_>) -> Result<StreamId> {
    Ok(StreamId(input.length()?, input.length()?))
}

fn raw_id(bytes: [u8; 16]) -> StreamId {
    let [a, b, c, d, e, f, g, h, number @ ..] = bytes;
    let time = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    StreamId(time, u64::from_be_bytes(number))
}

fn group(input: &mut Input<'_>, version: u8) -> Result<Group> {
    let mut group = Group {
        name: input.string()?,
        delivered: id(input)?,
        entries_read: None,
        consumers: Vec::new(),
    };
    if version >= 2 {
        group.entries_read = Some(input.length()?).filter(|read| read.cast_signed() >= 0);
    }
    let mut unowned = BTreeMap::new();
    for _ in 0..input.length()? {
        let pending = Pending {
            id: raw_id(input.array()?),
            delivered_ms: input.time()?,
            deliveries: input.length()?,
        };
        unowned.insert(pending.id, pending);
    }
    let mut owned = |input: &mut Input<'_>| -> Result<Vec<Pending>> {
        let ids = 0..input.length()?;
        ids.map(|_| unowned.remove(&raw_id(input.array()?)).ok_or(DAMAGED))
            .collect()
    };
    for _ in 0..input.length()? {
        let (name, seen_ms) = (input.string()?, input.time()?);
        if version >= 3 {
            let _active = input.time()?;
        }
        group.consumers.push(Consumer {
            name,
            seen_ms,
            pending: owned(input)?,
        });
    }
    // Entries that `XNACK` has given back. Redis shows them with a consumer without a name, and any other can claim them.
    if version >= 5
        && let pending = owned(input)?
        && !pending.is_empty()
    {
        group.consumers.push(Consumer {
            name: Bytes::new(),
            seen_ms: 0,
            pending,
        });
    }
    unowned.is_empty().then_some(group).ok_or(DAMAGED)
}

/// Skips the state of idempotent producers, and returns their number.
fn skip_producers(input: &mut Input<'_>) -> Result<u64> {
    input.skip_lengths(2)?;
    let producers = input.length()?;
    for _ in 0..producers {
        input.string()?;
        for _ in 0..input.length()? {
            input.string()?;
            id(input)?;
        }
    }
    input.skip_lengths(2)?;
    Ok(producers)
}
