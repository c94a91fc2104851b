//! Finds the files in a data directory that are not the node's own. A purge leaves them alone, so it must name them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::kept_log::log_path;
use crate::disk::STORE;

/// What a node keeps in its data directory, beside a Raft log that has left its store. `src/storage/disk/README.md` describes these.
const OWN_IN_DATA: [&str; 17] = [
    STORE,
    "cluster.json",
    "damage",
    "disks",
    "filling",
    "founding",
    "lock",
    "lost",
    "met-regions",
    "opening",
    "removed",
    "replaced",
    "reserve",
    "stranded.json",
    "tail",
    "topology.json",
    "witness",
];

/// What a node and its storage engine keep in a store, beside the journals.
const OWN_IN_STORE: [&str; 10] = [
    "archive",
    "consensus",
    "consensus.link",
    "keyspaces",
    "lock",
    "purged",
    "release",
    "scrub",
    "tail",
    "version",
];

/// The files and folders of others in a data directory and at the top of its store, in order.
///
/// Whatever is not known counts as foreign, because a name too many does less harm than a copy of the data that nobody mentions.
pub(crate) fn foreign_files(data: &Path) -> io::Result<Vec<PathBuf>> {
    let log_in_use = fs::canonicalize(log_path(data))?;
    let is_log_in_use = |path: &Path| fs::canonicalize(path).is_ok_and(|it| it == log_in_use);

    let mut foreign = unknown_entries(data, |name| is_among(name, &OWN_IN_DATA))?;
    foreign.retain(|path| !is_log_in_use(path) && !is_unused_lost_and_found(path));

    let is_of_store = |name: &str| is_among(name, &OWN_IN_STORE) || is_journal(name);
    foreign.extend(unknown_entries(&data.join(STORE), is_of_store)?);

    foreign.sort();
    Ok(foreign)
}

fn unknown_entries(directory: &Path, is_known: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut unknown = Vec::new();

    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(&is_known) {
            unknown.push(entry.path());
        }
    }
    Ok(unknown)
}

/// A small file has another name while it is being replaced, and a JSON file has a copy.
fn is_among(name: &str, own: &[&str]) -> bool {
    let name = name.strip_suffix(".next").unwrap_or(name);
    let original = name.strip_suffix(".copy").filter(|it| it.contains(".json"));

    own.contains(&original.unwrap_or(name))
}

fn is_journal(name: &str) -> bool {
    let number = name.strip_suffix(".jnl");
    number.is_some_and(|it| it.parse::<u64>().is_ok())
}

/// The root of a volume has this folder. Usually only the superuser may list it, so it counts only if files are seen in it.
fn is_unused_lost_and_found(path: &Path) -> bool {
    let has_files = || fs::read_dir(path).is_ok_and(|mut it| it.next().is_some());
    path.ends_with("lost+found") && !has_files()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The foreign files of a data directory with these files, whose Raft log has left its store.
    fn foreign_among(files: &[&str]) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        for folder in [STORE, "raft-log-0000002a", "lost+found"] {
            fs::create_dir(data.join(folder)).unwrap();
        }
        std::os::unix::fs::symlink("../raft-log-0000002a", log_path(data)).unwrap();

        for file in files {
            let path = data.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }

        let found = foreign_files(data).unwrap();
        let name = |path: &PathBuf| path.strip_prefix(data).unwrap().display().to_string();
        found.iter().map(name).collect()
    }

    #[test]
    fn no_file_that_a_node_makes_is_foreign() {
        let rows = include_str!("../disk/README.md").lines();
        let described = rows.filter_map(|it| it.strip_prefix("| `")?.split('`').next());

        // A purge deletes the stores and logs that were set aside.
        let is_set_aside = |name: &&str| name.starts_with("store.") || name.ends_with("-DISK");
        let mut files = Vec::from_iter(described.filter(|it| !is_set_aside(it)));
        assert!(files.contains(&"witness"), "{files:?}");

        files.extend(["topology.json.copy.next", "disks.next", "store/17.jnl"]);
        assert_eq!(foreign_among(&files), [""; 0]);
    }

    #[test]
    fn copies_of_an_operator_are_foreign_whatever_their_names() {
        let files = [
            "lost+found/#4711",
            "old-Ab3xYz/store/0.jnl",
            "raft-log-0000002a.tar",
            "store/0.jnl.bak",
            "store/keyspaces.old/1",
            "store.copy/0.jnl",
        ];
        let expected = [
            "lost+found",
            "old-Ab3xYz",
            "raft-log-0000002a.tar",
            "store/0.jnl.bak",
            "store/keyspaces.old",
            "store.copy",
        ];
        assert_eq!(foreign_among(&files), expected);
    }
}
