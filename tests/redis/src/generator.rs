//! Makes random commands. The same seed gives the same ones.

use fastrand::Rng;

use crate::arguments;
use crate::replies::{Quoted, Rule};
use crate::syntax::{Group, Part, Syntax};

/// Connections to each server. With two, one changes keys that the other watches.
pub(crate) const CONNECTIONS: usize = 2;

/// The words of a command, and how its replies are compared.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) rule: Rule,
}

impl Command {
    /// The command as `redis-cli` takes it, after the number of its connection.
    pub(crate) fn line(&self, connection: usize) -> String {
        let words: Vec<String> = self
            .words
            .iter()
            .map(|word| Quoted(word).to_string())
            .collect();
        format!("{}> {}", connection + 1, words.join(" "))
    }
}

/// Commands that belong together: without the last ones, the result of the first would be uncertain.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) connection: usize,
    /// Steps with the same number are sent at once.
    pub(crate) pipeline: usize,
    pub(crate) commands: Vec<Command>,
}

impl Step {
    /// Instead of commands, the server to test is restarted.
    pub(crate) const RESTART: Self = Self {
        connection: 0,
        pipeline: usize::MAX,
        commands: Vec::new(),
    };

    /// From here on, keyspace notifications are compared, too.
    pub(crate) const LISTEN: Self = Self {
        connection: 0,
        pipeline: usize::MAX - 1,
        commands: Vec::new(),
    };

    pub(crate) fn is_listen(&self) -> bool {
        self.pipeline == Self::LISTEN.pipeline
    }

    pub(crate) fn is_restart(&self) -> bool {
        self.pipeline == Self::RESTART.pipeline
    }

    /// Whether it may delete all keys of a database.
    pub(crate) fn flushes(&self) -> bool {
        let mut names = self
            .commands
            .iter()
            .filter_map(|command| command.words.first());
        names.any(|name| name.to_ascii_uppercase().starts_with(b"FLUSH"))
    }
}

struct Generator<'a> {
    rng: Rng,
    has_transactions: bool,
    has_protocols: bool,
    usual: Vec<&'a Syntax>,
    /// The usual ones of one section, or all of them.
    favoured: Vec<&'a Syntax>,
    rare: Vec<&'a Syntax>,
    nested: Vec<&'a Syntax>,
    /// For scripts.
    plain: Vec<&'a Syntax>,
}

/// Whether a command has a timeout.
fn waits(syntax: &Syntax) -> bool {
    let timeout = arguments::find("wait");
    let is_timeout = |part: &Part| matches!(part, Part::Argument(kind) if Some(*kind) == timeout);
    syntax.parts.iter().any(is_timeout)
}

/// Commands that wait until there is something to take.
pub(crate) fn waiting(seed: u64, syntaxes: &[Syntax]) -> Vec<Command> {
    /// More than any seed needs.
    const COUNT: usize = 100;
    let mut generator = Generator::new(seed, syntaxes);
    generator.nested.retain(|syntax| waits(syntax));
    let commands = (0..COUNT).filter_map(|_| {
        let syntax = *generator.rng.choice(&generator.nested)?;
        let mut command = generator.command(syntax);
        let short = command.words.iter_mut().filter(|word| *word == b"0.01");
        short.for_each(|timeout| *timeout = b"0".to_vec());
        Some(command)
    });
    commands.collect()
}

/// The steps of a seed.
pub(crate) fn steps(seed: u64, count: usize, syntaxes: &[Syntax]) -> Vec<Step> {
    let mut generator = Generator::new(seed, syntaxes);
    let mut steps = Vec::with_capacity(count);
    let mut is_queueing = [false; CONNECTIONS];
    // Some connections use version 3 of the protocol from the start.
    for connection in 0..CONNECTIONS {
        if generator.has_protocols && generator.rng.u8(..3) == 0 {
            let words = vec![b"HELLO".to_vec(), b"3".to_vec()];
            let rule = Rule::Success;
            steps.push(Step {
                connection,
                pipeline: connection,
                commands: vec![Command { words, rule }],
            });
        }
    }
    for pipeline in CONNECTIONS.. {
        let connection = generator.rng.usize(..CONNECTIONS);
        let length = 1 + generator.rng.usize(..50) * usize::from(generator.rng.u8(..4) > 0);
        for _ in 0..length {
            if steps.len() >= count {
                return steps;
            }
            let Some(is_queueing) = is_queueing.get_mut(connection) else {
                return steps;
            };
            let commands = generator.step(*is_queueing);
            for command in &commands {
                match command.words.as_slice() {
                    [name] if name.eq_ignore_ascii_case(b"MULTI") => *is_queueing = true,
                    [name] if [&b"EXEC"[..], b"DISCARD"].contains(&&*name.to_ascii_uppercase()) => {
                        *is_queueing = false;
                    }
                    _ => {}
                }
            }
            steps.push(Step {
                connection,
                pipeline,
                commands,
            });
        }
    }
    steps
}

impl<'a> Generator<'a> {
    fn new(seed: u64, syntaxes: &'a [Syntax]) -> Self {
        let (nested, others): (Vec<_>, Vec<_>) =
            syntaxes.iter().partition(|syntax| syntax.is_nested);
        let (rare, usual): (Vec<_>, Vec<_>) = others.into_iter().partition(|syntax| syntax.is_rare);
        let usual = usual.into_iter();
        let usual: Vec<_> = usual
            .flat_map(|syntax| std::iter::repeat_n(syntax, if syntax.is_often { 4 } else { 1 }))
            .collect();
        let is_plain = |syntax: &&&Syntax| {
            syntax.rule != Rule::Pop
                && !syntax
                    .parts
                    .iter()
                    .any(|part| matches!(part, Part::Command))
        };
        let has = |name: &str| syntaxes.iter().any(|syntax| syntax.name() == [name]);
        let mut sections: Vec<&str> = usual.iter().map(|syntax| syntax.section).collect();
        sections.dedup();
        let turn = usize::try_from(seed / 2).unwrap_or_default();
        let section = sections.get(turn % sections.len().max(1));
        let is_favoured =
            |syntax: &&Syntax| seed.is_multiple_of(2) || section == Some(&syntax.section);
        Self {
            rng: Rng::with_seed(seed),
            favoured: usual.iter().copied().filter(is_favoured).collect(),
            has_transactions: has("MULTI"),
            has_protocols: has("HELLO"),
            plain: usual
                .iter()
                .filter(is_plain)
                .chain(nested.iter().filter(|syntax| waits(syntax)))
                .copied()
                .collect(),
            usual,
            rare,
            nested,
        }
    }

    fn step(&mut self, is_queueing: bool) -> Vec<Command> {
        let plain = |words: Vec<Vec<u8>>| {
            vec![Command {
                words,
                rule: Rule::Equal,
            }]
        };
        match (is_queueing, self.rng.u8(..200)) {
            (true, 0..8) => return plain(vec![b"DISCARD".to_vec()]),
            (true, 8..40) => return plain(vec![b"EXEC".to_vec()]),
            (false, 0..4) if self.has_transactions => return plain(vec![b"MULTI".to_vec()]),
            (false, 4..6) if self.has_transactions => {
                let key = arguments::find("key").unwrap_or_default();
                return plain(vec![b"WATCH".to_vec(), arguments::pick(&mut self.rng, key)]);
            }
            _ => {}
        }
        let syntaxes = match (is_queueing, self.rng.u16(..3000)) {
            (true, 0..100) | (false, 0..3) => &self.nested,
            (false, 3..30) => &self.rare,
            (_, 900..) => &self.favoured,
            _ => &self.usual,
        };
        let Some(&syntax) = self.rng.choice(syntaxes) else {
            return Vec::new();
        };
        // With an unknown script, Sterna discards a transaction, and Redis does its other commands.
        if is_queueing && syntax.name() == ["EVALSHA"] {
            return Vec::new();
        }
        let command = self.command(syntax);
        let key = command.words.get(1).cloned();
        let is_pop = command.rule == Rule::Pop;
        let mut commands = vec![command];
        if let (true, Some(key)) = (is_pop, key) {
            commands.extend(plain(vec![b"DEL".to_vec(), key]));
        }
        commands
    }

    fn command(&mut self, syntax: &Syntax) -> Command {
        let mut command = Command {
            words: Vec::new(),
            rule: syntax.rule,
        };
        let is_small = self.rng.u8(..8) == 0;
        self.write(&syntax.parts, is_small, &mut command);
        if !syntax.is_exact && self.rng.u8(..25) == 0 {
            self.damage(&mut command.words);
        }
        command
    }

    fn write(&mut self, parts: &[Part], is_small: bool, command: &mut Command) {
        for part in parts {
            match part {
                Part::Word(word) if is_small => {
                    command.words.push(word.to_ascii_lowercase().into_bytes());
                }
                Part::Word(word) => command.words.push(word.clone().into_bytes()),
                Part::Argument(kind) => {
                    let argument = arguments::pick(&mut self.rng, *kind);
                    command.words.push(argument);
                }
                Part::Command => {
                    if let Some(&syntax) = self.rng.choice(&self.plain) {
                        let inner = self.command(syntax);
                        command.words.extend(inner.words);
                        command.rule = inner.rule;
                    }
                }
                Part::Group(group) => self.write_group(group, is_small, command),
            }
        }
    }

    fn write_group(&mut self, group: &Group, is_small: bool, command: &mut Command) {
        // Low numbers are more likely.
        let spread = self.rng.usize(group.least..=group.most);
        let count = self.rng.usize(group.least..=spread);
        if group.is_counted {
            command.words.push(count.to_string().into_bytes());
        }
        for _ in 0..count {
            if let Some(parts) = self.rng.choice(&group.choices) {
                self.write(parts, is_small, command);
            }
        }
    }

    /// Leaves out, repeats or changes a word after the first, or adds one.
    fn damage(&mut self, words: &mut Vec<Vec<u8>>) {
        let junk = arguments::junk(&mut self.rng);
        let index = self.rng.usize(1..=words.len().max(1));
        match (words.get(index).cloned(), self.rng.u8(..4)) {
            (None, _) | (_, 0) => words.push(junk),
            (Some(_), 1) => {
                words.remove(index);
            }
            (Some(word), 2) => words.insert(index, word),
            (Some(_), _) => {
                words.splice(index..=index, [junk]);
            }
        }
    }
}
