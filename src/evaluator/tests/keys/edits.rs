//! Edits of large strings.

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::state::Patch;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{Region, Regions, batch, pipeline, words};

fn set(region: &mut Region, value: &[u8]) {
    let command = vec!["SET".into(), "k".into(), Bytes::copy_from_slice(value)];
    region.finish(NOW, &pipeline([command]));
}

fn logged_bytes(region: &mut Region, command: &str) -> usize {
    region.run(NOW, command);
    region.logged_bytes
}

#[test]
fn an_edit_logs_only_what_it_changes() {
    const LENGTH: usize = 1 << 20;

    for command in [
        "APPEND k xy",
        "SETRANGE k 500000 xy",
        "SETRANGE k 2000000 xy",
        "SETBIT k 4000001 0",
        "BITFIELD k INCRBY u8 0 1 INCRBY u8 8000000 1",
    ] {
        let mut regions = Regions::with_version(CLUSTER_VERSION);
        set(&mut regions.a, &vec![b'a'; LENGTH]);
        let bytes = logged_bytes(&mut regions.a, command);
        assert!(bytes < 256, "{command}: {bytes}");

        let mut old = Regions::with_version(CLUSTER_VERSION_MIN);
        set(&mut old.a, &vec![b'a'; LENGTH]);
        assert!(logged_bytes(&mut old.a, command) > LENGTH, "{command}");
    }
}

/// The leader's cache answers from its own copy, so only a new leader, another region and a backup show what was stored.
#[test]
fn random_edits_are_stored_as_their_region_has_seen_them() {
    for seed in 0..300 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);

        let mut regions = Regions::new(Sizes::DEFAULT);
        let length = rng.usize(Patch::STRING_BYTES_MIN - 2..3 * Patch::STRING_BYTES_MIN);
        set(&mut regions.a, &vec![b'a'; length]);

        for _ in 0..10 {
            let commands = (0..rng.usize(1..4)).map(|_| {
                let offset = rng.usize(..2 * length);
                let text = "b".repeat(rng.usize(1..100));
                words(&match rng.u8(..12) {
                    0..3 => format!("APPEND k {text}"),
                    3..6 => format!("SETRANGE k {offset} {text}"),
                    6..9 => format!("SETBIT k {} {}", 8 * offset + 2, rng.u8(..2)),
                    9 => format!("SET k {} KEEPTTL", "a".repeat(offset + 1)),
                    10 => "EXPIRE k 1000".to_owned(),
                    _ => "DEL k".to_owned(),
                })
            });
            let commands = Vec::from_iter(commands);

            match rng.u8(..4) {
                0 => regions.a.lag(),
                1 => regions.a.catch_up(),
                _ => {}
            }
            regions.a.finish(NOW, &pipeline(commands));
        }

        regions.a.catch_up();
        let seen = regions.a.finish(NOW, &batch(0, "GET k"));
        regions.exchange();

        let Regions { a, b, .. } = regions;
        for mut region in [a.copy(), a.restored(NOW), b] {
            assert_eq!(region.finish(NOW, &batch(0, "GET k")), seen);
        }
    }
}
