//! Rewrites a source file so that its rules can be left out at run time. The function around a rule gets one more body without it.
//! Functions are found by the indentation that rustfmt gives them.
#![expect(
    clippy::string_slice,
    reason = "every offset was found in the same text"
)]

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use super::{Rule, VARIABLE};

/// Whether the code of a rule stands once in `source`, in a function that can have two bodies.
pub(super) fn can_switch(source: &str, rule: &Rule) -> bool {
    body_around(source, rule).is_some()
}

/// Returns `source` with a switch for each of these rules that can have one.
pub(super) fn insert(source: &str, rules: &[&Rule]) -> String {
    let mut arms: BTreeMap<(usize, usize), String> = BTreeMap::new();
    for rule in rules {
        if let Some(body) = body_around(source, rule) {
            let arms = arms.entry((body.start, body.end)).or_default();
            let mutated = source[body].replace(rule.with, rule.without);
            _ = writeln!(arms, "{:?} => {mutated}", rule.name);
        }
    }

    // From the end, so that the earlier offsets stay valid.
    let mut switched = source.to_owned();
    for ((start, end), arms) in arms.into_iter().rev() {
        let original = &source[start..end];
        let switch = format!(
            "{{
static MUTANT: std::sync::LazyLock<String> =
    std::sync::LazyLock::new(|| std::env::var({VARIABLE:?}).unwrap_or_default());
match MUTANT.as_str() {{
{arms}_ => {original}
}}}}"
        );
        switched.replace_range(start..end, &switch);
    }
    switched
}

/// The body of the outermost function around a rule, with its braces.
fn body_around(source: &str, rule: &Rule) -> Option<Range<usize>> {
    let start = source.find(rule.with)?;
    let end = start + rule.with.trim_end().len();
    let line_starts = source.match_indices('\n').map(|(at, _)| at + 1);
    let mut functions = [0]
        .into_iter()
        .chain(line_starts)
        .filter_map(|at| function_at(source, at));
    let (signature, body) = functions.find(|(_, body)| body.start < start && end <= body.end)?;

    // A constant function cannot read the environment, and two bodies could give an opaque type two meanings.
    let result = signature.rsplit_once(") -> ").map_or("", |(_, it)| it);
    let has_one_body = signature.contains("const fn ") || result.contains("impl ");
    (!has_one_body && source.matches(rule.with).count() == 1).then_some(body)
}

/// The signature and the body of the function that begins in the line at this offset.
fn function_at(source: &str, at: usize) -> Option<(&str, Range<usize>)> {
    let rest = &source[at..];
    let line = rest.lines().next()?;
    let (before, _) = line.split_once("fn ")?;
    let is_qualifier = |word: &str| {
        matches!(word, "pub" | "const" | "async") || word.starts_with("pub(") || word.ends_with(')')
    };
    if !before.split_whitespace().all(is_qualifier) {
        return None;
    }

    // A declaration has no body, and an empty body ends in its line.
    let open = rest.find("{\n")?;
    let signature = &rest[..open];
    if signature.contains(";\n") || signature.contains("}\n") {
        return None;
    }

    let indentation = &line[..line.len() - line.trim_start().len()];
    let last_line = format!("\n{indentation}}}\n");
    let end = rest.find(&last_line)? + last_line.trim_end().len();
    Some((signature, at + open..at + end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::rule;

    const SOURCE: &str = "\
const LIMIT: u8 = 1;

trait Declared {
    fn declared();
}

impl Type {
    fn empty() {}

    /// No fn begins here.
    pub(in crate::node) async fn long(
        callback: &dyn Fn() -> u8,
        store: impl Store,
    ) -> u8 {
        fn inner() -> u8 {
            2
        }
        3
    }

    pub const fn constant() -> u8 {
        4
    }
}

fn opaque() -> impl Fn() {
    || drop(5)
}

fn last() -> u8 {
    6 + 7 + 7
}
";

    #[test]
    fn a_rule_has_a_switch_only_in_an_ordinary_function() {
        let has_switch = |with: &&'static str| can_switch(SOURCE, &rule("", "", with, ""));
        let texts = ["1", "2", "3", "4", "5", "6", "7", "9", "store"];
        let switched = Vec::from_iter(texts.into_iter().filter(has_switch));
        assert_eq!(switched, ["2", "3", "6"]);
    }

    #[test]
    fn each_rule_gets_a_body_that_lacks_only_that_rule() {
        let rules = [
            &rule("a", "", "2", "0"),
            &rule("b", "", "6", "0"),
            &rule("c", "", "3", "0"),
        ];
        let switched = insert(SOURCE, &rules);
        let switched = Vec::from_iter(switched.split_whitespace()).join(" ");

        for expected in [
            r#""a" => { fn inner() -> u8 { 0 } 3 } "c" => { fn inner() -> u8 { 2 } 0 } _ => { fn inner() -> u8 { 2 } 3 } }} pub const"#,
            r#""b" => { 0 + 7 + 7 } _ => { 6 + 7 + 7 } }}"#,
        ] {
            assert!(switched.contains(expected), "{switched}");
        }
    }
}
