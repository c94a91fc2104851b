//! Reads `commands.txt`.

use crate::arguments;
use crate::replies::Rule;

/// Commands that have subcommands.
const CONTAINERS: [&str; 9] = [
    "CLIENT", "COMMAND", "MEMORY", "MODULE", "OBJECT", "PUBSUB", "SCRIPT", "XGROUP", "XINFO",
];

/// How to write one command.
#[derive(Clone, Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the marks of a line are independent"
)]
pub(crate) struct Syntax {
    /// Its line in `commands.txt`.
    pub(crate) line: &'static str,
    /// The heading above that line.
    pub(crate) section: &'static str,
    pub(crate) parts: Vec<Element>,
    pub(crate) rule: Rule,
    pub(crate) is_often: bool,
    pub(crate) is_rare: bool,
    /// It is sent mostly in transactions.
    pub(crate) is_nested: bool,
    /// Other arguments would make the result uncertain.
    pub(crate) is_exact: bool,
}

/// A part of a command.
#[derive(Clone, Debug)]
pub(crate) enum Element {
    Word(String),
    /// An argument of this kind.
    Argument(usize),
    /// Another command.
    Command,
    Group(Group),
}

/// One of several sequences, so many times.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) choices: Vec<Vec<Element>>,
    pub(crate) least: usize,
    pub(crate) most: usize,
    /// Their number stands before them.
    pub(crate) is_counted: bool,
}

impl Syntax {
    /// The name, with that of a subcommand.
    pub(crate) fn name(&self) -> Vec<&str> {
        let words = self.parts.iter().map_while(|part| match part {
            Element::Word(word) => Some(word.as_str()),
            Element::Argument(_) | Element::Command | Element::Group(_) => None,
        });
        let is_container = matches!(self.parts.first(), Some(Element::Word(word)) if CONTAINERS.contains(&word.as_str()));
        words.take(if is_container { 2 } else { 1 }).collect()
    }

    pub(crate) fn is_any_of(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.name() == [*name])
    }

    /// Whether another command is a part of it.
    pub(crate) fn has_command(&self) -> bool {
        self.parts
            .iter()
            .any(|part| matches!(part, Element::Command))
    }
}

/// All commands. An error names the line that cannot be read.
pub(crate) fn all() -> Result<Vec<Syntax>, String> {
    let (mut all, mut section) = (Vec::new(), "");
    for line in include_str!("commands.txt").lines() {
        if line.starts_with('#') {
            section = line;
        } else if !line.is_empty() {
            all.push(read(line, section).ok_or_else(|| format!("commands.txt: {line}"))?);
        }
    }
    Ok(all)
}

fn read(line: &'static str, section: &'static str) -> Option<Syntax> {
    let (syntax, notes) = line.split_once(" = ").unwrap_or((line, ""));
    let spaced: String = syntax
        .chars()
        .flat_map(|c| match c {
            '(' | ')' | '[' | ']' | '{' | '}' | '<' | '>' | '|' => vec![' ', c, ' '],
            other => vec![other],
        })
        .collect();
    let mut tokens = spaced.split_whitespace();
    let parts = match sequences(&mut tokens, None)?.as_slice() {
        [parts] => parts.clone(),
        _ => return None,
    };
    let mut read = Syntax {
        line,
        section,
        parts,
        rule: Rule::Equal,
        is_often: false,
        is_rare: false,
        is_nested: false,
        is_exact: false,
    };
    for note in notes.split(", ").filter(|note| !note.is_empty()) {
        match note {
            "often" => read.is_often = true,
            "rare" => read.is_rare = true,
            "nested" => read.is_nested = true,
            "exact" => read.is_exact = true,
            rule => read.rule = Rule::named(rule)?,
        }
    }
    Some(read)
}

/// Reads up to the bracket that ends a group, or to the end of the line.
fn sequences<'a>(
    tokens: &mut impl Iterator<Item = &'a str>,
    end: Option<&str>,
) -> Option<Vec<Vec<Element>>> {
    let (mut done, mut parts, mut is_counted) = (Vec::new(), Vec::new(), false);
    loop {
        let Some(token) = tokens.next() else {
            done.push(parts);
            return end.is_none().then_some(done);
        };
        if Some(token) == end {
            done.push(parts);
            return Some(done);
        }
        let (closing, least, most) = match token {
            "(" => (")", 1, 1),
            "[" => ("]", 0, 1),
            "{" => ("}", 0, 3),
            "<" => (">", 1, 4),
            "#" => {
                is_counted = true;
                continue;
            }
            "|" => {
                done.push(std::mem::take(&mut parts));
                continue;
            }
            "command" => {
                parts.push(Element::Command);
                continue;
            }
            word if word.starts_with(|c: char| c.is_ascii_lowercase()) => {
                parts.push(Element::Argument(arguments::find(word)?));
                continue;
            }
            word => {
                parts.push(Element::Word(word.to_owned()));
                continue;
            }
        };
        parts.push(Element::Group(Group {
            choices: sequences(tokens, Some(closing))?,
            least,
            most,
            is_counted: std::mem::take(&mut is_counted),
        }));
    }
}
