//! The stored records of a group. Their names and values are texts, which the change feed shows as they are.

use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use sterna_core::RegionId;
use sterna_core::state::{STREAM_POSITION_BYTES, group_record};

use crate::error::{Error, Result};
use crate::types::entry_id::EntryId;
use crate::types::stream::EntryKey;

/// The longest name of a group or consumer. Both must fit into the name of a record.
const NAME_BYTES_MAX: usize = 4_000;

/// The first field of a pending entry, and of no other record.
pub(super) const CONSUMER_FIELD: &str = "consumer";

/// The last field of a start that is from `SETID`, and its text.
static SET_FIELD: [Bytes; 2] = [Bytes::from_static(b"by"), Bytes::from_static(b"setid")];

/// When and where a group was created or set to another id. The time is in milliseconds since 1970.
pub(crate) type Stamp = (u64, RegionId);

/// Tells groups of the same name apart: the time of `XGROUP CREATE`, in milliseconds since 1970. `SETID` keeps it.
///
/// It is part of the names of records, so that a delivery of an old group cannot overwrite one of the new group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Generation(pub(crate) u64);

impl Generation {
    /// The generation of groups that were created before cluster version 8. Names leave it out.
    pub(crate) const NONE: Self = Self(0);
}

/// Which entries a group has delivered or skipped.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Progress {
    /// The `last-delivered-id` that clients see.
    pub(crate) last: EntryId,
    /// The entries of all regions up to this id count as delivered, even those that arrive later.
    pub(crate) floor: EntryId,
    /// The last delivered id among the entries of each region.
    pub(crate) origins: BTreeMap<RegionId, EntryId>,
    /// The group's `entries-read`, if it is known.
    pub(crate) read: Option<i64>,
}

/// Where `XGROUP CREATE` or `SETID` has put a group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Start {
    pub(crate) progress: Progress,
    /// Whether it is from `SETID`.
    pub(crate) is_set: bool,
}

/// An entry that was delivered, and not acknowledged yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pending {
    pub(crate) consumer: Bytes,
    /// The time of the last delivery, in milliseconds since 1970.
    pub(crate) time: u64,
    pub(crate) deliveries: i64,
}

/// Identifies a record within its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Name {
    Start(Stamp, Generation),
    Cursor(RegionId),
    Consumer(Bytes),
    Pending(EntryKey, Generation),
}

/// A record of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    Start(Stamp, Generation, Start),
    /// What a region has delivered since a start. Only this region writes it.
    Cursor(RegionId, Stamp, Progress),
    /// A consumer, and when it was last seen.
    Consumer(Bytes, u64),
    Pending(EntryKey, Generation, Pending),
}

/// Checks the length of the name of a group or consumer.
pub(crate) fn check_name(name: &[u8]) -> Result<()> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Error::refused(format!(
            "ERR the name of a group or consumer is too long: at most {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// The name of the group and the text of the [`Name`], if this is the position of such a record.
pub(crate) fn split_position(position: &Bytes) -> Option<(Bytes, Bytes)> {
    let mut rest = position.slice_ref(group_record(position)?);
    let length = usize::from(rest.try_get_u16().ok()?);
    (length <= rest.len()).then(|| (rest.split_to(length), rest))
}

/// How the positions of all records of a group begin.
pub(super) fn position_prefix(group: &[u8]) -> BytesMut {
    let mut prefix = BytesMut::zeroed(STREAM_POSITION_BYTES);
    prefix.put_u16(u16::try_from(group.len()).unwrap_or(u16::MAX));
    prefix.put_slice(group);
    prefix
}

impl Name {
    pub(crate) fn parse(text: &Bytes) -> Option<Self> {
        if let Some(name) = text.strip_prefix(b"consumer/") {
            check_name(name).ok()?;
            return Some(Self::Consumer(text.slice_ref(name)));
        }
        let pieces: Vec<&[u8]> = text.split(|byte| *byte == b'/').collect();
        let generation = match pieces.get(3..) {
            None | Some([]) => Generation::NONE,
            Some([time]) => Generation(number(time)?),
            Some(_) => return None,
        };
        Some(match pieces[..] {
            [b"start", time, region, ..] => {
                Self::Start((number(time)?, RegionId(number(region)?)), generation)
            }
            [b"cursor", region] => Self::Cursor(RegionId(number(region)?)),
            [b"pending", entry, origin, ..] => {
                Self::Pending((id(entry)?, RegionId(number(origin)?)), generation)
            }
            _ => return None,
        })
    }

    pub(crate) fn generation(&self) -> Generation {
        match self {
            Self::Start(_, generation) | Self::Pending(_, generation) => *generation,
            Self::Cursor(_) | Self::Consumer(_) => Generation::NONE,
        }
    }

    /// Its position among the records of a stream.
    pub(crate) fn position(&self, group: &[u8]) -> Bytes {
        let mut position = position_prefix(group);
        position.put_slice(&match self {
            Self::Start((time, region), _) => format!("start/{time}/{}", region.0).into_bytes(),
            Self::Cursor(region) => format!("cursor/{}", region.0).into_bytes(),
            Self::Consumer(name) => [b"consumer/", &name[..]].concat(),
            Self::Pending((id, origin), _) => format!("pending/{id}/{}", origin.0).into_bytes(),
        });
        if self.generation() != Generation::NONE {
            position.put_slice(format!("/{}", self.generation().0).as_bytes());
        }
        position.freeze()
    }
}

impl Record {
    /// The inverse of [`Record::fields`].
    pub(crate) fn parse(name: Name, fields: &[Bytes]) -> Option<Self> {
        Some(match (name, fields) {
            (Name::Start(stamp, generation), fields) => {
                let rest = fields.strip_suffix(&SET_FIELD);
                let start = Start {
                    progress: Progress::parse(rest.unwrap_or(fields))?,
                    is_set: rest.is_some(),
                };
                Self::Start(stamp, generation, start)
            }
            (Name::Cursor(region), [_, time, _, of, progress @ ..]) => {
                let stamp = (number(time)?, RegionId(number(of)?));
                Self::Cursor(region, stamp, Progress::parse(progress)?)
            }
            (Name::Consumer(name), [_, seen]) => Self::Consumer(name, number(seen)?),
            (Name::Pending(place, generation), [_, consumer, _, time, _, deliveries]) => {
                check_name(consumer).ok()?;
                let pending = Pending {
                    consumer: consumer.clone(),
                    time: number(time)?,
                    deliveries: number(deliveries)?,
                };
                Self::Pending(place, generation, pending)
            }
            (Name::Cursor(_) | Name::Consumer(_) | Name::Pending(..), _) => return None,
        })
    }

    pub(super) fn name(&self) -> Name {
        match self {
            Self::Start(stamp, generation, _) => Name::Start(*stamp, *generation),
            Self::Cursor(region, ..) => Name::Cursor(*region),
            Self::Consumer(name, _) => Name::Consumer(name.clone()),
            Self::Pending(place, generation, _) => Name::Pending(*place, *generation),
        }
    }

    /// Its value: names, each followed by a text.
    pub(super) fn fields(&self) -> Vec<Bytes> {
        match self {
            Self::Start(.., start) if start.is_set => {
                [start.progress.fields(), SET_FIELD.to_vec()].concat()
            }
            Self::Start(.., start) => start.progress.fields(),
            Self::Cursor(_, (time, of), progress) => {
                let start = vec!["start".into(), text(time), "in".into(), text(&of.0)];
                [start, progress.fields()].concat()
            }
            Self::Consumer(_, seen) => vec!["seen".into(), text(seen)],
            Self::Pending(.., pending) => vec![
                CONSUMER_FIELD.into(),
                pending.consumer.clone(),
                "time".into(),
                text(&pending.time),
                "deliveries".into(),
                text(&pending.deliveries),
            ],
        }
    }
}

impl Progress {
    /// The id up to which the entries of a region count as delivered.
    pub(crate) fn of(&self, origin: RegionId) -> EntryId {
        let own = self.origins.get(&origin).copied();
        own.unwrap_or_default().max(self.floor)
    }

    /// Whether it has passed every entry that `other` has.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let mut origins = other.origins.iter();
        self.floor >= other.floor && origins.all(|(origin, id)| self.of(*origin) >= *id)
    }

    /// Advances to include everything that `other` has delivered.
    pub(super) fn join(&mut self, other: &Self) {
        if other.last >= self.last {
            (self.last, self.read) = (other.last, other.read);
        }
        self.floor = self.floor.max(other.floor);
        for (origin, id) in &other.origins {
            let own = self.origins.entry(*origin).or_default();
            *own = (*own).max(*id);
        }
    }

    fn fields(&self) -> Vec<Bytes> {
        let mut fields = vec![
            "last".into(),
            self.last.into(),
            "floor".into(),
            self.floor.into(),
            "read".into(),
            text(&self.read.unwrap_or(-1)),
        ];
        for (origin, id) in &self.origins {
            fields.extend([text(&origin.0), (*id).into()]);
        }
        fields
    }

    fn parse(fields: &[Bytes]) -> Option<Self> {
        let [_, last, _, floor, _, read, origins @ ..] = fields else {
            return None;
        };
        let origins = origins.chunks(2).map(|pair| match pair {
            [origin, last] => Some((RegionId(number(origin)?), id(last)?)),
            _ => None,
        });
        Some(Self {
            last: id(last)?,
            floor: id(floor)?,
            origins: origins.collect::<Option<_>>()?,
            read: Some(number(read)?).filter(|read| *read >= 0),
        })
    }
}

fn text(number: &impl ToString) -> Bytes {
    number.to_string().into()
}

fn number<T: FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn id(text: &[u8]) -> Option<EntryId> {
    EntryId::parse(text, 0).ok()
}
