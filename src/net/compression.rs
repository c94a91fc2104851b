//! Compresses the payloads of frames with zstd.
//!
//! Short payloads have little to gain by themselves, but resemble earlier ones. So those of a lane are the
//! pieces of one endless zstd frame. A long payload is compressed alone, which allows a larger window.
//!
//! The stream of changes looks so far back that a large value which is sent again costs little more than what has changed in it.

use std::io;

use bytes::{Buf as _, BufMut as _};
use zstd::bulk;
use zstd::stream::raw::{
    CParameter, DParameter, Decoder, Encoder, InBuffer, Operation as _, OutBuffer,
};

use super::Lane;
use super::frame::{FRAME_BYTES_MAX, FrameError};

/// The fastest level, because every change is compressed.
const ZSTD_LEVEL: i32 = 1;
/// More than zstd adds to a streamed payload.
const OVERHEAD_BYTES_MAX: usize = 512;
/// Shorter payloads are not worth compressing.
const BYTES_MIN: usize = 256;
/// The same for a stream between regions, where bytes cost more.
const REMOTE_BYTES_MIN: usize = 24;
/// Between zones, a longer payload stays plain, because heartbeats would wait for its compression.
const ZONE_BYTES_MAX: usize = 2 << 20;
/// Between zones, compression is judged after so many bytes. It pays if it has saved an eighth.
const SAMPLE_BYTES: usize = 32 << 10;
/// If it does not pay, it pauses for this multiple of the sample.
const PAUSE_FACTOR: usize = 32;

/// The sizes of a lane's stream.
#[derive(Clone, Copy)]
struct StreamSizes {
    window_log: u32,
    /// The longest payload that joins the stream.
    payload_bytes_max: usize,
}

impl StreamSizes {
    /// Small, because each lane of each peer has a window.
    const USUAL: Self = Self {
        window_log: 16,
        payload_bytes_max: 64 << 10,
    };
    /// Takes each segment of a link, and remembers a value of 1 MiB while as many other bytes pass.
    const CHANGES: Self = Self {
        window_log: 21,
        payload_bytes_max: 640 << 10,
    };

    fn of(lane: Lane) -> Self {
        if lane == Lane::Changes {
            Self::CHANGES
        } else {
            Self::USUAL
        }
    }
}

/// The form of a payload. Its number is the flags byte of the frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Encoding {
    Plain = 0,
    /// The uncompressed length (u32, little-endian), and a zstd frame.
    Alone = 1,
    /// The next whole blocks of the lane's zstd frame.
    Streamed = 2,
}

impl Encoding {
    pub(super) fn of(flags: u8) -> Result<Self, FrameError> {
        let mut all = [Self::Plain, Self::Alone, Self::Streamed].into_iter();
        all.find(|it| *it as u8 == flags)
            .ok_or(FrameError::Flags { flags })
    }
}

/// The sending side of a lane.
pub(super) struct Compressor {
    alone: bulk::Compressor<'static>,
    stream: Encoder<'static>,
    sizes: StreamSizes,
    bytes_min: usize,
    /// `None` between regions, where each payload is tried.
    sample: Option<Sample>,
}

/// Finds out whether compression pays, so that values which are compressed already cost little time.
#[derive(Default)]
struct Sample {
    plain_bytes: usize,
    sent_bytes: usize,
    paused_for_bytes: usize,
}

impl Sample {
    fn skips(&mut self, bytes: usize) -> bool {
        let is_paused = self.paused_for_bytes > 0;
        self.paused_for_bytes = self.paused_for_bytes.saturating_sub(bytes);
        is_paused
    }

    fn add(&mut self, plain_bytes: usize, sent_bytes: usize) {
        self.plain_bytes += plain_bytes;
        self.sent_bytes += sent_bytes;
        if self.plain_bytes < SAMPLE_BYTES {
            return;
        }

        let full = std::mem::take(self);
        if full.sent_bytes > full.plain_bytes / 8 * 7 {
            self.paused_for_bytes = full.plain_bytes.saturating_mul(PAUSE_FACTOR);
        }
    }
}

impl Compressor {
    pub(super) fn new(lane: Lane, is_remote: bool) -> io::Result<Self> {
        let sizes = StreamSizes::of(lane);
        let mut stream = Encoder::new(ZSTD_LEVEL)?;
        stream.set_parameter(CParameter::WindowLog(sizes.window_log))?;
        if lane == Lane::Changes {
            // The tables of the fastest level remember only the last few KiB.
            stream.set_parameter(CParameter::EnableLongDistanceMatching(true))?;
        }

        let bytes_min = if is_remote {
            REMOTE_BYTES_MIN
        } else {
            BYTES_MIN
        };
        Ok(Self {
            alone: bulk::Compressor::new(ZSTD_LEVEL)?,
            stream,
            sizes,
            bytes_min,
            sample: (!is_remote).then(Sample::default),
        })
    }

    /// Whether so many bytes should be sent as they are. They count towards the end of a pause.
    pub(super) fn skips(&mut self, bytes: usize) -> bool {
        bytes < self.bytes_min || self.sample.as_mut().is_some_and(|it| it.skips(bytes))
    }

    /// Appends a payload to `out`, in the form that it returns. The peer must get all results, in order.
    pub(super) fn compress(&mut self, payload: &[u8], out: &mut Vec<u8>) -> io::Result<Encoding> {
        if self.sample.is_some() && payload.len() > ZONE_BYTES_MAX {
            out.extend_from_slice(payload);
            return Ok(Encoding::Plain);
        }

        let start = out.len();
        let encoding = if payload.len() <= self.sizes.payload_bytes_max {
            continue_stream(&mut self.stream, payload, out)?;
            Encoding::Streamed
        } else {
            self.compress_alone(payload, out)
        };

        if let Some(sample) = &mut self.sample {
            sample.add(payload.len(), out.len() - start);
        }
        Ok(encoding)
    }

    fn compress_alone(&mut self, payload: &[u8], out: &mut Vec<u8>) -> Encoding {
        let start = out.len();
        out.put_u32_le(u32::try_from(payload.len()).unwrap_or(u32::MAX));
        let body = out.len();

        // The buffer is shorter than the payload, so zstd fails if compression does not help.
        out.resize(start + payload.len(), 0);
        let buffer = out.get_mut(body..).unwrap_or_default();
        if let Ok(written) = self.alone.compress_to_buffer(payload, buffer) {
            out.truncate(body + written);
            return Encoding::Alone;
        }

        out.truncate(start);
        out.extend_from_slice(payload);
        Encoding::Plain
    }
}

fn continue_stream(stream: &mut Encoder<'_>, payload: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let mut input = InBuffer::around(payload);
    loop {
        out.reserve(payload.len() + OVERHEAD_BYTES_MAX);
        let end = out.len();
        let mut output = OutBuffer::around_pos(out, end);

        stream.run(&mut input, &mut output)?;
        if input.pos() == payload.len() && stream.flush(&mut output)? == 0 {
            return Ok(());
        }
    }
}

/// The receiving side of a lane.
pub(super) struct Decompressor {
    alone: bulk::Decompressor<'static>,
    /// Created with the first streamed payload, which many lanes never get.
    stream: Option<Decoder<'static>>,
    sizes: StreamSizes,
    /// The last streamed payload.
    plain: Vec<u8>,
}

impl Decompressor {
    pub(super) fn new(lane: Lane) -> io::Result<Self> {
        Ok(Self {
            alone: bulk::Decompressor::new()?,
            stream: None,
            sizes: StreamSizes::of(lane),
            plain: Vec::new(),
        })
    }

    /// Decodes [`Encoding::Alone`].
    pub(super) fn alone(&mut self, mut payload: &[u8]) -> Result<Vec<u8>, FrameError> {
        let length = payload
            .try_get_u32_le()
            .map_err(|_short| FrameError::Decompress)?;
        let bytes = usize::try_from(length).unwrap_or(usize::MAX);
        if bytes > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong { bytes });
        }

        let mut plain = Vec::with_capacity(bytes);
        match self.alone.decompress_to_buffer(payload, &mut plain) {
            Ok(written) if written == bytes => Ok(plain),
            Ok(_) | Err(_) => Err(FrameError::Decompress),
        }
    }

    /// Decodes [`Encoding::Streamed`].
    pub(super) fn streamed(&mut self, payload: &[u8]) -> Result<&[u8], FrameError> {
        match self.continue_stream(payload) {
            Ok(read)
                if read == payload.len() && self.plain.len() <= self.sizes.payload_bytes_max =>
            {
                Ok(&self.plain)
            }
            Ok(_) | Err(_) => Err(FrameError::Decompress),
        }
    }

    /// Returns how much of the payload it has read.
    fn continue_stream(&mut self, payload: &[u8]) -> io::Result<usize> {
        let stream = if let Some(stream) = &mut self.stream {
            stream
        } else {
            let stream = self.stream.insert(Decoder::new()?);
            stream.set_parameter(DParameter::WindowLogMax(self.sizes.window_log))?;
            stream
        };

        // One byte more than a sender may use: while there is room, zstd holds nothing back.
        self.plain.clear();
        self.plain.reserve_exact(self.sizes.payload_bytes_max + 1);

        let mut input = InBuffer::around(payload);
        stream.run(&mut input, &mut OutBuffer::around(&mut self.plain))?;
        Ok(input.pos())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW_LOG: u32 = StreamSizes::USUAL.window_log;
    const STREAMED_BYTES_MAX: usize = StreamSizes::USUAL.payload_bytes_max;

    fn random(rng: &mut fastrand::Rng, bytes: usize) -> Vec<u8> {
        (0..bytes).map(|_| rng.u8(..)).collect()
    }

    #[test]
    fn payloads_of_all_sizes_arrive_whole_and_at_once() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut sender = Compressor::new(Lane::Consensus, true).unwrap();
        let mut receiver = Decompressor::new(Lane::Consensus).unwrap();

        for _ in 0..400 {
            let sizes = [
                1,
                rng.usize(1..2_000),
                rng.usize(1..90_000),
                STREAMED_BYTES_MAX,
                STREAMED_BYTES_MAX + 1,
            ];
            let bytes = rng.choice(sizes).unwrap();
            let period = rng.choice([1, 300, bytes]).unwrap();
            let payload = &random(&mut rng, period).repeat(bytes / period + 1)[..bytes];

            let mut sent = Vec::new();
            let received = match sender.compress(payload, &mut sent).unwrap() {
                Encoding::Plain => sent,
                Encoding::Alone => receiver.alone(&sent).unwrap(),
                Encoding::Streamed => receiver.streamed(&sent).unwrap().to_vec(),
            };
            assert!(received == payload, "{bytes} bytes");
        }
    }

    #[test]
    fn a_repeated_payload_costs_little() {
        let payload = random(&mut fastrand::Rng::with_seed(1), 1_000);
        let mut sender = Compressor::new(Lane::Consensus, true).unwrap();
        let mut sent = Vec::new();
        for _ in 0..2 {
            let encoding = sender.compress(&payload, &mut sent).unwrap();
            assert_eq!(encoding, Encoding::Streamed);
        }
        assert!(sent.len() <= 1_050, "{}", sent.len());
    }

    #[test]
    fn a_small_change_of_a_large_value_costs_little() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut sender = Compressor::new(Lane::Changes, true).unwrap();
        let mut receiver = Decompressor::new(Lane::Changes).unwrap();
        let mut send = |segment: &[u8]| {
            let mut sent = Vec::new();
            sender.compress(segment, &mut sent).unwrap();
            assert!(receiver.streamed(&sent).unwrap() == segment);
            sent.len()
        };

        let mut value = random(&mut rng, 1_000_000);
        assert!(value.chunks(8 << 10).map(&mut send).sum::<usize>() > 1_000_000);

        for segment_bytes in [32 << 10, 256 << 10, StreamSizes::CHANGES.payload_bytes_max].repeat(3)
        {
            send(&random(&mut rng, 500_000));
            value[rng.usize(..1_000_000)] ^= 1;
            value.extend(b"one more line");

            let bytes: usize = value.chunks(segment_bytes).map(&mut send).sum();
            assert!(bytes < 2_000, "{bytes} in segments of {segment_bytes}");
        }
    }

    #[test]
    fn between_zones_compression_pauses_while_it_does_not_pay() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut sender = Compressor::new(Lane::Consensus, false).unwrap();
        let mut is_tried = |payload: &[u8]| {
            !sender.skips(payload.len()) && sender.compress(payload, &mut Vec::new()).is_ok()
        };

        let of_random = (0..3_000).filter(|_| is_tried(&random(&mut rng, 1_024)));
        assert_eq!(of_random.count(), 96);
        let of_text = (0..3_000).filter(|_| is_tried(&[b'a'; 1_024]));
        assert!(of_text.count() > 2_800);
    }

    #[test]
    fn a_stream_may_not_ask_for_more_memory() {
        for (window_log, bytes) in [
            (WINDOW_LOG, STREAMED_BYTES_MAX + 1),
            (WINDOW_LOG, 1 << 24),
            (WINDOW_LOG + 1, 100),
        ] {
            let mut stream = Encoder::new(ZSTD_LEVEL).unwrap();
            stream
                .set_parameter(CParameter::WindowLog(window_log))
                .unwrap();
            let mut sent = Vec::new();
            continue_stream(&mut stream, &vec![0; bytes], &mut sent).unwrap();

            assert!(
                Decompressor::new(Lane::Consensus)
                    .unwrap()
                    .streamed(&sent)
                    .is_err()
            );
        }
    }
}
