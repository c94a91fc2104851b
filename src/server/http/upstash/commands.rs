//! Reads the commands in the body of a request. A command is a JSON list of its name and its arguments.

use std::fmt::Display;

use bytes::Bytes;
use serde::de::IgnoredAny;
use sterna_dispatch::COMMAND_BYTES_MAX;
use sterna_wire::RawJson;

use crate::api::commands::{Command, size};
use crate::api::{Budget, ErrorKind};
use crate::http::problem::{Code, Problem};
use crate::http::request::body::{BodyLimit, BufferedBody};
use crate::http::request::unread_body::RequestBody;
use crate::node::Permit;

use super::Form;

const BODY_LIMIT: BodyLimit = BodyLimit::new(COMMAND_BYTES_MAX, "request");
/// Ten times as many as the client for JavaScript puts into an automatic pipeline.
const COMMANDS_MAX: usize = 10_000;
/// With more arguments than this, even empty ones exceed the size limit.
const ARGUMENTS_MAX: usize = COMMAND_BYTES_MAX / size_of::<Bytes>();

/// Reads the commands of a request. The permit covers their memory.
pub(super) async fn read(
    body: RequestBody,
    form: Form,
    budget: &Budget,
) -> Result<(Vec<Command>, Option<Permit>), Problem> {
    let BufferedBody { bytes, mut permit } = BODY_LIMIT.read(body, budget).await?;
    let (commands, memory_bytes) = parse(&bytes, form)?;

    // The commands take the place of the body.
    if let Some(permit) = &mut permit {
        permit.merge(budget.reserve(memory_bytes.saturating_sub(permit.amount()))?);
    }
    Ok((commands, permit))
}

/// Returns the commands, and the memory that they take.
fn parse(body: &[u8], form: Form) -> Result<(Vec<Command>, usize), Problem> {
    let body = str::from_utf8(body).map_err(|why| malformed(form, &why))?;
    let (count, list) = checked_list(body, form)?;

    let texts = match form {
        Form::Single => vec![list],
        Form::Pipeline | Form::Transaction if count > COMMANDS_MAX => {
            let message = format!("a request may have at most {COMMANDS_MAX} commands: split it");
            return Err(Problem::new(ErrorKind::TooManyParts, message));
        }
        Form::Pipeline | Form::Transaction => list.elements().collect(),
    };

    let mut commands = Vec::with_capacity(texts.len());
    let mut memory_bytes = 0;
    for text in texts {
        if !text.get().starts_with('[') {
            return Err(malformed(form, &"each command must be a list"));
        }

        let arguments = Vec::from_iter(text.elements().take(ARGUMENTS_MAX + 1));
        let command = command(&arguments);

        memory_bytes += size(command.iter().flatten());
        if arguments.len() > ARGUMENTS_MAX || memory_bytes > COMMAND_BYTES_MAX {
            let message =
                "the commands take more than 16 MiB, with 32 bytes for each argument: split them";
            return Err(Problem::new(ErrorKind::ValueSize, message));
        }
        commands.push(command);
    }
    Ok((commands, memory_bytes))
}

/// Checks that the body is a list, and counts its elements without keeping them.
fn checked_list(body: &str, form: Form) -> Result<(usize, RawJson<'_>), Problem> {
    let parsed = RawJson::parse_as::<Vec<IgnoredAny>>(body);
    let (elements, list) = parsed.map_err(|why| malformed(form, &why))?;

    Ok((elements.len(), list))
}

/// A wrong argument fails only its own command, because an automatic pipeline joins commands that have nothing to do with each other.
fn command(arguments: &[RawJson<'_>]) -> Command {
    if arguments.is_empty() {
        return Err("ERR the command is empty: begin it with its name".into());
    }

    let parsed = arguments.iter().map(|argument| {
        let text = argument.get();
        match text.bytes().next() {
            // JavaScript sends half of a surrogate pair if it has cut a string there. That is valid as bytes, but not as a `String`.
            Some(b'"') => serde_json::from_str(text).map_err(|why| format!("ERR {why}").into()),
            Some(b'n' | b'[' | b'{') | None => Err(Bytes::from_static(
                b"ERR an argument must be a string, a number or a boolean. JavaScript sends null for undefined, NaN and Infinity",
            )),
            // A number keeps its digits, however many.
            Some(_) => Ok(Bytes::copy_from_slice(text.as_bytes())),
        }
    });
    parsed.collect()
}

fn malformed(form: Form, why: &dyn Display) -> Problem {
    let expected = match form {
        Form::Single => r#"a command, such as ["GET", "key"]"#,
        Form::Pipeline | Form::Transaction => r#"a list of commands, such as [["GET", "key"]]"#,
    };
    Problem::new(Code::BadBody, format!("the body is not {expected}: {why}"))
}
