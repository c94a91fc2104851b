//! Asks Git which files a change has rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// The Rust files in `src` whose code differs from that in a commit, or which are new. Uncommitted changes count.
pub(super) fn rewritten_since(commit: &str, workspace: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git")
            .args(arguments)
            .current_dir(workspace)
            .output()?;
        if !output.status.success() {
            return Err(io::Error::other(
                String::from_utf8_lossy(&output.stderr).trim(),
            ));
        }
        String::from_utf8(output.stdout).map_err(io::Error::other)
    };

    let files = "src/*.rs";
    let untracked = git(&["ls-files", "--others", "--exclude-standard", files])?;
    let mut rewritten: BTreeSet<PathBuf> = untracked.lines().map(PathBuf::from).collect();

    let changes = git(&[
        "diff",
        "--name-status",
        "--find-renames",
        commit,
        "--",
        files,
    ])?;
    for (path, old_path) in old_paths(&changes) {
        let old = old_path.map(|it| git(&["show", &format!("{commit}:{it}")]));
        let new = fs::read_to_string(workspace.join(path))?;
        if old.transpose()?.is_none_or(|old| code(&old) != code(&new)) {
            rewritten.insert(path.into());
        }
    }
    Ok(rewritten)
}

/// Reads the output of `git diff --name-status`: each file that still exists, and its earlier path unless it is new.
fn old_paths(changes: &str) -> BTreeMap<&str, Option<&str>> {
    let paths = changes.lines().filter_map(|line| {
        let (status, paths) = line.split_once('\t')?;
        let (old, new) = paths.split_once('\t').unwrap_or((paths, paths));
        (status != "D").then_some((new, (status != "A").then_some(old)))
    });
    paths.collect()
}

/// The lines of a file, without comments, imports and declarations of modules.
fn code(source: &str) -> Vec<&str> {
    let mut code = Vec::new();
    let mut is_in_import = false;
    for line in source.lines().map(str::trim) {
        let mut words = line.split_whitespace();
        let keyword = words.find(|it| !it.starts_with("pub") && !it.ends_with(')'));
        is_in_import |= keyword == Some("use") || keyword == Some("mod") && line.ends_with(';');

        if !is_in_import && !line.is_empty() && !line.starts_with("//") {
            code.push(line);
        }
        is_in_import &= !line.contains(';');
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renames_are_followed() {
        let paths = old_paths("M\tchanged\nR097\told\tmoved\nA\tnew\nD\tdeleted\n");
        let expected = [
            ("changed", Some("changed")),
            ("moved", Some("old")),
            ("new", None),
        ];
        assert_eq!(paths, expected.into());
    }

    #[test]
    fn imports_and_comments_are_no_code() {
        let source = "//! Doc.\npub(crate) mod a;\nuse b::{\n    c,\n};\npub use d;\n\nmod e {\n    fn f() {} // We use it.\n}\n";
        assert_eq!(code(source), ["mod e {", "fn f() {} // We use it.", "}"]);
    }
}
