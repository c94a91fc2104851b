//! Makes random commands. The same seed gives the same ones.

use fastrand::Rng;

use crate::replies::{Quoted, Rule};
use crate::slots::{self, Scope, Slots};
use crate::syntax::{Element, Group, Syntax};
use crate::{allowed, arguments};

/// Connections to each server. With two, one changes keys that the other watches.
pub(crate) const CONNECTIONS: usize = 2;

/// The words of a command, and how its replies are compared.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) rule: Rule,
}

impl Command {
    pub(crate) fn has_word(&self, word: &str) -> bool {
        self.words
            .iter()
            .any(|it| it.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Whether it is `SCAN`.
    pub(crate) fn is_scan(&self) -> bool {
        self.words
            .first()
            .is_some_and(|name| name.eq_ignore_ascii_case(b"SCAN"))
    }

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
    slots: Slots,
    /// That of the connection which sends the next command.
    scope: Scope,
    /// Whether the keys of that command may have any slots.
    may_stray: bool,
    has_transactions: bool,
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
    let is_timeout =
        |part: &Element| matches!(part, Element::Argument(kind) if Some(*kind) == timeout);
    syntax.parts.iter().any(is_timeout)
}

/// Commands that wait until there is something to take.
pub(crate) fn waiting(seed: u64, syntaxes: &[Syntax], slots: Slots) -> Vec<Command> {
    /// More than any seed needs.
    const COUNT: usize = 100;
    let mut generator = Generator::new(seed, syntaxes, slots);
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
pub(crate) fn steps(seed: u64, count: usize, syntaxes: &[Syntax], slots: Slots) -> Vec<Step> {
    let mut generator = Generator::new(seed, syntaxes, slots);
    let mut steps = Vec::with_capacity(count);
    let mut scopes = [Scope::NEW; CONNECTIONS];
    let has_protocols = syntaxes.iter().any(|syntax| syntax.is_any_of(&["HELLO"]));
    // Some connections use version 3 of the protocol from the start.
    for connection in 0..CONNECTIONS {
        if has_protocols && generator.rng.u8(..3) == 0 {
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
            let Some(scope) = scopes.get_mut(connection) else {
                return steps;
            };
            if slots != Slots::Ignored {
                scope.change_tag(&mut generator.rng);
            }
            generator.scope = *scope;
            let commands = generator.step();
            for command in &commands {
                scope.on_command(&command.words);
            }
            // The other partitions are scanned before anything changes.
            let is_last = slots != Slots::Ignored && commands.iter().any(Command::is_scan);
            steps.push(Step {
                connection,
                pipeline,
                commands,
            });
            if is_last {
                break;
            }
        }
    }
    steps
}

impl<'a> Generator<'a> {
    fn new(seed: u64, syntaxes: &'a [Syntax], slots: Slots) -> Self {
        let (nested, others): (Vec<_>, Vec<_>) =
            syntaxes.iter().partition(|syntax| syntax.is_nested);
        let (rare, usual): (Vec<_>, Vec<_>) = others.into_iter().partition(|syntax| syntax.is_rare);
        let usual = usual.into_iter();
        let usual: Vec<_> = usual
            .flat_map(|syntax| std::iter::repeat_n(syntax, if syntax.is_often { 4 } else { 1 }))
            .collect();
        let is_plain = |syntax: &&&Syntax| {
            syntax.rule != Rule::Pop
                && !syntax.has_command()
                && !allowed::is_only_sent_alone(syntax, slots)
        };
        let mut sections: Vec<&str> = usual.iter().map(|syntax| syntax.section).collect();
        sections.dedup();
        let turn = usize::try_from(seed / 2).unwrap_or_default();
        let section = sections.get(turn % sections.len().max(1));
        let is_favoured =
            |syntax: &&Syntax| seed.is_multiple_of(2) || section == Some(&syntax.section);
        Self {
            rng: Rng::with_seed(seed),
            slots,
            scope: Scope::NEW,
            may_stray: slots == Slots::Ignored,
            favoured: usual.iter().copied().filter(is_favoured).collect(),
            has_transactions: syntaxes.iter().any(|syntax| syntax.is_any_of(&["MULTI"])),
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

    fn step(&mut self) -> Vec<Command> {
        let is_queueing = self.scope.is_queueing;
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
                self.may_stray = false;
                return plain(vec![b"WATCH".to_vec(), self.argument(key)]);
            }
            (false, 6..14) if self.slots == Slots::Cluster => {
                let [one, other] = [(); 2].map(|()| slots::odd_key(&mut self.rng));
                let commands = [
                    vec![b"CLUSTER".to_vec(), b"KEYSLOT".to_vec(), one.clone()],
                    vec![b"WATCH".to_vec(), one, other],
                    vec![b"UNWATCH".to_vec()],
                ];
                return commands.into_iter().flat_map(plain).collect();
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
        if is_queueing && allowed::is_only_sent_alone(syntax, self.slots) {
            return Vec::new();
        }
        self.may_stray = self.slots.lets_stray(syntax, self.scope);
        let command = self.command(syntax);
        let key = command.words.get(1).cloned();
        let is_pop = command.rule == Rule::Pop;
        let mut commands = allowed::create_consumers(&command).unwrap_or_default();
        commands.push(command);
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
        // Any word may become a key.
        if !allowed::stays_exact(syntax, self.slots) && self.may_stray && self.rng.u8(..25) == 0 {
            self.damage(&mut command.words);
        }
        command
    }

    fn write(&mut self, parts: &[Element], is_small: bool, command: &mut Command) {
        for part in parts {
            match part {
                Element::Word(word) if is_small => {
                    command.words.push(word.to_ascii_lowercase().into_bytes());
                }
                Element::Word(word) => command.words.push(word.clone().into_bytes()),
                Element::Argument(kind) => command.words.push(self.argument(*kind)),
                Element::Command => {
                    // A script names a key of the slot that it uses.
                    if self.slots != Slots::Ignored
                        && command.words.pop_if(|count| count == b"0").is_some()
                    {
                        command.words.extend([b"1".to_vec(), self.scope.tag.into()]);
                    }
                    if let Some(&syntax) = self.rng.choice(&self.plain) {
                        let inner = self.command(syntax);
                        command.words.extend(inner.words);
                        command.rule = inner.rule;
                    }
                }
                Element::Group(group) => self.write_group(group, is_small, command),
            }
        }
    }

    fn argument(&mut self, kind: usize) -> Vec<u8> {
        let mut argument = arguments::pick(&mut self.rng, kind);
        if self.slots != Slots::Ignored && arguments::names_key(kind, &argument) {
            // Redis Cluster refuses a whole transaction for one stray key.
            let rarity = if self.slots == Slots::Cluster { 8 } else { 2 };
            let strays = self.may_stray && self.rng.u8(..rarity) == 0;
            let ending = if strays {
                slots::stray(&mut self.rng)
            } else {
                self.scope.tag
            };
            argument.extend(ending.bytes());
        }
        argument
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
