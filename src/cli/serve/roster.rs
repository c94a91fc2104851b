//! The file of `--roster`: the names of the cluster's nodes, kept outside the data directory so that they outlive it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use sterna_command::{CommandError, Result};
use sterna_server::node::{Handle, Tasks};
use sterna_storage::file;

const HEADING: &str =
    "# Without its data, this node founds no cluster before these nodes have answered.\n";

/// The names in the file. There are none before the cluster is founded.
pub(super) fn read(path: &Path) -> Result<BTreeSet<String>> {
    let text = match File::open(path).and_then(sterna_wire::text::read) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.map_err(CommandError::file("read", path))?,
    };

    // The node replaces this file, so it must not be one that was named by mistake.
    if !text.is_empty() && !text.starts_with(HEADING.trim_end()) {
        return Err(CommandError::usage(format!(
            "{} is not a roster: give --roster the name of a new file, which the node writes. If it is a damaged roster, delete it",
            path.display()
        )));
    }

    let names = text.lines().skip(1).map(str::trim);
    Ok(names
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect())
}

/// Keeps the file up to date, from the founding of the cluster on.
pub(super) async fn keep(node: Handle, path: PathBuf) {
    let mut revisions = node.revisions();
    loop {
        node.founded().await;

        let topology = node.topology();
        let names = Vec::from_iter(topology.nodes().map(|it| it.name.as_str()));
        let text = format!("{HEADING}{}\n", names.join("\n"));
        let target = path.clone();
        let written = Tasks::blocking(move || write(&target, &text)).await;

        let warning = written.and_then(io::Result::err).map(|error| {
            format!(
                "cannot write the roster {} ({error}): give --roster a file in a directory that the node can write to",
                path.display()
            )
        });
        node.set_warning("roster", warning);

        if revisions.changed().await.is_err() {
            return;
        }
    }
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    if std::fs::read_to_string(path).is_ok_and(|present| present == text) {
        return Ok(());
    }

    let path = std::path::absolute(path)?;
    let name = path.file_name().and_then(|name| name.to_str());
    let (directory, name) = path.parent().zip(name).ok_or(ErrorKind::InvalidFilename)?;
    file::replace(directory, name, text.as_bytes())
}
