//! Commands that may take long, and so are not pipelined with others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::{Program, Reply, Step};
use sterna_core::{Feature, Time, Wall};
use sterna_evaluator::{Blocks, find};

use crate::circumstances::Circumstances;

/// The leader lets a program wait for at most two seconds, so that the connection can look whether its client is still there.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a command may wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Patience {
    /// It does not wait, or its timeout is wrong.
    None,
    /// So long.
    Limited(Duration),
    /// Without a limit.
    Endless,
    /// It waits for nothing, but deletes page by page until it is finished.
    Flush,
}

/// A blocking command that is under way.
#[derive(Debug)]
pub(crate) struct Blocked {
    timeout: Option<Duration>,
    began: Option<(Time, Wall)>,
    /// See [`last_ids`]. Empty once they are replaced.
    last_ids: Vec<(usize, Bytes)>,
    /// The replies to the first steps of their [`query`].
    found_ids: Vec<Reply>,
    has_waited: bool,
    /// Its last attempt has ended without a reply.
    may_be_woken: bool,
}

/// What one attempt carries.
pub(crate) struct Share {
    pub(crate) program: Program,
    /// For a blocking command: since when its client waits.
    pub(crate) since: Option<Wall>,
    /// How long it may wait.
    pub(crate) wait: Duration,
}

impl Share {
    /// For a program that does not block. A flush may wait for keys that are being trimmed.
    pub(crate) fn of(program: Program) -> Self {
        Self {
            wait: if program.may_wait {
                WAIT_MAX
            } else {
                Duration::ZERO
            },
            since: None,
            program,
        }
    }
}

/// How a blocking command goes on.
pub(crate) enum Next {
    Send(Share),
    /// With [`Operation::StopWaiting`](sterna_core::Operation::StopWaiting), whose result does not matter.
    StopWaiting(Wall),
    /// It has ended without taking anything.
    Reply(Reply),
}

impl Blocked {
    pub(crate) fn new(program: &Program, timeout: Option<Duration>) -> Self {
        Self {
            timeout,
            began: None,
            last_ids: last_ids(program),
            found_ids: Vec::new(),
            has_waited: false,
            may_be_woken: false,
        }
    }

    /// Whether it knows what it waits for.
    pub(crate) fn has_last_ids(&self) -> bool {
        self.last_ids.is_empty()
    }

    /// Decides the next attempt. The last one, after the timeout, does not wait.
    pub(crate) fn next(&mut self, program: &mut Program, now: &Circumstances) -> Next {
        let (began, since) = *self.began.get_or_insert((now.now, now.wall));
        if let Some(left @ [_, ..]) = self.last_ids.get(self.found_ids.len()..) {
            return Next::Send(Share::of(query(program, left)));
        }
        if let Some(reply) = &now.unblocked {
            // The leader may have woken it for an element that another client must get now.
            if std::mem::take(&mut self.may_be_woken) && Feature::Fences.is_in(now.level) {
                return Next::StopWaiting(since);
            }
            return Next::Reply(reply.clone());
        }
        let left = self
            .timeout
            .map(|it| it.saturating_sub(now.now.since(began)));
        let wait = match left {
            _ if now.is_stopping => Duration::ZERO,
            Some(left) => left.min(WAIT_MAX),
            None => WAIT_MAX,
        };
        program.may_wait = !wait.is_zero();
        Next::Send(Share {
            program: program.clone(),
            since: Some(since),
            wait,
        })
    }

    /// An attempt has got these replies. Returns those for the client.
    pub(crate) fn on_replies(&mut self, program: &mut Program, replies: Vec<Reply>) -> Vec<Reply> {
        if !self.has_last_ids() {
            self.found_ids.extend(replies);
            if self.found_ids.len() >= self.last_ids.len() {
                let last_ids = std::mem::take(&mut self.last_ids);
                replace(program, &last_ids, &self.found_ids);
            }
            return Vec::new();
        }
        self.may_be_woken = replies.is_empty();
        self.has_waited |= self.may_be_woken;
        if self.has_waited {
            after_wait(program, replies)
        } else {
            replies
        }
    }
}

/// How long this command may wait.
pub fn patience(command: &[Bytes]) -> Patience {
    let found = command.first().and_then(|name| find(name));
    let (timeout, unit) = match found.map_or(Blocks::Never, |found| found.blocks) {
        Blocks::ForLastArgument => (command.last(), 1.0),
        Blocks::ForFirstArgument => (command.get(1), 1.0),
        Blocks::ForOption => (block_option(command), 0.001),
        Blocks::UntilFinished => return Patience::Flush,
        Blocks::Never => return Patience::None,
    };
    let timeout = timeout.and_then(|text| std::str::from_utf8(text).ok()?.parse::<f64>().ok());
    match timeout.and_then(|count| Duration::try_from_secs_f64(count * unit).ok()) {
        None => Patience::None,
        Some(Duration::ZERO) => Patience::Endless,
        Some(timeout) => Patience::Limited(timeout),
    }
}

/// The value of `BLOCK` in `XREAD` or `XREADGROUP`. A group or consumer may have the name of an option.
fn block_option(command: &[Bytes]) -> Option<&Bytes> {
    let mut arguments = command.iter();
    loop {
        match arguments.next()?.to_ascii_lowercase().as_slice() {
            b"block" => return arguments.next(),
            b"group" => _ = arguments.nth(1),
            b"streams" => return None,
            _ => {}
        }
    }
}

/// The places of `$`, the last id, in an `XREAD`, with the keys for which they stand. They must be replaced before the program waits,
/// because it is evaluated again after it was woken.
fn last_ids(program: &Program) -> Vec<(usize, Bytes)> {
    let Some(Step { commands, .. }) = program.steps.last() else {
        return Vec::new();
    };
    let command = commands.first().map_or(&[][..], Vec::as_slice);
    let is = |index: usize, word: &[u8]| {
        let argument = command.get(index);
        argument.is_some_and(|argument| argument.eq_ignore_ascii_case(word))
    };
    let streams = (1..command.len()).find(|index| is(*index, b"streams"));
    let Some(first) = streams.filter(|_| is(0, b"xread")).map(|index| index + 1) else {
        return Vec::new();
    };
    let count = (command.len() - first) / 2;
    let ids = (first + count..command.len()).filter(|index| is(*index, b"$"));
    ids.filter_map(|index| Some((index, command.get(index - count)?.clone())))
        .collect()
}

/// The program that finds out the last ids.
fn query(program: &Program, last_ids: &[(usize, Bytes)]) -> Program {
    let step = |(_, key): &(usize, Bytes)| Step {
        database: program.steps.last().map_or(0, |step| step.database),
        watched: None,
        commands: vec![vec![
            "XREVRANGE".into(),
            key.clone(),
            "+".into(),
            "-".into(),
            "COUNT".into(),
            "1".into(),
        ]],
    };
    Program {
        steps: last_ids.iter().map(step).collect(),
        ..program.clone()
    }
}

/// Replaces the last ids by those in the replies to [`query`]. Those with an error stay, and lead to the same error again.
fn replace(program: &mut Program, last_ids: &[(usize, Bytes)], replies: &[Reply]) {
    let step = Arc::make_mut(&mut program.steps).last_mut();
    let Some(command) = step.and_then(|step| step.commands.first_mut()) else {
        return;
    };
    for ((index, _), reply) in last_ids.iter().zip(replies) {
        if let (Reply::Array(entries), Some(argument)) = (reply, command.get_mut(*index)) {
            *argument = entries
                .first()
                .and_then(id_of)
                .unwrap_or_else(|| "0-0".into());
        }
    }
}

/// The replies to a program that has waited. If the stream or group of an `XREADGROUP` has gone meanwhile, Redis says so.
fn after_wait(program: &Program, mut replies: Vec<Reply>) -> Vec<Reply> {
    let name = program
        .steps
        .last()
        .and_then(|step| step.commands.first()?.first());
    if name.is_some_and(|name| name.eq_ignore_ascii_case(b"xreadgroup"))
        && let Some(Reply::Error(text)) = replies.last_mut()
    {
        if text.starts_with(b"NOGROUP") {
            *text = "NOGROUP the consumer group this client was blocked on no longer exists".into();
        } else if text.starts_with(b"WRONGTYPE") {
            *text = "UNBLOCKED the stream key no longer exists".into();
        }
    }
    replies
}

fn id_of(entry: &Reply) -> Option<Bytes> {
    let Reply::Array(entry) = entry else {
        return None;
    };
    let Reply::Bulk(id) = entry.first()? else {
        return None;
    };
    Some(id.clone())
}

#[cfg(test)]
mod tests {
    use sterna_core::evaluation::Access;

    use super::*;

    #[test]
    fn the_names_of_a_group_and_its_consumer_are_no_options() {
        let command = "XREADGROUP GROUP streams block BLOCK 2000 STREAMS k >";
        let command: Vec<Bytes> = command.split(' ').map(Bytes::from).collect();
        let expected = Patience::Limited(Duration::from_secs(2));
        assert_eq!(patience(&command), expected);
    }

    #[test]
    fn last_ids_are_replaced_before_a_program_waits() {
        let command = "XREAD BLOCK 0 STREAMS a b wrong c $ 5 $ $";
        let step = Step {
            database: 3,
            watched: None,
            commands: vec![command.split(' ').map(Bytes::from).collect()],
        };
        let mut program = Program {
            protocol: 2,
            access: Access::default(),
            may_wait: false,
            steps: [step].into(),
        };
        let found = last_ids(&program);
        let query = query(&program, &found);
        assert_eq!((query.steps.len(), query.steps[0].database), (3, 3));
        assert_eq!(query.steps[2].commands[0][1], "c");
        let entries = Reply::Array(vec![Reply::bulks(["1-7".into()])]);
        let replies = [entries, Reply::Error("WRONGTYPE".into()), Reply::bulks([])];
        replace(&mut program, &found, &replies);
        let expected = b"XREAD BLOCK 0 STREAMS a b wrong c 1-7 5 $ 0-0";
        assert_eq!(program.steps[0].commands[0].join(&b' '), expected);
    }
}
