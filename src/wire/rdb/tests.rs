//! Encodings that the installed Redis may not write. `tests/process/migrate` reads the files of real servers.

use std::ops::ControlFlow;

use super::packed::Listpack;
use super::write::{put_length, put_string};
use super::{
    CHECKSUM, Element, Event, ExpiringHash, FILE_END, Problem, Result, read_file, split_payload,
};

const REDIS: &str = "REDIS0012";

/// A snapshot with one key.
fn snapshot(header: &str, kind: u8, value: &[u8]) -> Vec<u8> {
    let mut file = [header.as_bytes(), &[kind, 1, b'k'], value, &[FILE_END]].concat();
    file.extend(CHECKSUM.checksum(&file).to_le_bytes());
    file
}

fn read(mut file: &[u8]) -> Result<Vec<Element>> {
    let mut elements = Vec::new();
    let read = read_file(&mut file, &mut |event| {
        if let Event::Element(element) = event {
            elements.push(element);
        }
        ControlFlow::Continue(())
    });
    read.map(|()| elements).map_err(|error| error.problem)
}

fn string(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_string(bytes, &mut out);
    out
}

fn field(name: &str, value: &str) -> Element {
    Element::Field(name.to_owned().into(), value.to_owned().into())
}

#[test]
fn the_deadlines_of_fields_are_read_in_each_encoding() {
    let (mut absolute, mut relative, mut valkey) = (vec![3], vec![3], vec![3]);
    let mut packed = Listpack::default();
    for (name, expires) in [(b'a', 500_u16), (b'b', 501), (b'c', 0)] {
        let pair = [1, name, 1, b'v'];
        put_length(expires.into(), &mut absolute);
        absolute.extend(pair);
        put_length(expires.saturating_sub(499).into(), &mut relative);
        relative.extend(pair);
        valkey.extend(pair);
        valkey.extend(i64::to_le_bytes(if expires == 0 {
            -1
        } else {
            expires.into()
        }));
        packed.string(&[name]);
        packed.string(b"v");
        packed.integer(expires.into());
    }
    let packed = string(&packed.join(&Listpack::default()));
    let with_earliest = |value: &[u8]| [&500_u64.to_le_bytes(), value].concat();
    let expiring = |name: &'static str, at| Element::ExpiringField(name.into(), "v".into(), at);
    let all = [expiring("a", 500), expiring("b", 501), field("c", "v")];
    for file in [
        snapshot("VALKEY080", 22, &valkey),
        snapshot(REDIS, 22, &absolute),
        snapshot(REDIS, 23, &packed),
        snapshot(REDIS, 24, &with_earliest(&relative)),
        snapshot(REDIS, 25, &with_earliest(&packed)),
    ] {
        assert_eq!(read(&file).unwrap(), all, "{file:?}");
    }

    let encoding = ExpiringHash { earliest: 500 };
    let mut fields = Vec::new();
    for (name, deadline) in [(b"a", Some(500)), (b"b", Some(501)), (b"c", None)] {
        encoding.put_field(name, b"v", deadline, &mut fields);
    }
    let payload = encoding.payload(3, &fields);
    assert_eq!(
        split_payload(&payload),
        Some((24, &with_earliest(&relative)[..], 12))
    );
}

#[test]
fn the_time_of_use_that_redis_enterprise_writes_is_skipped() {
    let file = b"REDIS0012\x6b\x7f\xff\0\x01k\x01v\xff\0\0\0\0\0\0\0\0";
    assert_eq!(read(file).unwrap(), [Element::Text("v".into())]);
}

#[test]
fn a_zipmap_is_read() {
    let long = "x".repeat(256);
    let zipmap = [
        b"\x02\x01a\x01\x02v??\x01b\xfe\0\x01\0\0\0",
        long.as_bytes(),
        b"\xff",
    ];
    let found = read(&snapshot(REDIS, 9, &string(&zipmap.concat())));
    assert_eq!(found.unwrap(), [field("a", "v"), field("b", &long)]);
}

#[test]
fn a_file_with_the_right_checksum_is_not_called_damaged() {
    for kind in [6, 16, 99, 246] {
        let mut file = snapshot(REDIS, kind, b"\x03new");
        assert!(matches!(read(&file), Err(Problem::Unsupported)));
        file[14] ^= 1;
        assert!(read(&file).unwrap_err().to_string().contains("damaged"));
    }
}

#[test]
fn only_the_mark_of_a_transfer_may_follow_a_snapshot() {
    for (byte, count, is_valid) in [(b'a', 40, true), (b'a', 41, false), (b'*', 40, false)] {
        let file = [snapshot(REDIS, 0, b"\x01v"), vec![byte; count]].concat();
        assert_eq!(read(&file).is_ok(), is_valid);
    }
}
