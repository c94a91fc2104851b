//! Says what long work is doing, and what it waits for. All commands that follow such work say it alike.

use sterna_command::current_topology::CurrentTopology;
use sterna_wire::wait::Wait;

/// A line names so many waits.
const SHOWN_MAX: usize = 3;

/// What a change or a growth waits for. A node at cluster version 11 may be of release 0.6.0, which names only nodes.
pub(super) fn of(now: &CurrentTopology) -> Vec<Wait> {
    if !now.waits.is_empty() {
        return now.waits.clone();
    }

    let of_growth = now.growth.iter().flat_map(|it| &it.waiting_for);
    let for_node = |name: &String| Wait {
        region: None,
        node: Some(name.clone()),
        job: None,
        message: format!("node {name} has not answered"),
    };
    now.waiting_for
        .iter()
        .chain(of_growth)
        .map(for_node)
        .collect()
}

/// One line, with a stage and its first few waits. The server lists the causes first.
pub(super) fn line(stage: String, waits: &[Wait]) -> String {
    let shown = waits.iter().take(SHOWN_MAX);
    let more = waits.len().saturating_sub(SHOWN_MAX);

    let mut parts = vec![stage];
    parts.extend(shown.map(|it| it.message.clone()));
    parts.extend((more > 0).then(|| format!("and {more} more")));
    parts.join("; ")
}

/// A stage, and below it all its waits.
pub(super) fn list(stage: String, waits: &[Wait]) -> String {
    let waits = waits.iter().map(|it| format!("\n  {}", it.message));
    [stage].into_iter().chain(waits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_counts_the_waits_that_a_list_names() {
        let waits = ["a", "b", "c", "d"].map(|message| Wait {
            region: None,
            node: None,
            job: None,
            message: message.to_owned(),
        });
        let stage = || "copying".to_owned();

        assert_eq!(line(stage(), &waits[..3]), "copying; a; b; c");
        assert_eq!(line(stage(), &waits), "copying; a; b; c; and 1 more");
        assert_eq!(list(stage(), &waits), "copying\n  a\n  b\n  c\n  d");
    }
}
