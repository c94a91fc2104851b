//! Fails a command whose change of access is stored, but has not reached all nodes.

use sterna_command::current_topology::{CurrentTopology, parse_stored};
use sterna_command::{CommandError, Result};
use sterna_wire::json::Unconfirmed;

/// Names the regions and nodes that may lack a change. `risk` is what they may do meanwhile.
pub(crate) fn check_confirmed(unconfirmed: &Unconfirmed, risk: &str) -> Result<()> {
    if unconfirmed.nodes.is_empty() {
        return Ok(());
    }

    let regions = unconfirmed.regions.iter();
    let regions = regions.map(|(region, nodes)| format!("region {region} ({})", nodes.join(", ")));
    let mut places = Vec::from_iter(regions);
    // A node of 0.6.0 names no regions.
    if places.is_empty() {
        places.clone_from(&unconfirmed.nodes);
    }

    Err(CommandError::Negative(format!(
        "the change is stored, but these nodes have not confirmed it, and may {risk} until they have caught up: {}. They get it when they \
         can be reached again: see `sterna status`",
        places.join(", ")
    )))
}

/// Checks the answer to a change that may have confined keyspaces. `repeated` is one that the command has asked to confine, even if it
/// was confined `before`.
pub(crate) fn check_confinement(
    before: &CurrentTopology,
    after: &CurrentTopology,
    repeated: Option<&str>,
) -> Result<()> {
    let old = parse_stored(&before.text)?.at_version(before.cluster_version);
    let new = parse_stored(&after.text)?.at_version(after.cluster_version);

    let confined = new.keyspaces.iter().filter(|keyspace| {
        let was_open = old
            .keyspace(keyspace.id)
            .is_some_and(|it| !it.is_confined());
        keyspace.is_confined() && (was_open || repeated == Some(&keyspace.name))
    });
    let names = Vec::from_iter(confined.map(|it| it.name.as_str()));

    match &after.unconfirmed {
        Some(unconfirmed) if !names.is_empty() => {
            let risk = format!(
                "show or pass on the data of {} outside its regions",
                names.join(" and ")
            );
            check_confirmed(unconfirmed, &risk)
        }
        Some(_) | None => Ok(()),
    }
}
