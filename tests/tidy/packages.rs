//! Finds files that a crate needs for its build, but that `cargo package` leaves out. To build the crates would take minutes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::source::{read, root};

/// What stands before the name of a file that the compiler reads.
const INCLUDES: [&str; 4] = ["include_str!(", "include_bytes!(", "include!(", "#[path ="];

/// An error for each missing file of the published crates: the root, and those in `src`.
pub(crate) fn missing_files() -> Vec<String> {
    let mut wrong = missing_in("", "src/");
    for entry in fs::read_dir(root().join("src"))
        .unwrap()
        .map(Result::unwrap)
    {
        if entry.path().join("Cargo.toml").exists() {
            let package = format!("src/{}/", entry.file_name().display());
            wrong.extend(missing_in(&package, ""));
        }
    }
    wrong
}

/// `package` is a folder of the repository, and `sources` one of the package. Each is empty or ends with a slash.
fn missing_in(package: &str, sources: &str) -> Vec<String> {
    let dir = root().join(package);
    let packaged = packaged(&dir);
    // This covers modules, and the files that a build script takes from among the sources.
    let mut files = files_below(&dir, sources);
    files.extend(dir.join("build.rs").exists().then(|| "build.rs".to_owned()));
    let mut wrong = Vec::new();
    for file in files {
        if !packaged.contains(&file) {
            wrong.push(format!("{package}{file} is not in its crate"));
        }
        let is_test = file
            .split('/')
            .any(|part| matches!(part, "tests" | "tests.rs" | "fake"));
        if is_test || !file.ends_with(".rs") {
            continue;
        }
        let text = read(&format!("{package}{file}"));
        let mut outside: Vec<&str> = includes(&text);
        outside.retain(|path| !resolve(&file, path).is_some_and(|path| packaged.contains(&path)));
        if file == "build.rs" {
            outside = text
                .split('"')
                .filter(|text| text.starts_with("../"))
                .collect();
        }
        wrong.extend(outside.iter().map(|path| {
            format!("{package}{file} needs {path}, which is not in its crate: reach it through a symbolic link")
        }));
    }
    wrong
}

fn packaged(dir: &Path) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args([
            "package",
            "--list",
            "--allow-dirty",
            "--offline",
            "--locked",
        ])
        .args(["--package", &name_of(dir)])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let list = String::from_utf8(output.stdout).unwrap();
    list.lines().map(str::to_owned).collect()
}

fn name_of(dir: &Path) -> String {
    let text = fs::read_to_string(dir.join("Cargo.toml")).unwrap();
    let manifest: toml::Table = text.parse().unwrap();
    manifest["package"]["name"].as_str().unwrap().to_owned()
}

/// The files in a folder of a package and below it, except hidden ones and those of other packages.
fn files_below(package: &Path, folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(package.join(folder))
        .unwrap()
        .map(Result::unwrap)
    {
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with('.') || entry.path().join("Cargo.toml").exists() {
            continue;
        }
        if entry.path().is_dir() {
            found.extend(files_below(package, &format!("{folder}{name}/")));
        } else {
            found.push(format!("{folder}{name}"));
        }
    }
    found
}

/// The files that a source file includes before its tests. One below `CARGO_MANIFEST_DIR` begins with a slash.
fn includes(text: &str) -> Vec<&str> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let arguments = INCLUDES.iter().flat_map(|start| code.split(start).skip(1));
    let paths = arguments.filter_map(|rest| {
        let mut strings = rest.split('"').skip(1).step_by(2);
        match strings.next()? {
            "OUT_DIR" => None,
            "CARGO_MANIFEST_DIR" => strings.next(),
            path => Some(path),
        }
    });
    paths.collect()
}

/// The path from the root of the package. `None` if it leads out of it.
fn resolve(from: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "" => parts.clear(),
            "." => {}
            ".." => parts.truncate(parts.len().checked_sub(1)?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

#[test]
fn includes_are_found_and_resolved() {
    let text = "include_str!(\n\"../a\"); include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/b\"));\n\
                include!(concat!(env!(\"OUT_DIR\"), \"/c\")); #[path = \"../../d\"]\n\
                #[cfg(test)]\nmod tests { include_str!(\"e\") }";
    let paths = includes(text).into_iter();
    let resolved: Vec<_> = paths.map(|path| resolve("lab/mod.rs", path)).collect();
    assert_eq!(resolved, [Some("a".to_owned()), Some("b".to_owned()), None]);
}
