//! Names that topology files of an earlier release have. They still work, but only nodes from cluster version 2 on can read them.

use std::borrow::Cow;

use sterna_core::Consistency;

use super::TopologyError;

/// Limits that no longer exist. They are ignored.
const OLD_LIMITS: [&str; 6] = [
    "heartbeat_every_ms",
    "recent_bytes_max",
    "reconcile_bytes_per_second",
    "silence_max_ms",
    "upkeep_every_ms",
    "window_bytes_max",
];

/// The name and the value in a line of a TOML file.
fn setting(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=')?;
    let value = value.split('#').next().unwrap_or_default();
    Some((name.trim(), value.trim()))
}

fn is_old_limit(line: &str) -> bool {
    setting(line).is_some_and(|(name, _)| OLD_LIMITS.contains(&name))
}

/// Turns lines with old limits into comments of the same length, so that errors still have the right line.
pub(crate) fn without_old_limits(text: &str) -> Cow<'_, str> {
    if !text.lines().any(is_old_limit) {
        return Cow::Borrowed(text);
    }
    let lines = text.split_inclusive('\n').map(|line| {
        if is_old_limit(line) {
            let end = if line.ends_with('\n') { "\n" } else { "" };
            "#".repeat(line.len() - end.len()) + end
        } else {
            line.to_owned()
        }
    });
    Cow::Owned(lines.collect())
}

/// The lines of a correct topology file that have old names, and what to write instead.
pub fn old_names(file: &str, text: &str) -> Vec<TopologyError> {
    let warnings = text.lines().enumerate().filter_map(|(index, line)| {
        let (name, value) = setting(line)?;
        let message = if OLD_LIMITS.contains(&name) {
            format!("`{name}` no longer has an effect: remove it")
        } else {
            let old = value.trim_matches(['"', '\'']);
            let consistency: Consistency = old.parse().ok().filter(|_| name == "consistency")?;
            let new = Some(consistency.to_string()).filter(|new| new != old)?;
            format!("the consistency level `{old}` is now called `{new}`")
        };
        Some(TopologyError {
            file: file.to_owned(),
            line: index + 1,
            message,
        })
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use super::super::Topology;
    use super::super::tests::GOOD;
    use super::*;

    #[test]
    fn files_of_an_earlier_release_are_read() {
        assert_eq!(old_names("f", GOOD), []);
        let old = GOOD.replace("[limits]\n", "[limits]\n  silence_max_ms = 1500 # \u{fc}\n");
        let old = old.replace("\"all_regions\"", "\"each_quorum\" # or one");
        let expected = Topology::parse("f", GOOD).unwrap();
        assert_eq!(Topology::parse("f", &old).unwrap(), expected);
        let found = old_names("f", &old);
        let warnings: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(
            warnings,
            [
                "f:4: `silence_max_ms` no longer has an effect: remove it",
                "f:35: the consistency level `each_quorum` is now called `all_regions`",
            ]
        );
        let wrong = old.replace("key_bytes_max", "key_bytes");
        let error = Topology::parse("f", &wrong).unwrap_err();
        assert_eq!(error.line, 6);
        assert!(!error.message.contains("silence_max_ms"), "{error}");
    }
}
