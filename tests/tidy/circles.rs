//! Finds circles: files of which each imports the next, and the last the first.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::source::{Source, sources};

/// Returns the files below a folder that are in a circle, or lead into one. Tests may import what they like.
pub(crate) fn find(folder: &str) -> BTreeSet<String> {
    let files = sources(folder).into_iter();
    let files = files.filter(|source| !source.path.contains("/tests"));
    let files: BTreeMap<String, Source> = files.map(|file| (name(&file.path), file)).collect();
    let mut left: BTreeMap<&String, BTreeSet<&String>> = files
        .iter()
        .map(|(name, file)| {
            let imported: BTreeSet<String> = uses(file)
                .into_iter()
                .map(|path| resolve(name, path))
                // The path of a function looks like that of a module.
                .map(|path| match path.rsplit_once('/') {
                    Some((module, _)) if !files.contains_key(&path) => module.to_owned(),
                    _ => path,
                })
                .collect();
            // A file may extend a type of the modules that contain it.
            let is_used =
                |other: &&String| imported.contains(*other) && !Path::new(name).starts_with(other);
            (name, files.keys().filter(is_used).collect())
        })
        .collect();
    // What imports nothing that is left is in no circle.
    while let Some(free) = left.iter().find(|(_, used)| used.is_empty()) {
        let free = *free.0;
        left.remove(free);
        left.values_mut().for_each(|used| _ = used.remove(free));
    }
    left.into_keys().cloned().collect()
}

/// The path of a module: that of its folder for `mod.rs`.
fn name(path: &str) -> String {
    path.trim_end_matches(".rs")
        .trim_end_matches("/mod")
        .to_owned()
}

/// The `use` declarations of a file without its tests.
fn uses(file: &Source) -> Vec<&str> {
    let code = file.code.split("mod tests {").next().unwrap_or_default();
    let declarations = code.split(';');
    declarations
        .filter_map(|text| Some(text.rsplit_once("use ")?.1))
        .collect()
}

/// The path of the module from which a declaration imports items. `module` is in a package of its own.
fn resolve(module: &str, declaration: &str) -> String {
    let mut path: Vec<&str> = module.split('/').collect();
    for segment in declaration
        .split("::")
        .take_while(|it| it.starts_with(char::is_lowercase))
    {
        match segment {
            "crate" => path.truncate(2),
            "super" => _ = path.pop(),
            name => path.push(name),
        }
    }
    path.join("/")
}

#[test]
fn modules_with_the_same_name_are_told_apart() {
    let found =
        ["crate::a::A", "super::a::{A, b}", "a::A"].map(|it| resolve("src/core/node/x", it));
    assert_eq!(
        found,
        ["src/core/a", "src/core/node/a", "src/core/node/x/a"]
    );
}
