//! Segments: the small files that a follower adds to a backup, its *base*, in the folder `BASE.follow`.
//!
//! A segment is a [`Header`] and the change records of each keyspace, all in zstd frames. A header counts from the base on. So it
//! gives the [`Manifest`] of all segments up to its own, with the name `TIME+BASE`, and these take part in chains as one backup.
//!
//! An encrypted segment is the frame of a redacted header, a line break, and then a plain segment in the format of `age`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Write as _};
use std::iter;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::Wall;
use sterna_wire::Utc;

use super::description::Description;
use super::encryption::{Identities, PublicKeys, Recipients};
use super::erasures::Watermark;
use super::files::{FORMAT_MAX, ZSTD_LEVEL, sum};
use super::manifest::{Keyspace, Manifest};
use super::series::{FOLDER_SUFFIX, Segment, Series};
use super::time::PRECISION_MICROS;
use crate::store::Store;

/// So many restore points keep their positions. The pages of a large flush add some before the cluster is asked about it.
const RECENT_POINTS_MAX: usize = 32;
/// Segments that are read at the same time.
const READ_AHEAD: usize = 16;
/// The most bytes of these segments, unless a single one has more.
const READ_AHEAD_BYTES: usize = 2 << 20;

/// The content of a segment.
pub(crate) struct SegmentFile {
    path: String,
    pub(crate) header: Header,
    /// The compressed records of all tracks, or the encrypted segment.
    body: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) format: u16,
    #[serde(default, skip_serializing_if = "PublicKeys::is_empty")]
    pub(crate) recipients: PublicKeys,
    /// In a redacted header, the SHA-256 of the encrypted segment that follows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encrypted_sum: Option<String>,
    pub(crate) cluster: String,
    /// The cluster at the end of this segment.
    #[serde(default)]
    pub(crate) description: Description,
    pub(crate) release: String,
    pub(crate) base: String,
    pub(crate) number: usize,
    pub(crate) began: Wall,
    pub(crate) ended: Wall,
    /// The confined keyspaces that were left out at some time of this segment.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) left_out: BTreeSet<String>,
    /// By id, in the order of their records in the file. A keyspace that takes the name of a dropped one gets a higher id.
    pub(crate) tracks: BTreeMap<u64, Track>,
}

/// A keyspace that is followed. A track without a name has the [last writes](super::comparison::SavedWrites) before a deletion instead.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Track {
    pub(crate) name: String,
    /// Its lines and bytes count from the base on.
    pub(crate) entry: Keyspace,
    /// The position after the last page, if one was read. In an encrypted segment, `entry` has the last one without keys instead.
    #[serde(skip)]
    pub(crate) read_position: Option<String>,
    /// The latest restore points, also those of earlier segments, each with the position of the feed.
    #[serde(skip)]
    pub(crate) recent_points: VecDeque<(Point, String)>,
    pub(crate) created: Wall,
    pub(crate) dropped: Option<Wall>,
    /// The length of its records in this segment.
    pub(crate) length: usize,
    /// The last restore point of earlier segments, and those of this one.
    pub(crate) points: Vec<Point>,
}

/// A restore point: after so many lines, each partition is as it was at one instant.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) lines: u64,
    /// When the last line arrived. The lines have no later write.
    pub(crate) at: Wall,
    /// The lines have all writes that were acknowledged before this time.
    pub(crate) complete: Wall,
    /// See [`Keyspace::erasures`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    erasures: Option<Watermark>,
}

impl Series {
    pub(crate) fn read(&self, store: &dyn Store, segment: &Segment) -> io::Result<SegmentFile> {
        self.decode(segment, store.read(&segment.path(&self.base)))
    }

    fn decode(&self, segment: &Segment, bytes: io::Result<Vec<u8>>) -> io::Result<SegmentFile> {
        let file = SegmentFile::parse(segment.path(&self.base), bytes)?;
        if (&file.header.base, file.header.number) != (&self.base, segment.number) {
            return Err(with_path(&file.path, &changed()));
        }
        Ok(file)
    }

    /// Reads all segments, several at once, because a request to a bucket takes long.
    pub(crate) fn files(&self, store: &dyn Store) -> impl Iterator<Item = io::Result<SegmentFile>> {
        let decode = move |number: usize, segment: &Segment, file| {
            if segment.number != number {
                return Err(io::Error::other(format!(
                    "segment {number} of {}{FOLDER_SUFFIX} is missing: bring it back from a copy, or restore an earlier time with --at",
                    self.base
                )));
            }
            self.decode(segment, file)
        };
        let mut rest = self.segments.iter().enumerate().peekable();
        let batches = iter::from_fn(move || {
            let first = rest.next()?;
            let (mut batch, mut bytes) = (vec![first], first.1.bytes);
            while batch.len() < READ_AHEAD
                && let Some(next) = rest.next_if(|next| bytes + next.1.bytes <= READ_AHEAD_BYTES)
            {
                bytes += next.1.bytes;
                batch.push(next);
            }
            let paths = Vec::from_iter(batch.iter().map(|(_, one)| one.path(&self.base)));
            Some(batch.into_iter().zip(store.read_all(&paths)))
        });
        batches
            .flatten()
            .map(move |((number, segment), file)| decode(number, segment, file))
    }
}

impl SegmentFile {
    /// Checks the header, and the length of the records or the checksum of the encrypted part.
    fn parse(path: String, bytes: io::Result<Vec<u8>>) -> io::Result<Self> {
        let split = || -> io::Result<_> {
            let mut body = Bytes::from(bytes?);
            let length =
                zstd::zstd_safe::find_frame_compressed_size(&body).map_err(|_code| changed())?;
            let header: Header =
                serde_json::from_slice(&zstd::decode_all(&*body.split_to(length))?)?;
            if header.format > FORMAT_MAX {
                return Err(io::Error::other("a later release has written it"));
            }

            let is_intact = match &header.encrypted_sum {
                Some(wanted) => {
                    let line_break = body.split_to(body.len().min(1));
                    line_break == "\n" && sum(&*body)? == *wanted
                }
                None => header.tracks.values().map(|it| it.length).sum::<usize>() == body.len(),
            };
            is_intact.then_some((header, body)).ok_or_else(changed)
        };

        let (header, body) = split().map_err(|error| with_path(&path, &error))?;
        Ok(Self { path, header, body })
    }

    /// The header, which is redacted if its secret is missing.
    pub(crate) fn into_header(self, identities: &Identities) -> io::Result<Header> {
        if !identities.can_read(&self.header.recipients) {
            return Ok(self.header);
        }
        Ok(self.decrypt(identities)?.header)
    }

    /// The compressed records of a track, if it has any.
    pub(crate) fn into_records(
        self,
        id: u64,
        identities: &Identities,
    ) -> io::Result<Option<Bytes>> {
        if self.header.tracks.get(&id).is_none_or(|it| it.length == 0) {
            return Ok(None);
        }

        let Self { header, body, .. } = self.decrypt(identities)?;
        let start: usize = header.tracks.range(..id).map(|(_, it)| it.length).sum();
        let track = header.tracks.get(&id);
        Ok(track.map(|it| body.slice(start..start + it.length)))
    }

    /// Compares plain records with their checksums. That of an encrypted part is checked when it is read.
    pub(crate) fn check_frames(&self) -> io::Result<()> {
        if self.header.encrypted_sum.is_some() || self.body.is_empty() {
            return Ok(());
        }
        zstd::stream::copy_decode(&*self.body, io::sink())
    }

    fn decrypt(self, identities: &Identities) -> io::Result<Self> {
        if self.header.encrypted_sum.is_none() {
            return Ok(self);
        }

        let plain = Self::parse(self.path, identities.decrypt(&self.body))?;
        if plain.header.encrypted_sum.is_some() {
            return Err(with_path(&plain.path, &changed()));
        }
        Ok(plain)
    }
}

impl Header {
    /// The path and the content of the segment with these compressed records.
    pub(crate) fn encode(
        &self,
        records: BTreeMap<u64, Vec<u8>>,
        recipients: &Recipients,
    ) -> io::Result<(String, Vec<u8>)> {
        let mut file = self.frame()?;
        records
            .into_values()
            .for_each(|records| file.extend(records));

        if !recipients.is_empty() {
            let encrypted = recipients.encrypt(&file)?;
            file = self.redacted(sum(&*encrypted)?).frame()?;
            // With the line break, `sed` finds where the encrypted part begins.
            file.push(b'\n');
            file.extend(encrypted);
        }
        Ok((self.segment(file.len()).path(&self.base), file))
    }

    fn frame(&self) -> io::Result<Vec<u8>> {
        compress(&(serde_json::to_string(self)? + "\n"))
    }

    fn redacted(&self, encrypted_sum: String) -> Self {
        let mut header = self.clone();
        header.encrypted_sum = Some(encrypted_sum);
        header.description.redact();
        header.tracks.values_mut().for_each(|it| it.entry.redact());
        header
    }

    fn segment(&self, bytes: usize) -> Segment {
        Segment {
            number: self.number,
            ended: self.ended,
            bytes,
            has_gaps: !self.gaps().is_empty(),
            is_encrypted: !self.recipients.is_empty(),
        }
    }

    /// The keyspaces that existed at a time.
    pub(crate) fn tracks_at(&self, time: Wall) -> impl Iterator<Item = (&u64, &Track)> {
        let tracks = self.tracks.iter();
        tracks.filter(move |(_, track)| {
            track.created <= time && track.dropped.is_none_or(|dropped| time < dropped)
        })
    }

    /// Describes the changes since the base: those up to the restore points for a time, or all.
    pub(crate) fn manifest(&self, series: &Arc<Series>, until: Option<Wall>) -> Manifest {
        let time = until.map_or(self.ended, |until| until.min(self.ended));
        let (mut keyspaces, mut missing) = (BTreeMap::new(), Vec::new());
        for (id, track) in self.tracks_at(time) {
            let Some(point) = track.point_at(time) else {
                missing.push(track.name.clone());
                continue;
            };
            let entry = Keyspace {
                lines: until.map_or(track.entry.lines, |_| point.lines),
                erasures: point.erasures,
                track: Some((Arc::clone(series), *id)),
                ..track.entry.clone()
            };
            keyspaces.insert(track.name.clone(), entry);
        }

        let mut left_out = self.left_out.clone();
        left_out.retain(|name| !keyspaces.contains_key(name));
        Manifest {
            name: series.name(&self.segment(0)),
            series: Some(Arc::clone(series)),
            format: self.format,
            recipients: self.recipients.clone(),
            cluster: self.cluster.clone(),
            description: self.description.clone(),
            release: self.release.clone(),
            began: Utc(self.began).to_string(),
            ended: Utc(time).to_string(),
            previous: Some(self.base.clone()),
            follows: BTreeSet::new(),
            keyspaces,
            missing,
            left_out,
        }
    }

    /// The time before which all writes to all keyspaces were read.
    pub(crate) fn complete(&self) -> Wall {
        let tracks = self.tracks.values().filter(|track| track.dropped.is_none());
        tracks.map(Track::complete).min().unwrap_or(self.ended)
    }

    /// The parts of this segment's time in which some keyspace has no recent restore point, sorted.
    pub(crate) fn gaps(&self) -> Vec<(Wall, Wall)> {
        let mut gaps = Vec::new();
        for track in self.tracks.values() {
            let end = track.dropped.unwrap_or(self.ended);
            let starts = track
                .points
                .iter()
                .map(|point| point.valid_until().max(point.at));
            let ends = track.points.iter().map(|point| point.at).chain([end]);
            let all = iter::once(track.created).chain(starts).zip(ends);
            gaps.extend(all.map(|(from, to)| (from.max(self.began), to.min(end))));
        }
        gaps.retain(|(from, to)| from < to);
        gaps.sort();
        gaps
    }
}

impl Track {
    /// A track for last writes. It exists at no time, so only the comparison that names it leads to its records.
    pub(crate) fn of_last_writes() -> Self {
        Self {
            dropped: Some(Wall(0)),
            ..Self::default()
        }
    }

    pub(crate) fn point_at(&self, time: Wall) -> Option<&Point> {
        self.points
            .iter()
            .take_while(|point| point.at <= time)
            .last()
    }

    fn complete(&self) -> Wall {
        self.points.last().map_or(Wall(0), |point| point.complete)
    }

    /// Notes that the feed is current. Without new lines, the last restore point holds for longer.
    pub(crate) fn add_point(&mut self, at: Wall, complete: Wall) {
        let (lines, complete) = (self.entry.lines, complete.max(self.complete()));
        let erasures = self.entry.erasures;
        match self.points.last_mut() {
            Some(last) if last.lines == lines => {
                last.complete = complete;
                last.erasures = erasures;
            }
            Some(_) | None => self.points.push(Point {
                lines,
                at,
                complete,
                erasures,
            }),
        }

        self.recent_points
            .pop_back_if(|(last, _)| last.lines == lines);
        let position = self.read_position.as_ref().unwrap_or(&self.entry.position);
        let point = self.points.last().map(|it| (*it, position.clone()));
        self.recent_points.extend(point);
        if self.recent_points.len() > RECENT_POINTS_MAX {
            self.recent_points.pop_front();
        }
    }
}

impl Point {
    pub(crate) fn valid_until(&self) -> Wall {
        Wall(self.complete.0 + PRECISION_MICROS)
    }
}

/// Makes a zstd frame with a checksum.
pub(crate) fn compress(text: &str) -> io::Result<Vec<u8>> {
    let mut frame = zstd::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
    frame.include_checksum(true)?;
    frame.set_pledged_src_size(Some(text.len() as u64))?;
    frame.write_all(text.as_bytes())?;
    frame.finish()
}

fn changed() -> io::Error {
    io::Error::other("it has changed")
}

fn with_path(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_point_holds_from_its_arrival_until_two_seconds_after_it_was_complete() {
        let second = |count: u64| Wall(count * 1_000_000);
        let mut track = Track::default();
        // Idle until 20, a slow reply at 25, and a region that is cut off at 27.
        for (lines, at, complete) in [
            (1, 10, 9),
            (1, 20, 19),
            (2, 25, 24),
            (3, 27, 0),
            (4, 29, 28),
        ] {
            track.entry.lines = lines;
            track.add_point(second(at), second(complete));
        }
        let lines =
            [9, 10, 24, 25, 28].map(|at| track.point_at(second(at)).map(|point| point.lines));
        assert_eq!(lines, [None, Some(1), Some(1), Some(2), Some(3)]);
        let header = Header {
            format: FORMAT_MAX,
            recipients: PublicKeys::default(),
            encrypted_sum: None,
            cluster: String::new(),
            description: Description::default(),
            release: String::new(),
            base: String::new(),
            number: 0,
            began: second(8),
            ended: second(30),
            left_out: BTreeSet::new(),
            tracks: [(0, track)].into(),
        };
        let gaps = [(8, 10), (21, 25), (26, 27), (27, 29)];
        assert_eq!(
            header.gaps(),
            gaps.map(|(from, to)| (second(from), second(to)))
        );
    }
}
