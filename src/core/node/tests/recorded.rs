//! The messages that the previous release sends are understood, and written in the same way. `tests/fixtures/README.md` says how they were
//! recorded.

use data_encoding::HEXLOWER;

use super::*;
use crate::model::codec;

const MESSAGES: &str = include_str!("../../../../tests/fixtures/level-11-messages.txt");
const RARE_MESSAGES: &str = include_str!("../../../../tests/fixtures/rare-messages.txt");
/// The version of the encoding of messages.
const VERSION: u8 = 1;

#[test]
fn recorded_messages_are_understood() {
    assert!(MESSAGES.lines().count() > 100);

    for line in MESSAGES.lines().chain(RARE_MESSAGES.lines()) {
        let encoded = HEXLOWER.decode(line.as_bytes()).unwrap();
        let decoded: Message = codec::decode(VERSION, &encoded).expect(line);
        assert_eq!(codec::encode(VERSION, &decoded), encoded, "{decoded:?}");
    }
}
