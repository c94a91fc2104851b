//! Writes lines to keyspaces for Redis clients, as commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::Consistency;
use sterna_core::evaluation::{Program, Step};
use sterna_wire::Blob;
use sterna_wire::line::{Deleted, Line};

use crate::api::error::{Error, ErrorKind};
use crate::api::node_handle::NodeHandle;
use crate::api::objects::Answer;
use crate::api::operations::Api;
use crate::api::request::RequestContext;

use super::write::{IndexedLine, expiry, unclear};

/// A program gets no further lines after so many commands, or bytes.
const COMMANDS_FULL: usize = 500;
/// Clients can select so many databases.
const DATABASES: u8 = 16;
/// See [`COMMANDS_FULL`].
const BYTES_FULL: usize = 2 << 20;

impl<N: NodeHandle> Api<N> {
    /// Writes lines in their order, some with each program.
    pub(super) async fn write_object_lines(
        &self,
        lines: Vec<IndexedLine>,
        request: &RequestContext<'_>,
    ) -> BTreeMap<usize, Result<(), Error>> {
        let mut outcomes = BTreeMap::new();
        let (mut steps, mut owners, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (index, line) in &lines {
            let commands = request
                .caller
                .check_key(&line.key.0)
                .and_then(|()| commands(line));
            let commands = match commands {
                Ok(commands) => commands,
                Err(error) => {
                    outcomes.insert(*index, Err(error));
                    continue;
                }
            };
            for command in commands {
                bytes += command.iter().map(Bytes::len).sum::<usize>();
                owners.push((*index, line.deleted.is_some()));
                steps.push(Step {
                    database: line.database.unwrap_or(0),
                    watched: None,
                    commands: vec![command],
                });
            }
            if steps.len() >= COMMANDS_FULL || bytes >= BYTES_FULL {
                bytes = 0;
                let (steps, owners) = (std::mem::take(&mut steps), std::mem::take(&mut owners));
                self.write_steps(steps, owners, request, &mut outcomes)
                    .await;
            }
        }
        self.write_steps(steps, owners, request, &mut outcomes)
            .await;
        outcomes
    }

    /// `owners` has the line of each step, and whether it deletes something.
    async fn write_steps(
        &self,
        steps: Vec<Step>,
        owners: Vec<(usize, bool)>,
        request: &RequestContext<'_>,
        outcomes: &mut BTreeMap<usize, Result<(), Error>>,
    ) {
        if steps.is_empty() {
            return;
        }
        let program = Program {
            protocol: 2,
            access: request.caller.program_access(),
            may_wait: false,
            steps: steps.into(),
        };
        let request = RequestContext {
            consistency: Some(Consistency::Regional),
            ..request.clone()
        };
        let reply = self.evaluate(program, &request).await;
        let mut reply =
            match reply.and_then(|reply| reply.replies().ok_or_else(Error::wrong_answer)) {
                Ok(reply) => reply,
                Err(error) => {
                    let failed = owners.into_iter();
                    outcomes.extend(failed.map(|(index, _)| (index, Err(error.clone()))));
                    return;
                }
            };
        for (index, is_deletion) in owners {
            let outcome = match Answer::take(&mut reply) {
                // What is of another type is not there.
                Some(Answer::Failed(text)) if is_deletion && text.starts_with(b"WRONGTYPE") => {
                    Ok(())
                }
                Some(Answer::Failed(text)) => {
                    let text = String::from_utf8_lossy(&text).into_owned();
                    Err(Error::new(ErrorKind::Unsupported, text))
                }
                Some(_) => Ok(()),
                None => Err(Error::wrong_answer()),
            };
            // A line may need several commands.
            let known = outcomes.entry(index).or_insert(Ok(()));
            if known.is_ok() {
                *known = outcome;
            }
        }
    }
}

/// The commands that write a line.
fn commands(line: &Line) -> Result<Vec<Vec<Bytes>>, Error> {
    let key = &line.key.0;
    if line.database.is_some_and(|database| database >= DATABASES) {
        return Err(Error::new(
            ErrorKind::Unsupported,
            "databases have numbers up to 15",
        ));
    }
    let command = |name: &'static str, arguments: &[&Bytes]| {
        let arguments = arguments.iter().copied().cloned();
        let start = [Bytes::from_static(name.as_bytes()), key.clone()];
        start.into_iter().chain(arguments).collect::<Vec<Bytes>>()
    };
    let text = |text: &Option<String>| text.clone().map(Bytes::from);
    let item = Bytes::from_static(b"ITEM");
    let (member, field) = (line.member.as_ref(), line.field.as_ref());
    let (at, id) = (text(&line.at), text(&line.id));
    let place_entry = |id: &Bytes, fields: &[Blob]| {
        let origin = line
            .origin
            .map(|origin| ["ORIGIN".into(), origin.to_string().into()]);
        let mut command = command("PLACE", &[]);
        command.extend(origin.into_iter().flatten());
        command.extend(["ENTRY".into(), id.clone()]);
        command.extend(fields.iter().map(|Blob(text)| text.clone()));
        command
    };
    if let Some(deleted) = line.deleted {
        return Ok(match (deleted, member, field) {
            (Deleted::Member, Some(Blob(member)), _) => {
                vec![command("SREM", &[member]), command("ZREM", &[member])]
            }
            (Deleted::Value | Deleted::Counter, _, Some(Blob(field))) => {
                vec![command("HDEL", &[field])]
            }
            // It deletes only strings.
            (Deleted::Value | Deleted::Counter, _, None) => vec![command("GETDEL", &[])],
            (Deleted::Item, ..) => {
                vec![command("PLACE", &[&item, &at.ok_or_else(unclear)?])]
            }
            (Deleted::Entry, ..) => vec![place_entry(&id.ok_or_else(unclear)?, &[])],
            (Deleted::Expiry, ..) => vec![command("PERSIST", &[])],
            (Deleted::Key | Deleted::Set | Deleted::Map, ..) => vec![command("DEL", &[])],
            (Deleted::Member, None, _) => return Err(unclear()),
        });
    }
    let counter = line.counter.map(|sum| Bytes::from(sum.to_string()));
    let value = line.value.as_ref().map(|Blob(value)| value.clone());
    let sibling = line.siblings.as_ref().and_then(|siblings| siblings.first());
    let value = value
        .or(counter)
        .or(sibling.map(|Blob(value)| value.clone()));
    let expires = expiry(line)?.map(|at| Bytes::from((at.0 / 1000).to_string()));
    let mut commands = match (&value, member, field) {
        (Some(value), None, None) => match &at {
            Some(at) => vec![command("PLACE", &[&item, at, value])],
            None => vec![command("SET", &[value])],
        },
        (Some(value), None, Some(Blob(field))) => vec![command("HSET", &[field, value])],
        (None, Some(Blob(member)), None) => match text(&line.score) {
            Some(score) => vec![command("ZADD", &[&score, member])],
            None => vec![command("SADD", &[member])],
        },
        (None, None, None) => match (&line.entry, &id) {
            (Some(fields), Some(id)) => vec![place_entry(id, fields)],
            _ if expires.is_some() => Vec::new(),
            _ => return Err(unclear()),
        },
        _ => return Err(unclear()),
    };
    if let Some(expires) = &expires {
        commands.push(command("PEXPIREAT", &[expires]));
    }
    Ok(commands)
}
