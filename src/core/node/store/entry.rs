//! The bytes of a log entry: a command, and from cluster version 12 on perhaps the replies that a later leader may be asked for.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::evaluation::TaskOutcome;
use crate::model::codec::{self, CodingError};
use crate::request::attempt::AttemptId;
use crate::state::Command;

/// The version of an entry that has only a command.
const COMMAND_VERSION: u8 = 1;
/// The version of an entry whose command is followed by replies.
const REPLIES_VERSION: u8 = 2;
/// The version of the encoding of a logged outcome.
const OUTCOME_VERSION: u8 = 1;

/// Says that an entry has the effects of an attempt of [`Task::LoggedCommands`](crate::evaluation::Task::LoggedCommands).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LoggedReply {
    pub(crate) attempt: AttemptId,
    /// `None` if the outcome was too large, or not final yet. It stays encoded, because replicas apply the entry without it.
    outcome: Option<Bytes>,
}

impl LoggedReply {
    pub(crate) fn new(attempt: AttemptId, outcome: Option<&TaskOutcome>) -> Self {
        let outcome = outcome.map(|it| codec::encode(OUTCOME_VERSION, it).into());
        Self { attempt, outcome }
    }

    /// The outcome of the attempt, if the entry has it.
    pub(crate) fn outcome(&self) -> Option<TaskOutcome> {
        codec::decode_stored(OUTCOME_VERSION, self.outcome.as_ref()?).ok()
    }

    /// Keeps the outcome only if it fits into `room`, in bytes, which it then reduces.
    pub(crate) fn fit_into(&mut self, room: &mut usize) {
        self.outcome.take_if(|encoded| encoded.len() > *room);
        *room -= self.size();
    }

    fn size(&self) -> usize {
        self.outcome.as_ref().map_or(0, Bytes::len)
    }
}

/// Encodes a command, as it is stored and sent.
pub fn encode(command: &Command) -> Bytes {
    let mut encoded = BytesMut::with_capacity(command.size_hint());
    codec::encode_into(COMMAND_VERSION, command, &mut encoded);
    encoded.freeze()
}

/// Encodes a command with the replies to the attempts whose effects it has.
pub(crate) fn encode_with_replies(command: &Command, replies: &[LoggedReply]) -> Bytes {
    if replies.is_empty() {
        return encode(command);
    }

    let reply_bytes: usize = replies.iter().map(|it| it.size() + 32).sum();
    let mut encoded = BytesMut::with_capacity(command.size_hint() + reply_bytes);
    codec::encode_into(REPLIES_VERSION, &(command, replies), &mut encoded);
    encoded.freeze()
}

pub(crate) fn decode(encoded: &[u8]) -> Result<Command, CodingError> {
    decode_with_replies(encoded).map(|(command, _)| command)
}

pub(crate) fn decode_with_replies(
    encoded: &[u8],
) -> Result<(Command, Vec<LoggedReply>), CodingError> {
    if encoded.first() == Some(&REPLIES_VERSION) {
        return codec::decode_stored(REPLIES_VERSION, encoded);
    }

    let command = codec::decode_stored(COMMAND_VERSION, encoded)?;
    Ok((command, Vec::new()))
}
