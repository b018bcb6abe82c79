//! Rules on the imports between the modules of a crate.

use std::collections::{BTreeMap, BTreeSet};

use super::Rule;
use super::tree::{File, Tree};

const CLI: &str = "src/cli";

/// The crates whose modules form no cycle, each with the modules that are checked.
const CRATES: &[(&str, Depth)] = &[
    (CLI, Depth::Every),
    ("src/project", Depth::Every),
    ("actors", Depth::Top),
    ("src/drivers", Depth::Top),
    ("src/drivers/machine", Depth::Top),
    ("src/drivers/network", Depth::Top),
    ("src/drivers/pki", Depth::Top),
    ("src/drivers/runtime", Depth::Top),
    ("src/drivers/storage", Depth::Top),
    ("src/drivers/system", Depth::Top),
    ("src/drivers/telemetry", Depth::Top),
    ("src/drivers/volumes", Depth::Top),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// The crate's top-level modules.
    Top,
    /// Also the modules inside each folder.
    Every,
}

/// The path of a module or an item, from its crate's root.
type ModulePath = Vec<String>;

/// The siblings that each module of a folder imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

pub(super) const COMMANDS_APART: Rule = Rule {
    check: |tree| {
        let commands = imports(tree, CLI).remove(&["commands".to_owned()][..]).unwrap_or_default();
        let mut complaints = vec![];
        for (command, imported) in commands {
            for other in imported {
                complaints.push(format!("{command} imports {other}: move the shared code out of `commands`"));
            }
        }
        complaints
    },
    breaks: &[
        &[("src/cli/commands/up.rs", "use super::plan::show;")],
        &[("src/cli/commands/env/list.rs", "use crate::commands::{\n    plan,\n};")],
    ],
    keeps: &[
        ("src/cli/commands/env/list.rs", "use super::EnvArgs;\nuse crate::ui::Ui;"),
        ("src/cli/app/dispatch.rs", "use crate::commands::{plan, up};"),
    ],
};

pub(super) const NO_CYCLES: Rule = Rule {
    check: |tree| {
        let mut complaints = vec![];
        for &(root, depth) in CRATES {
            for (folder, imports) in imports(tree, root) {
                if depth == Depth::Top && !folder.is_empty() {
                    continue;
                }
                if let Some(cycle) = find_cycle(imports) {
                    complaints.push(format!("{root}/{} has an import cycle: {cycle}", folder.join("/")));
                }
            }
        }
        complaints
    },
    breaks: &[
        &[("src/cli/ui/mod.rs", "use crate::{error, exit};"), ("src/cli/error.rs", "super::ui::say();")],
        &[
            ("src/project/plan.rs", "use crate::facts::Facts;"),
            ("src/project/facts.rs", "use crate::plan::Plan;"),
        ],
        &[
            ("src/cli/deploy/apply.rs", "use super::follow::begun;"),
            ("src/cli/deploy/follow/draw.rs", "use crate::deploy::apply;"),
        ],
    ],
    keeps: &[
        ("src/cli/ui/mod.rs", "use crate::error::CliError;\nuse self::table::Table;"),
        ("src/cli/ui/table.rs", "use super::Ui;"),
        ("src/cli/error.rs", "use crate::{inner, tests};"),
        ("src/cli/tests/mod.rs", "use crate::error;"),
        ("src/cli/inner/Cargo.toml", ""),
        ("src/cli/inner/client.rs", "use crate::error;"),
    ],
};

/// Returns a cycle as `a -> b -> a`, after the modules that lead to it.
fn find_cycle(mut imports: Imports) -> Option<String> {
    // What remains is in a cycle, or imports one.
    while let Some(leaf) =
        imports.iter().find(|(_, imported)| imported.iter().all(|other| !imports.contains_key(other)))
    {
        let leaf = leaf.0.clone();
        imports.remove(&leaf);
    }

    let mut module = imports.keys().next()?;
    let mut path = vec![];
    while !path.contains(&module.as_str()) {
        path.push(module);
        module = imports[module].iter().find(|other| imports.contains_key(*other)).unwrap();
    }
    Some(format!("{} -> {module}", path.join(" -> ")))
}

/// Returns the imports between siblings, for each folder of a crate. An import counts in the folder where the two paths part.
fn imports(tree: &Tree, root: &str) -> BTreeMap<ModulePath, Imports> {
    let mut folders: BTreeMap<ModulePath, Imports> = BTreeMap::new();
    for (own, file) in modules(tree, root) {
        for target in targets(file, &own) {
            let Some(depth) = own.iter().zip(&target).position(|(own, other)| own != other) else { continue };
            let imported =
                folders.entry(own[..depth].to_vec()).or_default().entry(own[depth].clone()).or_default();
            imported.insert(target[depth].clone());
        }
    }
    folders
}

/// Lists the modules of a crate, without its root, its tests, and the crates in its folders.
fn modules<'a>(tree: &'a Tree, root: &str) -> Vec<(ModulePath, File<'a>)> {
    let prefix = format!("{root}/");
    let manifests = tree.manifests().map(|manifest| format!("{}/", manifest.0.folder()));
    let nested: Vec<String> =
        manifests.filter(|folder| folder.starts_with(&prefix) && *folder != prefix).collect();

    let mut modules = vec![];
    for file in tree.sources() {
        let Some(path) = file.path.strip_prefix(&prefix) else { continue };
        if file.is_test || path == "lib.rs" || nested.iter().any(|folder| file.path.starts_with(folder)) {
            continue;
        }
        let names = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/');
        modules.push((names.map(str::to_owned).collect(), file));
    }
    modules
}

/// Lists the paths that begin with `crate` or `super`, from the crate's root.
fn targets(file: File<'_>, own: &[String]) -> Vec<ModulePath> {
    let code = file
        .lines()
        .filter(|line| !line.in_test)
        .map(|line| line.code().trim())
        .collect::<Vec<_>>()
        .join(" ");
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));
    let mut targets = vec![];
    for (_, mut rest) in
        starts.map(|(start, _)| code.split_at(start)).filter(|(before, _)| !before.ends_with("::"))
    {
        for path in expand(&mut rest) {
            let mut absolute = own.to_vec();
            for name in path {
                match name {
                    "crate" => absolute.clear(),
                    "super" => drop(absolute.pop()),
                    name => absolute.push(name.to_owned()),
                }
            }
            targets.push(absolute);
        }
    }
    targets
}

/// Reads a path with its braces from the start of a text: `a::{b, c}` gives `a::b` and `a::c`.
fn expand<'a>(text: &mut &'a str) -> Vec<Vec<&'a str>> {
    if text.starts_with('{') {
        let mut paths = vec![];
        while let Some(rest) = text.strip_prefix(['{', ',']) {
            *text = rest.trim_start();
            paths.extend(expand(text).into_iter().filter(|path| path != &[""]));
            // Skips `as NAME`.
            *text = text.trim_start_matches(|c| c != ',' && c != '}');
        }
        *text = text.strip_prefix('}').unwrap_or(text);
        return paths;
    }
    let (name, rest) =
        text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()));
    *text = rest;
    let Some(rest) = rest.strip_prefix("::") else { return vec![vec![name]] };
    *text = rest;
    expand(text).into_iter().map(|tail| [vec![name], tail].concat()).collect()
}
