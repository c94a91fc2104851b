//! The tables of layers in ARCHITECTURE.md, which say which module may import which.

use std::collections::BTreeMap;

use super::source::{read, sources};

/// All modules of the table.
pub(crate) struct Layers(Vec<Module>);

pub(crate) struct Module {
    name: String,
    /// The layer, and the position in it (`<` in the table).
    rank: (u8, usize),
    pub(crate) is_pure: bool,
}

impl Layers {
    /// The table of the modules in a folder.
    pub(crate) fn read(folder: &str) -> Self {
        let text = read("ARCHITECTURE.md");
        let table = text
            .split_once(&format!("<!-- layers of {folder} -->"))
            .and_then(|(_, rest)| rest.split_once("<!-- layers end -->"));
        let (table, _) = table.expect("the marks of the table");
        let mut modules = Vec::new();
        for line in table.lines().filter(|line| line.starts_with('|')) {
            let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
            let [layer, names, kind] = cells.as_slice() else {
                panic!("three cells: {line}");
            };
            let Ok(layer) = layer.parse() else { continue };
            for (position, group) in names.split('<').enumerate() {
                for name in group.split(',') {
                    modules.push(Module {
                        name: name.trim().trim_matches('`').to_owned(),
                        rank: (layer, position),
                        is_pure: *kind == "pure",
                    });
                }
            }
        }
        Self(modules)
    }

    pub(crate) fn module(&self, name: &str) -> Option<&Module> {
        self.0.iter().find(|module| module.name == name)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|module| module.name.as_str())
    }

    /// Whether one module may import another.
    pub(crate) fn may_import(&self, module: &str, target: &str) -> bool {
        let (Some(from), Some(to)) = (self.module(module), self.module(target)) else {
            return false;
        };
        module == target || to.rank < from.rank
    }
}

/// An error for each import between the modules of a package that its table forbids.
pub(crate) fn wrong_imports_within(package: &str) -> Vec<String> {
    let layers = Layers::read(package);
    let homes = reexports(&read(&format!("{package}/lib.rs")));
    let is_of_root = |name: &str| layers.module(name).is_some() || homes.contains_key(name);
    let mut wrong = Vec::new();

    for mut source in sources(package) {
        let path = source.path.clone();
        // The tests of the core drive one layer with those above it.
        if path.starts_with("src/core/") && path.contains("/tests") {
            continue;
        }

        // These files test whole commands.
        if path.starts_with("src/backup/tests/") {
            continue;
        }

        // These files test the storage as a whole.
        if path.starts_with("src/storage/") && path.ends_with("tests.rs") {
            continue;
        }

        // The tests of the placement make their topologies with revisions.
        if path.starts_with("src/placement/") {
            if path.ends_with("tests.rs") {
                continue;
            }
            let tests = source.code.find("mod tests {");
            source.code.truncate(tests.unwrap_or(source.code.len()));
        }

        // `Source` counts modules from `src`.
        source.path = path.replacen(package, "src", 1);
        let module = match source.module() {
            None | Some("build") => continue,
            Some(module) => module,
        };

        if layers.module(module).is_none() {
            wrong.push(format!(
                "{path}: `{module}` has no layer: add it to ARCHITECTURE.md"
            ));
        }
        for (line, name) in source.imports(&is_of_root) {
            let target = homes.get(&name).unwrap_or(&name);
            if !target.ends_with("tests") && !layers.may_import(module, target) {
                wrong.push(format!("{path}:{line}: `{module}` may not import `{name}` of `{target}` (layers in ARCHITECTURE.md)"));
            }
        }
    }
    wrong
}

/// An error for each import between the folders of the node that their table forbids. The root counts as the module `Node`, and
/// what it exports again must be imported from the folder that has it.
pub(crate) fn wrong_imports_in_node() -> Vec<String> {
    let layers = Layers::read("src/core/node");
    let mut wrong = Vec::new();

    for mut source in sources("src/core/node") {
        let path = source.path.clone();
        source.path = path.replacen("src/core/node", "src", 1);
        source.code = source
            .code
            .replace("crate::", "core::")
            .replace("core::node::", "crate::");

        let module = match source.module() {
            None | Some("mod" | "tests") => continue,
            Some(module) => module,
        };
        if layers.module(module).is_none() {
            wrong.push(format!(
                "{path}: `{module}` has no layer: add it to ARCHITECTURE.md"
            ));
        }
        for (line, name) in source.imports(&|name| layers.module(name).is_some()) {
            if !layers.may_import(module, &name) {
                wrong.push(format!(
                    "{path}:{line}: `{module}` may not import `{name}` (layers in ARCHITECTURE.md)"
                ));
            }
        }
    }
    wrong
}

/// The names that the root of a package exports, each with the module that has it.
fn reexports(root: &str) -> BTreeMap<String, String> {
    let mut homes = BTreeMap::new();

    for rest in root.split("\npub use ").skip(1) {
        let (declaration, _) = rest.split_once(';').unwrap();
        let (module, _) = declaration.split_once("::").unwrap();
        let (_, names) = declaration.rsplit_once("::").unwrap();

        let names = names.split(['{', ',', '}']).flat_map(str::split_whitespace);
        homes.extend(names.map(|name| (name.to_owned(), module.to_owned())));
    }
    homes
}

#[test]
fn a_name_of_the_root_belongs_to_the_layer_that_defines_it() {
    let homes = reexports(&read("src/core/lib.rs"));
    let found = ["Record", "Write", "Outcome"].map(|name| &homes[name]);
    assert_eq!(found, ["model", "state", "request"]);
}
