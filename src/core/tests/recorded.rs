//! Logs that were recorded at each cluster version still lead to the same rows. `tests/fixtures/README.md` describes the files.
//!
//! A replica may replay entries that another one has applied with an earlier release. Both must have equal state after each entry.

use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_consensus::Position;
use xxhash_rust::xxh3::Xxh3Default;

use crate::model::codec;
use crate::{ColumnFamily, Command, KeyspaceId, Memory, PartitionId, Read, Span, StateMachine};

/// The version of the encoding of commands.
const VERSION: u8 = 1;

#[test]
fn logs_of_http_keyspaces_lead_to_the_same_rows() {
    let files = [
        (
            include_str!("../../../tests/fixtures/level-1-logs.txt"),
            include_str!("../../../tests/fixtures/level-1-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/level-3-logs.txt"),
            include_str!("../../../tests/fixtures/level-3-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/level-4-logs.txt"),
            include_str!("../../../tests/fixtures/level-4-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/level-5-logs.txt"),
            include_str!("../../../tests/fixtures/level-5-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/level-7-logs.txt"),
            include_str!("../../../tests/fixtures/level-7-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/level-9-logs.txt"),
            include_str!("../../../tests/fixtures/level-9-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/level-10-logs.txt"),
            include_str!("../../../tests/fixtures/level-10-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/raised-http-logs.txt"),
            include_str!("../../../tests/fixtures/raised-http-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/rare-http-logs.txt"),
            include_str!("../../../tests/fixtures/rare-http-rows.txt"),
        ),
    ];
    check(0, &files);
}

#[test]
fn logs_of_redis_keyspaces_lead_to_the_same_rows() {
    let files = [
        (
            include_str!("../../../tests/fixtures/raised-redis-logs.txt"),
            include_str!("../../../tests/fixtures/raised-redis-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/rare-redis-logs.txt"),
            include_str!("../../../tests/fixtures/rare-redis-rows.txt"),
        ),
    ];
    check(PartitionId::ONLY, &files);
}

#[test]
fn logs_of_redis_keyspaces_with_partitions_lead_to_the_same_rows() {
    let files = [
        (
            include_str!("../../../tests/fixtures/level-9-redis-logs.txt"),
            include_str!("../../../tests/fixtures/level-9-redis-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/level-10-redis-logs.txt"),
            include_str!("../../../tests/fixtures/level-10-redis-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/raised-redis-partitions-logs.txt"),
            include_str!("../../../tests/fixtures/raised-redis-partitions-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/rare-redis-partitions-logs.txt"),
            include_str!("../../../tests/fixtures/rare-redis-partitions-rows.txt"),
        ),
    ];
    check(0x8001, &files);
}

#[test]
fn logs_of_tables_lead_to_the_same_rows() {
    let files = [
        (
            include_str!("../../../tests/fixtures/raised-tables-logs.txt"),
            include_str!("../../../tests/fixtures/raised-tables-rows.txt"),
        ),
        (
            include_str!("../../../tests/fixtures/rare-tables-logs.txt"),
            include_str!("../../../tests/fixtures/rare-tables-rows.txt"),
        ),
    ];
    check(0xC001, &files);
}

/// Replays logs in the partition with this index, and reports the first difference in each. Each file of logs comes with its hashes.
fn check(index: u16, files: &[(&str, &str)]) {
    let partition = PartitionId {
        keyspace: KeyspaceId(1),
        index,
    };

    let mut differences = Vec::new();
    for (file, (logs, hashes)) in files.iter().enumerate() {
        let logs = Vec::from_iter(logs.trim_end().split("\n\n"));
        assert_eq!(logs.len(), hashes.lines().count(), "file {file}");

        for (number, (log, hashes)) in logs.into_iter().zip(hashes.lines()).enumerate() {
            if let Err(difference) = replay(partition, log, hashes) {
                differences.push(format!("file {file}, log {number}: {difference}"));
            }
        }
    }
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}

/// Applies a log, and compares the digest and the hash of all rows after each entry.
fn replay(partition: PartitionId, log: &str, hashes: &str) -> Result<(), String> {
    let entries = Vec::from_iter(log.lines().filter(|line| !line.starts_with('#')));
    let hashes = Vec::from_iter(hashes.split(' '));
    assert_eq!(entries.len(), hashes.len());

    let mut store = Memory::default();
    let mut machine = StateMachine::open(partition, 1, &store).unwrap();
    for (line, hash) in entries.into_iter().zip(hashes) {
        let [term, index, root, encoded] = Vec::from_iter(line.split(' '))[..] else {
            panic!("no log entry: {line}");
        };
        let at = Position {
            term: term.parse().unwrap(),
            index: index.parse().unwrap(),
        };

        let encoded = bytes(encoded);
        let command: Command = codec::decode(VERSION, &encoded).unwrap();
        assert_eq!(codec::encode(VERSION, &command), encoded);

        // At this pace, many entries meet a conversion to head rows that is under way.
        machine.convert(1, &mut store).unwrap();
        machine.apply(at, &command, &mut store).unwrap();
        machine.save(&mut store);

        if format!("{:032x}", machine.digest().root()) != root {
            return Err(format!("the digest differs after {index}: {command:?}"));
        }
        if format!("{:016x}", hash_of_rows(&store)) != hash {
            return Err(format!("the rows differ after {index}: {command:?}"));
        }
    }
    Ok(())
}

fn hash_of_rows(store: &Memory) -> u64 {
    let mut hash = Xxh3Default::new();
    for family in ColumnFamily::ALL {
        let mut add_row = |name: &[u8], value: &Bytes| {
            hash.update(&[family as u8]);
            for part in [name, value.as_ref()] {
                hash.update(&(part.len() as u64).to_be_bytes());
                hash.update(part);
            }
            ControlFlow::Continue(())
        };
        store
            .range(family, &Span::prefix(&[]), &mut add_row)
            .unwrap();
    }
    hash.digest()
}

fn bytes(hex: &str) -> Vec<u8> {
    let starts = (0..hex.len()).step_by(2);
    let pairs = starts.map(|start| hex.get(start..start + 2).unwrap());
    pairs
        .map(|pair| u8::from_str_radix(pair, 16).unwrap())
        .collect()
}
