//! Finds what an outdated topology file would undo.
//!
//! A file from `sterna topology get` says how old it is. Any other file counts as outdated where it returns to an earlier state, or
//! differs from what a command has set.

use sterna_placement::ChangeEntry;

/// Up to this cluster version, nodes may run 0.6.0, which does not wait for its cluster without `founded = true`.
pub(super) const NEEDS_FOUNDED_MAX: u16 = 11;

/// Begins the first line of a file from `sterna topology get`. The epoch follows.
const EPOCH_COMMENT: &str = "# The topology after change ";

/// The text of a topology, with the epoch in a comment.
pub(super) fn with_epoch(text: &str, epoch: u64) -> String {
    // A stored text may begin with a byte order mark, which is invalid after the new first line.
    let lines = text.trim_start_matches('\u{feff}').split_inclusive('\n');
    let rest: String = lines
        .filter(|line| !line.starts_with(EPOCH_COMMENT))
        .collect();
    format!("{EPOCH_COMMENT}{epoch}\n{rest}")
}

/// Adds `founded = true` to the result of [`with_epoch`].
pub(super) fn with_founded(text: &str) -> String {
    let (epoch, rest) = text.split_once('\n').unwrap_or((text, ""));
    // When such a file is applied, the line stays behind empty.
    format!(
        "{epoch}\nfounded = true\n{}",
        rest.trim_start_matches(['\r', '\n'])
    )
}

fn epoch_of(text: &str) -> Option<u64> {
    text.split_once(EPOCH_COMMENT)?
        .1
        .lines()
        .next()?
        .trim()
        .parse()
        .ok()
}

/// What a change does to one thing, such as an option of a keyspace.
struct Effect<'a> {
    subject: String,
    /// The states before and after the change, if its description has them.
    states: Option<(&'a str, &'a str)>,
}

/// The effects of a change, as `Topology::describe_change` words it. The history stores nothing else.
fn effects(change: &str) -> Vec<Effect<'_>> {
    let exists = |subject: String, is_added: bool| Effect {
        subject,
        states: Some(if is_added {
            ("no", "yes")
        } else {
            ("yes", "no")
        }),
    };
    let words: Vec<&str> = change
        .split([' ', ','])
        .filter(|word| !word.is_empty())
        .collect();
    match words.as_slice() {
        [verb @ ("add" | "create" | "remove" | "drop"), kind, name]
        | [verb @ "create", "strong", kind, name] => {
            vec![exists(
                format!("{kind} {name}"),
                matches!(*verb, "add" | "create"),
            )]
        }
        [verb @ "store", _, name, "also", "in", regions @ ..]
        | [verb @ "remove", _, name, "from", regions @ ..] => regions
            .iter()
            .map(|region| exists(format!("{name} in {region}"), *verb == "store"))
            .collect(),
        ["change", "limits:", ..] => vec![Effect {
            subject: limits_subject(change).to_owned(),
            states: None,
        }],
        _ => {
            // "change keyspace k: replicas in each region 3 -> 1, time to live none -> 5s"
            let (what, options) = change.split_once(": ").unwrap_or((change, ""));
            let options = options.split(", ").map(|option| {
                let (before, new) = option.split_once(" -> ")?;
                let (name, old) = before.rsplit_once(' ')?;
                Some(Effect {
                    subject: format!("{what}: {name}"),
                    states: Some((old, new)),
                })
            });
            options.collect::<Option<_>>().unwrap_or_else(|| {
                vec![Effect {
                    subject: what.to_owned(),
                    states: None,
                }]
            })
        }
    }
}

/// How earlier releases describe a change of limits. They name no limit, and only tell those of copies from all others.
///
/// The history still has their lines. And scripts rely on which files need `--yes`, so that must not follow from single limits.
fn limits_subject(change: &str) -> &'static str {
    let options = change.trim_start_matches("change limits: ");
    let is_for_copies = |option: &str| {
        option.starts_with("copy_bytes_per_second ")
            || option.starts_with("raft_archive_bytes_max ")
    };

    if options.split(", ").all(is_for_copies) {
        "change limits"
    } else {
        "change limits, for nodes that restart"
    }
}

/// A change of a plan that undoes an earlier one.
#[derive(Debug)]
pub(super) struct Undone {
    pub(super) description: String,
    /// Whether even a script must confirm it. Scripts that go back to their own earlier file need not.
    pub(super) needs_yes: bool,
    /// It drops a keyspace that was created after `sterna topology get` printed the file.
    pub(super) drops_unseen: bool,
}

/// Finds the `changes` of the file `text` that undo entries of the history.
pub(super) fn undone(
    text: &str,
    changes: &[String],
    history: &[ChangeEntry],
    caller: &str,
) -> Vec<Undone> {
    let epoch = epoch_of(text);
    let mut unseen = Vec::new();
    for entry in history
        .iter()
        .rev()
        .filter(|entry| Some(entry.epoch) > epoch)
    {
        for line in &entry.changes {
            unseen.extend(
                effects(line)
                    .into_iter()
                    .map(|effect| (entry, line, effect)),
            );
        }
    }
    let undo = |change: &String, effect: &Effect<'_>| {
        let mut earlier = unseen
            .iter()
            .filter(|(.., it)| it.subject == effect.subject);
        let (entry, line, _) = earlier.clone().next()?;
        let is_certain = epoch.is_some() || entry.is_by_command() || entry.is_upgrade();
        let goes_back = earlier.any(|(.., it)| {
            it.states
                .zip(effect.states)
                .is_some_and(|((old, _), (_, new))| old == new)
        });
        let removes = change.starts_with("remove") || change.starts_with("drop");
        // An operator may edit and apply the same file several times.
        let may_be_own_edit = entry.by == caller && effect.states.is_some() && !entry.is_upgrade();
        (is_certain && !may_be_own_edit || goes_back).then(|| Undone {
            description: format!(
                "`{change}` undoes `{line}`, by {} (change {})",
                entry.by, entry.epoch
            ),
            drops_unseen: epoch.is_some()
                && change.starts_with("drop")
                && line.starts_with("create"),
            needs_yes: is_certain || removes && entry.by != caller,
        })
    };
    let worst = |change: &String| {
        effects(change)
            .iter()
            .filter_map(|effect| undo(change, effect))
            .max_by_key(|it| it.needs_yes)
    };
    changes.iter().filter_map(worst).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_file_is_found_whoever_made_the_change() {
        let history = [
            ("ada", "add region ap"),
            ("bo", "add node us-4"),
            ("ada", "drop keyspace carts"),
            ("bo", "create keyspace carts"),
            (
                "ada",
                "change keyspace k: replicas in each region 3 -> 1, time to live none -> 5s",
            ),
            ("bo", "change keyspace k: time to live 5s -> 6s"),
            ("bo (keyspace command)", "create strong keyspace locks"),
            (
                "bo (keyspace command)",
                "change keyspace k: max_bytes 10 -> 20",
            ),
            ("bo (keyspace command)", "store keyspace k also in eu, ap"),
            ("bo", "change limits, for nodes that restart"),
        ];
        let entry = |(epoch, (by, change)): (u64, (&str, &str))| ChangeEntry {
            epoch,
            at_ms: 0,
            by: by.to_owned(),
            changes: vec![change.to_owned()],
        };
        let history = Vec::from_iter((1..).zip(history).map(entry));
        let needs_yes = |text: &str, change: &str| {
            undone(text, &[change.to_owned()], &history, "bo")
                .pop()
                .map(|it| it.needs_yes)
        };
        // For a file of unknown age, and for one from after change 1.
        for (change, unknown, after_1) in [
            ("remove region ap", Some(true), None),
            ("remove region eu", None, None),
            ("remove node us-4", Some(false), Some(true)),
            ("drop keyspace carts", Some(false), Some(true)),
            (
                "change keyspace k: time to live 6s -> none",
                Some(false),
                Some(true),
            ),
            ("change keyspace k: time to live 6s -> 7s", None, None),
            ("drop keyspace locks", Some(true), Some(true)),
            (
                "change keyspace k: max_bytes 20 -> 10, time to live 6s -> 5s",
                Some(true),
                Some(true),
            ),
            ("remove keyspace k from ap", Some(true), Some(true)),
            ("change limits: parts_max 5 -> 9", None, Some(true)),
            ("change limits: copy_bytes_per_second 5 -> 9", None, None),
        ] {
            assert_eq!(needs_yes("", change), unknown, "{change}");
            assert_eq!(needs_yes(&with_epoch("", 1), change), after_1, "{change}");
            assert_eq!(
                needs_yes(&with_epoch(&with_epoch("", 1), 10), change),
                None,
                "{change}"
            );
        }
    }
}
