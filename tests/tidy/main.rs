//! Rules for all source files and documents: layers, pure modules, names, and paths that exist.
//! They read files as text, without comments and strings (`source.rs`).
#![cfg(test)]

mod circles;
mod layers;
mod packages;
mod source;

use std::collections::BTreeSet;

use layers::Layers;
use source::{Source, files, names_paths, read, root, sources};

/// Pure modules contain none of these words: no I/O, no clocks, no randomness, no hash order.
const IMPURE: [&str; 11] = [
    "tokio",
    "async fn",
    ".await",
    "std::fs",
    "std::net",
    "std::thread",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "random::",
];

/// Names that do not say what a module does.
const VAGUE: [&str; 4] = ["util", "helpers", "common", "misc"];

/// Fails with all errors.
fn check(wrong: &[String]) {
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

/// An error for each line of code that has the word.
fn lines_with(sources: &[Source], word: &str, is_allowed: impl Fn(&str) -> bool) -> Vec<String> {
    let wrong = sources
        .iter()
        .filter(|source| !is_allowed(&source.path))
        .flat_map(|source| {
            let lines = source.lines_with(word);
            lines
                .into_iter()
                .map(|line| format!("{}:{line}: has `{word}`", source.path))
        });
    wrong.collect()
}

#[test]
fn modules_import_only_from_layers_below() {
    let layers = Layers::read("src");
    let mut wrong = Vec::new();
    for source in sources("src") {
        let Some(module) = source.module() else {
            continue;
        };
        if layers.module(module).is_none() {
            wrong.push(format!(
                "{}: `{module}` has no layer: add it to ARCHITECTURE.md",
                source.path
            ));
            continue;
        }
        let mut imports = source.packages();
        // Only tests can import these: they are dev-dependencies.
        imports.retain(|(_, package)| !package.starts_with("test_"));
        // In a package of its own, `crate` is something else.
        if !root().join("src").join(module).join("Cargo.toml").exists() {
            imports.extend(source.imports(&|name| layers.module(name).is_some()));
        }
        for (line, target) in imports {
            if !layers.may_import(module, &target) {
                wrong.push(format!(
                    "{}:{line}: `{module}` may not import `{target}` (layers in ARCHITECTURE.md)",
                    source.path
                ));
            }
        }
    }
    check(&wrong);
}

#[test]
fn the_core_and_the_server_keep_their_own_layers() {
    check(
        &["src/core", "src/server"]
            .map(layers::wrong_imports_within)
            .concat(),
    );
}

#[test]
fn the_folders_of_the_node_keep_their_layers() {
    check(&layers::wrong_imports_in_node());
}

#[test]
fn the_placement_keeps_its_own_layers() {
    check(&layers::wrong_imports_within("src/placement"));
}

#[test]
fn the_storage_keeps_its_own_layers() {
    check(&layers::wrong_imports_within("src/storage"));
}

#[test]
fn the_files_of_the_storage_do_not_import_each_other_in_a_circle() {
    assert_eq!(circles::find("src/storage"), BTreeSet::new());
}

#[test]
fn the_backups_keep_their_own_layers() {
    check(&layers::wrong_imports_within("src/backup"));
}

#[test]
fn the_files_of_the_backups_do_not_import_each_other_in_a_circle() {
    assert_eq!(circles::find("src/backup"), BTreeSet::new());
}

/// Any other thread would not mark the store when it panics, and closing would not wait for it.
#[test]
fn the_storage_starts_its_threads_in_one_place() {
    let sources = sources("src/storage");
    let is_allowed = |path: &str| path.starts_with("src/storage/threads/");
    let wrong =
        ["thread::Builder", "thread::spawn"].map(|word| lines_with(&sources, word, is_allowed));
    check(&wrong.concat());
}

/// Otherwise each edit of a command would rebuild the server.
#[test]
fn only_the_tests_of_the_server_use_commands() {
    let manifest: toml::Table = read("src/server/Cargo.toml").parse().unwrap();
    for package in ["command", "transfer", "backup", "lab"] {
        assert_eq!(
            manifest["dependencies"].get(format!("sterna-{package}")),
            None
        );
    }
}

/// The parts of a node are small machines. Each can be read without those that use it.
#[test]
fn the_parts_of_a_node_do_not_import_each_other_in_a_circle() {
    assert_eq!(circles::find("src/core/node"), BTreeSet::new());
}

#[test]
fn the_table_of_layers_has_each_module_once() {
    let layers = Layers::read("src");
    let mut names: Vec<&str> = layers.names().collect();
    names.sort_unstable();
    let count = names.len();
    names.dedup();
    assert_eq!(names.len(), count);
    assert!(layers.may_import("storage", "core") && !layers.may_import("core", "storage"));
    assert!(!layers.may_import("storage", "net") && !layers.may_import("net", "storage"));
}

#[test]
fn pure_modules_are_pure() {
    let layers = Layers::read("src");
    let mut pure = sources("src");
    pure.retain(|source| {
        let module = source.module().and_then(|name| layers.module(name));
        module.is_some_and(|module| module.is_pure)
    });
    // These futures have no runtime, and wait only for what their caller gives them. The simulators poll them by hand.
    let may_await = |path: &str| {
        let folders = [
            "src/control/",
            "src/tables/coordinator/",
            "src/tables/operations/",
        ];
        folders.iter().any(|it| path.starts_with(it))
    };
    let wrong: Vec<String> = IMPURE
        .iter()
        .flat_map(|word| {
            lines_with(&pure, word, |path| {
                ["async fn", ".await"].contains(word) && may_await(path)
            })
        })
        .collect();
    check(&wrong);
}

#[test]
fn batches_are_committed_in_storage_only() {
    check(&lines_with(&sources("src"), ".durability(", |path| {
        path.starts_with("src/storage/")
    }));
}

#[test]
fn tasks_are_spawned_in_one_place() {
    let sources = sources("src");
    let mut wrong = lines_with(&sources, "tokio::spawn", |path| {
        path == "src/server/node/tasks.rs" || path.contains("/tests/")
    });
    wrong.extend(lines_with(&sources, "task::spawn", |path| {
        path == "src/server/node/tasks.rs"
    }));
    check(&wrong);
}

#[test]
fn every_file_has_a_module_comment() {
    let all = ["src", "tests", "benches"].into_iter().flat_map(sources);
    let wrong: Vec<String> = all
        .filter(|source| !source.text.starts_with("//!"))
        .map(|source| format!("{}:1: has no `//!` comment at the beginning", source.path))
        .collect();
    check(&wrong);
}

#[test]
fn no_module_has_a_vague_name() {
    let mut wrong = Vec::new();
    for source in ["src", "tests", "benches"].into_iter().flat_map(sources) {
        for name in VAGUE {
            let lines = source.lines_with(&format!("mod {name}"));
            wrong.extend(
                lines
                    .into_iter()
                    .map(|line| format!("{}:{line}: `mod {name}`", source.path)),
            );
        }
    }
    check(&wrong);
}

/// Only tests may use globs, for the module that they test and for proptest's prelude.
#[test]
fn imports_name_what_they_import() {
    let mut wrong = Vec::new();
    for source in ["src", "tests", "benches"].into_iter().flat_map(sources) {
        let lines: Vec<&str> = source.code.lines().collect();
        let tests = lines.iter().position(|line| line.trim() == "#[cfg(test)]");
        for (index, line) in lines
            .iter()
            .enumerate()
            .filter(|(_, line)| line.contains("::*"))
        {
            let is_test = tests.is_some_and(|start| start < index)
                || source.path.contains("/tests/")
                || !source.path.starts_with("src/");
            let is_usual = matches!(line.trim(), "use super::*;" | "use proptest::prelude::*;");
            if !(is_test && is_usual) {
                wrong.push(format!("{}:{}: glob import", source.path, index + 1));
            }
        }
    }
    check(&wrong);
}

#[test]
fn no_test_is_ignored() {
    let all: Vec<Source> = ["src", "tests", "benches"]
        .into_iter()
        .flat_map(sources)
        .collect();
    check(&lines_with(&all, "#[ignore", |_| false));
}

#[test]
fn crates_contain_the_files_that_they_need() {
    check(&packages::missing_files());
}

fn documents() -> Vec<String> {
    let folders = ["benches", "deploy", "docs", "examples", "src", "tests"];
    let folders = folders.map(|folder| files(folder, "md"));
    let top = [
        "ARCHITECTURE.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "README.md",
    ]
    .map(str::to_owned);
    [folders.concat(), top.to_vec()].concat()
}

#[test]
fn documents_name_paths_that_exist() {
    let mut wrong = Vec::new();
    for document in documents() {
        for (line, path) in names_paths(&read(&document)) {
            if !root().join(&path).exists() {
                wrong.push(format!("{document}:{line}: `{path}` does not exist"));
            }
        }
    }
    check(&wrong);
}

/// The anchors that GitHub gives to the headings of a document.
fn anchors(document: &str) -> Vec<String> {
    let prose = document.split("```").step_by(2).flat_map(str::lines);
    prose
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let mut title = line.trim_start_matches(['#', ' ']).to_lowercase();
            title.retain(|c| c.is_alphanumeric() || " -_".contains(c));
            title.replace(' ', "-")
        })
        .collect()
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let mut wrong = Vec::new();
    for document in documents() {
        let text = read(&document);
        let prose = text.split("```").step_by(2);
        let links = prose.flat_map(|text| text.split("](").skip(1));
        let links = links.filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let mut path = root().join(&document);
            if !file.is_empty() {
                path.set_file_name(file);
            }
            let has_anchor = |text: String| anchors(&text).iter().any(|found| found == anchor);
            let exists = if anchor.is_empty() {
                path.exists()
            } else {
                std::fs::read_to_string(path).is_ok_and(has_anchor)
            };
            if !exists {
                wrong.push(format!("{document}: `{link}` leads nowhere"));
            }
        }
    }
    check(&wrong);
}
