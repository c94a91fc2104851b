//! Consumer groups on streams that have left the cache.

use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{Region, Regions, pipeline, words};

const ENTRIES: usize = 20_000;
const STREAMS: usize = 8;

/// The reply to a command, and how many records were read for it.
fn reads(region: &mut Region, command: &str) -> (String, usize) {
    region.reads.set(0);
    (region.run(NOW, command), region.reads.get())
}

/// Streams from `s0` on, of which the cache holds only the last few. The group `g` has got the first half of each.
fn half_read_streams() -> Regions {
    let mut regions = Regions::new(Sizes::DEFAULT.with_cache(14 << 20));
    for stream in 0..STREAMS {
        let entries = (1..=ENTRIES).map(|id| words(&format!("XADD s{stream} {id} f v")));
        regions.a.finish(NOW, &pipeline(entries));

        regions.a.run(NOW, &format!("XGROUP CREATE s{stream} g 0"));
        let first_half = format!("XREADGROUP GROUP g me COUNT 10000 NOACK STREAMS s{stream} >");
        regions.a.run(NOW, &first_half);
    }
    regions
}

#[test]
fn consumers_read_little_of_evicted_streams() {
    let mut regions = half_read_streams();

    for (command, expected) in [
        ("XREADGROUP GROUP g me COUNT 1 STREAMS @ >", "@ 10001-0 f v"),
        ("XREADGROUP GROUP g me COUNT 1 STREAMS @ >", "@ 10002-0 f v"),
        ("XREADGROUP GROUP g me COUNT 1 STREAMS @ 0", "@ 10001-0 f v"),
        ("XACK @ g 10001", "1"),
        ("XCLAIM @ g you 0 10002", "10002-0 f v"),
        ("XAUTOCLAIM @ g me 0 0 JUSTID", "0-0 10002-0"),
        ("XPENDING @ g", "1 10002-0 10002-0 me 1"),
        ("XADD @ 30000 f v", "30000-0"),
        ("XLEN @", "20001"),
        ("XRANGE @ 15000 + COUNT 1", "15000-0 f v"),
        ("XREAD COUNT 1 STREAMS @ 15000", "@ 15001-0 f v"),
    ] {
        for stream in 0..STREAMS {
            let with_key = |text: &str| text.replace('@', &format!("s{stream}"));
            let command = with_key(command);

            let (reply, reads) = reads(&mut regions.a, &command);
            assert_eq!(reply.trim_end(), with_key(expected), "{command}");
            assert!(reads < 50, "{command} has read {reads} records");
        }
    }
}

#[test]
fn consumers_that_work_through_evicted_streams_load_each_entry_about_once() {
    let mut regions = half_read_streams();

    for _ in 0..ENTRIES / 2 / 500 {
        for stream in 0..STREAMS {
            let command = format!("XREADGROUP GROUP g me COUNT 500 NOACK STREAMS s{stream} >");
            let (reply, reads) = reads(&mut regions.a, &command);
            assert_eq!(reply.matches(" f v").count(), 500);
            assert!(reads < 1_000, "{command} has read {reads} records");
        }
    }
    assert_eq!(regions.a.take_reloads(), 0);
}

#[test]
fn a_consumer_of_an_evicted_stream_gets_a_late_entry() {
    let mut regions = half_read_streams();
    regions.b.run(NOW, "XADD s0 5000-1 late v");
    regions.exchange();

    let (reply, reads) = reads(&mut regions.a, "XREADGROUP GROUP g me COUNT 2 STREAMS s0 >");
    assert_eq!(reply, "s0 5000-1 late v 10001-0 f v");
    assert!(reads < 50, "{reads}");
}

/// A command on one of a few streams. Ids rise with the step, so those of a region that was cut off arrive late.
fn random_command(step: u64, rng: &mut fastrand::Rng) -> String {
    let key = format!("s{}", rng.u8(..6));
    let group = format!("g{}", rng.u8(..2));
    let consumer = format!("c{}", rng.u8(..2));
    let (id, count) = (rng.u64(..=step), rng.u8(1..4));

    match rng.u8(..100) {
        0..45 => format!("XADD {key} {step} f v"),
        45..68 => format!("XREADGROUP GROUP {group} {consumer} COUNT {count} STREAMS {key} >"),
        68..73 => format!("XREADGROUP GROUP {group} {consumer} COUNT {count} STREAMS {key} {id}"),
        73..78 => format!("XAUTOCLAIM {key} {group} {consumer} 0 {id} COUNT {count}"),
        78..81 => format!(
            "XCLAIM {key} {group} {consumer} 0 {id} {} {}",
            id + 1,
            id + 2
        ),
        81..85 => format!("XACK {key} {group} {id} {} {}", id + 1, id + 2),
        85..88 => format!("XGROUP CREATE {key} {group} 0 MKSTREAM"),
        88 => format!("XGROUP SETID {key} {group} {id}"),
        89 => format!("XDEL {key} {id} {} {}", id + 1, id + 2),
        90 => format!("XTRIM {key} MAXLEN 25"),
        91 => format!("XTRIM {key} MINID {}", id / 4),
        92 => format!("XINFO GROUPS {key}"),
        93 => format!("XINFO CONSUMERS {key} {group}"),
        94..97 => format!("XRANGE {key} {id} + COUNT {count}"),
        97 => format!("XPENDING {key} {group}"),
        _ => format!("XLEN {key}"),
    }
}

#[test]
fn evictions_change_no_reply_to_a_consumer() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);

    for _ in 0..4 {
        let mut small = Regions::new(Sizes::TINY);
        let mut whole = Regions::new(Sizes::TINY.with_cache(usize::MAX));

        for step in 1..1_200 {
            let command = random_command(step, &mut rng);
            let (is_in_a, has_exchange) = (rng.u8(..4) > 0, rng.u8(..20) == 0);

            // This loads all of each stream in the regions that never evict one.
            let key = command
                .split(' ')
                .find(|word| word.starts_with('s'))
                .unwrap();
            for region in [&mut whole.a, &mut whole.b] {
                region.run(NOW + 1_000 * step, &format!("XINFO STREAM {key}"));
            }

            let [found, expected] = [&mut small, &mut whole].map(|regions| {
                if has_exchange {
                    regions.settle();
                }
                let region = if is_in_a {
                    &mut regions.a
                } else {
                    &mut regions.b
                };

                region.run(NOW + 1_000 * step, &command)
            });
            assert_eq!(found, expected, "step {step}: {command}");
        }
    }
}
