//! Decides how each command of a request runs, and refuses those that need a connection.

use bytes::Bytes;
use sterna_core::evaluation::Statement;
use sterna_dispatch::{BlockTimeout, CROSS_SLOT, block_timeout};
use sterna_evaluator::{check, find};

use crate::api::commands::{KeysCommand, key_refusal};
use crate::api::{Api, NodeHandle};

use super::{Command, Runner};

/// The evaluator has these commands, but they act on a connection.
const NEED_CONNECTION: [&str; 3] = ["select", "unwatch", "watch"];
/// An error quotes this much of an unknown command's name.
const QUOTED_BYTES_MAX: usize = 64;

/// How a command of a pipeline runs.
#[derive(Debug)]
pub(super) enum Step {
    /// In a batch with its neighbours.
    Batched,
    /// In a batch of its own, which takes many attempts.
    Flush,
    /// On this node, which knows the subscribers. Holds the lowercase name.
    Publish(&'static str),
    AllKeys(KeysCommand),
}

impl Runner<'_> {
    /// How a command of a pipeline runs, or its refusal.
    pub(super) fn step<N: NodeHandle>(
        &self,
        command: &Command,
        api: &Api<N>,
    ) -> Result<Step, Bytes> {
        let command = command.as_ref().map_err(Bytes::clone)?;
        let name = available_name(command)?;
        let is_queued = false;
        if let Some(text) = key_refusal(command, is_queued, self.slots(api), self.sender.caller) {
            return Err(text);
        }

        if let Some(on_keys) = KeysCommand::of(name.as_bytes(), command, self.sender.caller) {
            return Ok(Step::AllKeys(on_keys));
        }
        match block_timeout(command) {
            BlockTimeout::None if name.ends_with("publish") => Ok(Step::Publish(name)),
            BlockTimeout::None => Ok(Step::Batched),
            BlockTimeout::Flush => Ok(Step::Flush),
            // Nobody would notice in time that the client has gone, and what the command pops would be lost.
            BlockTimeout::Limited(_) | BlockTimeout::Unlimited => Err(format!(
                "ERR '{name}' cannot block over HTTP: use a command that does not wait, or a Redis connection"
            )
            .into()),
        }
    }

    /// The statement of a transaction, unless one of its commands is refused.
    pub(super) fn transaction<N: NodeHandle>(
        &self,
        commands: Vec<Command>,
        api: &Api<N>,
    ) -> Result<Statement, Bytes> {
        let slots = self.slots(api);
        let is_queued = true;
        let mut queued = Vec::new();

        for command in commands {
            let checked = command.as_ref().map_err(Bytes::clone).and_then(|command| {
                available_name(command)?;
                key_refusal(command, is_queued, slots, self.sender.caller).map_or(Ok(()), Err)
            });
            let command = command.unwrap_or_default();
            self.record_arrival(&command, checked.as_ref().err(), api);

            if let Err(text) = checked {
                let start = b"EXECABORT Transaction discarded because of: ";
                return Err([&start[..], &text].concat().into());
            }
            queued.push(command);
        }

        let transaction = Statement {
            database: 0,
            watched: Some(Vec::new()),
            commands: queued,
        };
        if slots.count > 1 && !slots.suits_partitions(&transaction) {
            return Err(CROSS_SLOT.into());
        }
        Ok(transaction)
    }
}

/// The lowercase name of a command, if a leader can evaluate it.
pub(super) fn known_name(name: &[u8]) -> Option<&'static str> {
    find(name).map(|found| found.name)
}

/// The lowercase name of a command, if it works without a connection and has the right number of arguments.
fn available_name(command: &[Bytes]) -> Result<&'static str, Bytes> {
    let name = command.first().map_or(&[][..], |name| name);
    if known_name(name).is_some_and(|known| !NEED_CONNECTION.contains(&known)) {
        return check(command).map(|found| found.name);
    }

    let quoted = String::from_utf8_lossy(name.get(..QUOTED_BYTES_MAX).unwrap_or(name));
    Err(format!(
        "ERR unknown command '{quoted}' over HTTP: it does not exist, or it needs a Redis connection, as subscriptions do"
    )
    .into())
}
