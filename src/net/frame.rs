//! Frames: the encoding of messages on a stream.
//!
//! A frame has a length (u32, little-endian, of the payload), a flags byte, and the payload: one or more messages, each a version
//! byte followed by postcard. The flags give the [`Encoding`] of the payload.
//! While a stream is busy, messages collect in one frame and are compressed together.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use sterna_core::codec::{self, CodingError};
use sterna_core::node::Message;

use super::Lane;
use super::compression::{Compressor, Decompressor, Encoding};

/// The version byte of an encoded message.
pub(super) const MESSAGE_VERSION: u8 = 1;
/// Longest payload, before and after compression. Enough for a record with a concurrent version of 12 MiB from each of ten regions.
pub(super) const FRAME_BYTES_MAX: usize = 128 << 20;
/// A frame of this length gets no further messages, so that the receiver can start to process it.
const FRAME_BYTES_FULL: usize = 32 << 10;
/// A message must fit into a frame that is almost full.
const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_MAX - FRAME_BYTES_FULL;
/// The highest offset in a frame at which a receiver accepts a message. Senders stop at [`FRAME_BYTES_FULL`].
const LAST_MESSAGE_AT_MAX: usize = 2 * FRAME_BYTES_FULL;
/// Commands and replies may consist of tiny elements, and cannot be divided. One byte of them takes up to this many in memory.
const LIST_MEMORY_FACTOR: usize = 64;
/// Enough for the longest of them: a reply of five million nulls.
const LIST_MEMORY_MAX: usize = 256 << 20;
const HEADER_BYTES: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a frame of {bytes} bytes is beyond the limit of {FRAME_BYTES_MAX}")]
    TooLong { bytes: usize },
    #[error("unknown flags {flags:#04x} in a frame")]
    Flags { flags: u8 },
    /// The payload does not decompress to the length that it claims.
    #[error("a compressed frame does not unpack")]
    Decompress,
    #[error("an empty frame")]
    Empty,
    /// A message begins after [`LAST_MESSAGE_AT_MAX`].
    #[error("a frame with too many messages")]
    TooManyMessages,
    #[error(
        "cannot decode a message ({0}): the peer may be of a later release, see `sterna upgrade status`"
    )]
    Message(#[from] CodingError),
}

/// Encoded frames that wait to be sent.
#[derive(Debug, Default)]
pub(super) struct FrameBuffer {
    bytes: BytesMut,
    /// The offset of the last frame, which may still grow.
    open: Option<usize>,
    /// The length of the last [`Self::take`], as a hint for the next allocation.
    last_taken: usize,
}

impl FrameBuffer {
    /// The length of all frames in bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a message. `bytes_max` limits the length of all frames, but an empty buffer takes any message that fits
    /// into a frame.
    pub(super) fn push(&mut self, message: &Message, bytes_max: usize) -> Result<(), DropReason> {
        let before = self.bytes.len();
        if before == 0 {
            self.bytes.reserve(self.last_taken.min(FRAME_BYTES_FULL));
        }
        let start = match self.open {
            Some(start) if before - start < FRAME_BYTES_FULL => start,
            Some(_) | None => {
                self.bytes.put_bytes(0, HEADER_BYTES);
                before
            }
        };
        let body = self.bytes.len();
        codec::encode_into(MESSAGE_VERSION, message, &mut self.bytes);
        let fits = if self.bytes.len() - body > MESSAGE_BYTES_MAX {
            Err(DropReason::TooLong)
        } else if before > 0 && self.bytes.len() > bytes_max {
            Err(DropReason::QueueFull)
        } else {
            Ok(())
        };
        if fits.is_ok() {
            self.open = Some(start);
            self.write_length(start);
        } else {
            self.bytes.truncate(before);
        }
        fits
    }

    pub(super) fn take(&mut self) -> Bytes {
        self.open = None;
        self.last_taken = self.bytes.len();
        std::mem::take(&mut self.bytes).freeze()
    }

    fn write_length(&mut self, start: usize) {
        let length = u32::try_from(self.bytes.len() - start - HEADER_BYTES);
        if let Some(to) = self.bytes.get_mut(start..start + 4) {
            to.copy_from_slice(&length.unwrap_or(u32::MAX).to_le_bytes());
        }
    }
}

/// Why a message was dropped instead of queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DropReason {
    NotConnected,
    QueueFull,
    /// The message does not fit into a frame.
    TooLong,
}

/// Compresses the frames of a [`FrameBuffer`], if that is worth it.
pub(super) fn compress(mut frames: Bytes, compressor: &mut Compressor) -> std::io::Result<Bytes> {
    if compressor.skips(frames.len().saturating_sub(HEADER_BYTES)) {
        return Ok(frames);
    }

    let mut out = Vec::new();
    while frames.len() >= HEADER_BYTES {
        let length = to_usize(frames.split_to(HEADER_BYTES).get_u32_le());
        let payload = frames.split_to(frames.len().min(length));

        let start = out.len();
        out.put_bytes(0, HEADER_BYTES);
        let encoding = compressor.compress(&payload, &mut out)?;

        let length = u32::try_from(out.len() - start - HEADER_BYTES).unwrap_or(u32::MAX);
        let mut header = out.get_mut(start..).unwrap_or_default();
        header.put_u32_le(length);
        header.put_u8(encoding as u8);
    }

    // QUIC keeps the allocation until it is acknowledged, but its windows count only the length.
    out.shrink_to_fit();
    Ok(out.into())
}

/// Reads frames from a stream. Buffers at most one frame, and what arrived together with its last bytes.
pub(super) struct FrameReader {
    bytes: BytesMut,
    zstd: Decompressor,
    lane: Lane,
}

impl FrameReader {
    pub(super) fn new(lane: Lane) -> std::io::Result<Self> {
        Ok(Self {
            bytes: BytesMut::new(),
            zstd: Decompressor::new(lane)?,
            lane,
        })
    }

    /// Adds the next bytes of the stream.
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends the messages of the next frame. Returns their size in memory or the length of the frame, whichever is larger. `None`
    /// if the frame is incomplete.
    ///
    /// # Errors
    /// The frame is invalid. Then the rest of the stream cannot be read.
    pub(super) fn next(
        &mut self,
        messages: &mut Vec<Message>,
    ) -> Result<Option<usize>, FrameError> {
        let Some((mut header, rest)) = self.bytes.split_at_checked(HEADER_BYTES) else {
            return Ok(None);
        };
        let length = to_usize(header.get_u32_le());
        let flags = header.get_u8();
        if length > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong { bytes: length });
        }
        let encoding = Encoding::of(flags)?;
        let Some(payload) = rest.get(..length) else {
            return Ok(None);
        };
        let lane = self.lane;
        let read = match encoding {
            Encoding::Plain => read_messages(payload, lane, messages)?,
            Encoding::Alone => read_messages(&self.zstd.alone(payload)?, lane, messages)?,
            Encoding::Streamed => read_messages(self.zstd.streamed(payload)?, lane, messages)?,
        };
        self.bytes.advance(HEADER_BYTES + length);
        Ok(Some(read))
    }
}

/// Decodes all messages of a frame. Returns their size in memory or the length of the frame, whichever is larger.
fn read_messages(
    payload: &[u8],
    lane: Lane,
    messages: &mut Vec<Message>,
) -> Result<usize, FrameError> {
    if payload.is_empty() {
        return Err(FrameError::Empty);
    }
    let limit = memory_max(payload.len(), lane);
    let mut memory = limit;
    let mut rest = payload;
    while !rest.is_empty() {
        if payload.len() - rest.len() > LAST_MESSAGE_AT_MAX {
            return Err(FrameError::TooManyMessages);
        }
        let message;
        (message, rest) = codec::decode_within(MESSAGE_VERSION, rest, &mut memory)?;
        messages.push(message);
        memory = memory.saturating_sub(size_of::<Message>());
    }
    Ok(payload.len().max(limit - memory))
}

/// The most memory that the messages of a frame may take.
fn memory_max(bytes: usize, lane: Lane) -> usize {
    let for_lists = if lane == Lane::Requests {
        bytes
            .saturating_mul(LIST_MEMORY_FACTOR)
            .min(LIST_MEMORY_MAX)
    } else {
        0
    };
    codec::memory_max(bytes) + for_lists
}

fn to_usize(length: u32) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use sterna_core::Outcome;
    use sterna_core::evaluation::{Reply, TaskOutcome};
    use sterna_core::node::{Answer, SnapshotChunk};

    use crate::tests::harness::{large, small};

    use super::*;

    fn read_all(bytes: &[u8], step: usize) -> Result<Vec<Message>, FrameError> {
        let mut reader = FrameReader::new(Lane::Consensus).unwrap();
        let mut messages = Vec::new();
        for piece in bytes.chunks(step) {
            reader.extend(piece);
            while reader.next(&mut messages)?.is_some() {}
        }
        Ok(messages)
    }

    #[test]
    fn messages_round_trip_plain_and_compressed() {
        let sent: Vec<Message> = (0..200u8)
            .map(|id| large(u32::from(id), vec![id; usize::from(id) * 20]))
            .collect();
        let mut buffer = FrameBuffer::default();
        for message in &sent {
            buffer.push(message, usize::MAX).unwrap();
        }
        let plain = buffer.take();
        let compressor = &mut Compressor::new(Lane::Consensus, true).unwrap();
        let compressed = compress(plain.clone(), compressor).unwrap();
        assert!(compressed.len() * 5 < plain.len(), "{}", compressed.len());
        for step in [1, 7, 1400, usize::MAX] {
            assert_eq!(read_all(&plain, step).unwrap(), sent);
            assert_eq!(read_all(&compressed, step).unwrap(), sent);
        }
    }

    #[test]
    fn compression_adds_at_most_its_headers_to_random_data() {
        let mut rng = fastrand::Rng::with_seed(1);
        let value = (0..5000).map(|_| rng.u8(..)).collect();
        let mut buffer = FrameBuffer::default();
        buffer.push(&large(1, value), usize::MAX).unwrap();
        let plain = buffer.take();
        let compressor = &mut Compressor::new(Lane::Consensus, true).unwrap();
        let compressed = compress(plain.clone(), compressor).unwrap();
        // The headers of the stream, and of a block.
        assert!(compressed.len() <= plain.len() + 6 + 3);
    }

    #[test]
    fn queue_refuses_beyond_its_limit_but_takes_one_of_any_size() {
        let mut buffer = FrameBuffer::default();
        buffer.push(&large(1, vec![1; 5000]), 1000).unwrap();
        let before = buffer.len();
        assert_eq!(
            buffer.push(&large(2, vec![1]), 1000),
            Err(DropReason::QueueFull)
        );
        assert_eq!(buffer.len(), before);
        let mut buffer = FrameBuffer::default();
        let giant = large(1, vec![1; MESSAGE_BYTES_MAX]);
        assert_eq!(buffer.push(&giant, usize::MAX), Err(DropReason::TooLong));
        assert_eq!(buffer.len(), 0);
        let large = large(1, vec![1; 16 << 20]);
        buffer.push(&large, 1000).unwrap();
        assert_eq!(read_all(&buffer.take(), 1 << 20).unwrap(), vec![large]);
    }

    #[test]
    fn frame_beyond_the_limit_is_refused_by_its_header() {
        let mut frame = BytesMut::new();
        frame.put_u32_le(u32::try_from(FRAME_BYTES_MAX).unwrap() + 1);
        frame.put_u8(0);
        let error = read_all(&frame, 5).unwrap_err();
        assert!(matches!(error, FrameError::TooLong { .. }), "{error}");
    }

    #[test]
    fn bomb_is_refused() {
        let bomb = zstd::bulk::compress(&vec![0; FRAME_BYTES_MAX * 2], 1).unwrap();
        for claimed in [100u32, u32::MAX] {
            let mut frame = BytesMut::new();
            frame.put_u32_le(u32::try_from(bomb.len() + 4).unwrap());
            frame.put_u8(Encoding::Alone as u8);
            frame.put_u32_le(claimed);
            frame.extend_from_slice(&bomb);
            assert!(read_all(&frame, usize::MAX).is_err());
        }
    }

    /// Returns the error for a compressed payload, and the memory that was allocated to find it.
    fn refused(payload: &[u8]) -> (FrameError, u64) {
        let compressed = zstd::bulk::compress(payload, 1).unwrap();
        let mut frame = BytesMut::new();
        frame.put_u32_le(u32::try_from(compressed.len() + 4).unwrap());
        frame.put_u8(Encoding::Alone as u8);
        frame.put_u32_le(u32::try_from(payload.len()).unwrap());
        frame.extend_from_slice(&compressed);
        assert!(frame.len() < 20_000, "{} bytes", frame.len());
        let mut error = None;
        let read = || error = read_all(&frame, usize::MAX).err();
        let spent = allocation_counter::measure(read).bytes_max;
        (error.unwrap(), spent)
    }

    #[test]
    fn many_tiny_messages_are_no_bomb() {
        let one = codec::encode(MESSAGE_VERSION, &small(1));
        let payload = one.repeat(FRAME_BYTES_MAX / one.len());
        let (error, spent) = refused(&payload);
        assert!(matches!(error, FrameError::TooManyMessages), "{error}");
        assert!(spent < 2 * FRAME_BYTES_MAX as u64, "{spent} bytes");
    }

    #[test]
    fn empty_items_are_no_bomb() {
        let items = vec![(0, Bytes::new(), Bytes::new()); 5 << 20];
        let Message::Snapshot(SnapshotChunk { partition, .. }) = large(1, Vec::new()) else {
            panic!();
        };
        let message = Message::Snapshot(SnapshotChunk {
            partition,
            chunk: 1,
            applied: 0,
            items,
            end: None,
        });
        let payload = codec::encode(MESSAGE_VERSION, &message);
        let (error, spent) = refused(&payload);
        assert!(
            matches!(error, FrameError::Message(CodingError::Memory)),
            "{error}"
        );
        // A list takes up to three times its length while it grows.
        let limit = 4 * codec::memory_max(payload.len());
        assert!(spent < u64::try_from(limit).unwrap(), "{spent} bytes");
    }

    #[test]
    fn the_longest_reply_is_decoded() {
        let nulls = vec![Reply::Null; (14 << 20) / Reply::SIZE_MIN];
        let outcome = Outcome::Evaluated(TaskOutcome::Replies(vec![Reply::Array(nulls)]));
        let answer = Box::new(Answer::Done(outcome));
        let message = Message::Response {
            id: 1,
            answer,
            keyspace: None,
        };

        let payload = codec::encode(MESSAGE_VERSION, &message);
        let mut messages = Vec::new();
        read_messages(&payload, Lane::of(&message), &mut messages).unwrap();
        assert!(messages == [message]);
    }

    #[test]
    fn random_frames_never_panic() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        for _ in 0..20_000 {
            let length = rng.usize(0..60);
            let mut frame = BytesMut::new();
            frame.put_u32_le(u32::try_from(length).unwrap());
            frame.put_u8(rng.u8(0..4));
            frame.put_u8(MESSAGE_VERSION);
            frame.extend((0..length).map(|_| rng.u8(..)));
            drop(read_all(&frame, usize::MAX));
        }
    }
}
