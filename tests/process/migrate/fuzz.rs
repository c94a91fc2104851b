//! No input makes the parser panic, or allocate by a length that it has not seen the bytes for.

use std::fs;
use std::ops::ControlFlow;

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop_oneof};
use proptest::sample::{Index, select};
use proptest::test_runner::TestRunner;
use sterna_wire::rdb::{self, Event, Rebuild};

use super::data::fill_with;
use super::server::{Server, programs};

/// Far more than the largest string of the files, and far less than a damaged length would ask for.
const MEMORY_MAX: u64 = 2 << 20;

/// Reads a file and makes its commands. Returns whether it is valid.
fn read(mut bytes: &[u8]) -> bool {
    let length = bytes.len() as u64;
    let mut result = Ok(());
    let memory = allocation_counter::measure(|| {
        let mut rebuild = Rebuild::new("key".into());
        result = rdb::read_file(&mut bytes, &mut |event| {
            if let Event::Element(element) = event {
                rebuild.add(element, &mut drop);
            }
            ControlFlow::Continue(())
        });
    });
    assert!(memory.bytes_max < MEMORY_MAX, "{memory:?}");
    result
        .map_err(|error| assert!(error.offset <= length))
        .is_ok()
}

fn runner(cases: u32) -> TestRunner {
    TestRunner::new(ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    })
}

/// Any byte, but often one that begins a long length or a special encoding.
fn byte() -> impl proptest::strategy::Strategy<Value = u8> {
    prop_oneof![
        any::<u8>(),
        0..30_u8,
        select(&[0x7f, 0x80, 0x81, 0xc3, 0xf0, 0xfe, 0xff][..])
    ]
}

#[test]
fn changed_and_cut_snapshots_are_refused() {
    for program in programs() {
        for compression in ["yes", "no"] {
            let source = Server::start(&program, &["--rdbcompression", compression], None);
            let mut client = source.client();
            fill_with(&mut client, 30);
            // Nearly all changes would hit their long strings.
            client.script("redis.call('del', unpack(redis.call('keys', '*long*')))");
            let whole = fs::read(source.save()).unwrap();
            assert!(read(&whole));
            let damage = (vec((any::<Index>(), byte()), 1..4), any::<Index>());
            let run = runner(500).run(&damage, |(changes, cut)| {
                assert!(!read(&whole[..cut.index(whole.len())]));
                let mut changed = whole.clone();
                // The version stays, because an early one has no checksum.
                for (at, byte) in changes {
                    *at.get_mut(&mut changed[9..]) = byte;
                }
                assert_eq!(read(&changed), changed == whole);
                Ok(())
            });
            run.unwrap();
        }
    }
}

#[test]
fn random_values_of_each_type_are_refused() {
    let value = (
        select(&["REDIS0014", "VALKEY080"][..]),
        0..30_u8,
        vec(byte(), 0..200),
    );
    let run = runner(3_000).run(&value, |(header, kind, bytes)| {
        assert!(!read(
            &[header.as_bytes(), &[kind, 1, b'k'], &bytes].concat()
        ));
        Ok(())
    });
    run.unwrap();
}
