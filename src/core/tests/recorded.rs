//! Log entries and messages that were recorded at each cluster version are still understood, and still written in the same way.
//!
//! Logs come from `sterna-region-simulator --record`, messages from `sterna-cluster-simulator --record`. Recorded files never
//! change; a new cluster version gets new ones.

use std::fmt::Write as _;

use super::*;
use crate::model::codec;
use crate::node::Message;

const LOGS: [&str; 7] = [
    include_str!("../../../tests/fixtures/level-1-logs.txt"),
    include_str!("../../../tests/fixtures/level-3-logs.txt"),
    include_str!("../../../tests/fixtures/level-4-logs.txt"),
    include_str!("../../../tests/fixtures/level-5-logs.txt"),
    include_str!("../../../tests/fixtures/level-7-logs.txt"),
    include_str!("../../../tests/fixtures/level-9-logs.txt"),
    include_str!("../../../tests/fixtures/level-10-logs.txt"),
];
/// The logs of [`REDIS_PARTITION`].
const REDIS_LOGS: [&str; 2] = [
    include_str!("../../../tests/fixtures/level-9-redis-logs.txt"),
    include_str!("../../../tests/fixtures/level-10-redis-logs.txt"),
];
const MESSAGES: [&str; 7] = [
    include_str!("../../../tests/fixtures/level-1-messages.txt"),
    include_str!("../../../tests/fixtures/level-3-messages.txt"),
    include_str!("../../../tests/fixtures/level-4-messages.txt"),
    include_str!("../../../tests/fixtures/level-5-messages.txt"),
    include_str!("../../../tests/fixtures/level-6-messages.txt"),
    include_str!("../../../tests/fixtures/level-9-messages.txt"),
    include_str!("../../../tests/fixtures/level-10-messages.txt"),
];

/// The partition of the simulator's Redis clients.
const REDIS_PARTITION: PartitionId = PartitionId {
    index: 0x8001,
    ..PARTITION
};

/// The version of the encoding of commands and messages.
const VERSION: u8 = 1;

fn bytes(hex: &str) -> Vec<u8> {
    let digits: Vec<char> = hex.chars().collect();
    let pairs = digits.chunks(2).map(|pair| pair.iter().collect::<String>());
    pairs
        .map(|pair| u8::from_str_radix(&pair, 16).unwrap())
        .collect()
}

/// Replicas of different releases apply the same log, and must have equal state after each entry.
#[test]
fn recorded_logs_lead_to_the_same_state() {
    replay(PARTITION, &LOGS);
}

#[test]
fn recorded_logs_of_redis_keys_lead_to_the_same_state() {
    replay(REDIS_PARTITION, &REDIS_LOGS);
}

fn replay(partition: PartitionId, files: &[&str]) {
    let mut wrong = String::new();
    let logs = files.iter().flat_map(|logs| logs.trim_end().split("\n\n"));
    for (number, log) in logs.enumerate() {
        let mut store = Memory::default();
        let mut machine = StateMachine::open(partition, 1, &store).unwrap();
        for line in log.lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            let [term, index, root, command] = fields[..] else {
                panic!("{line}");
            };
            let command = bytes(command);
            let decoded: Command = codec::decode(VERSION, &command).unwrap();
            assert_eq!(codec::encode(VERSION, &decoded), command);
            let at = Position {
                term: term.parse().unwrap(),
                index: index.parse().unwrap(),
            };
            machine.apply(at, &decoded, &mut store).unwrap();
            machine.save(&mut store);
            if format!("{:032x}", machine.digest().root()) != root {
                writeln!(wrong, "log {number}, after {index}: {decoded:?}").unwrap();
                break;
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn recorded_messages_are_understood() {
    for line in MESSAGES.iter().flat_map(|messages| messages.lines()) {
        let message = bytes(line);
        let decoded: Message = codec::decode(VERSION, &message).unwrap();
        assert_eq!(codec::encode(VERSION, &decoded), message);
    }
}
