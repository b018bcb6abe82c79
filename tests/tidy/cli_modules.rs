//! Rules on the imports between the modules of the command line.

use std::collections::{BTreeMap, BTreeSet};

use super::Rule;
use super::tree::{File, Tree};

const ROOT: &str = "src/cli/";
const COMMANDS: &str = "commands";

/// The modules that each module imports. A command counts as a module of its own.
type Imports = BTreeMap<String, BTreeSet<String>>;

pub(super) const COMMANDS_APART: Rule = Rule {
    check: |tree| {
        let mut complaints = vec![];
        for (module, imported) in imports(tree).iter().filter(|(module, _)| module.starts_with(COMMANDS)) {
            for other in imported.iter().filter(|other| other.starts_with(COMMANDS)) {
                complaints
                    .push(format!("{module} imports {other}: move the shared code out of `{COMMANDS}`"));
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
        ("src/cli/dispatch.rs", "use crate::commands::{plan, up};"),
    ],
};

pub(super) const NO_CYCLES: Rule = Rule {
    check: |tree| {
        let mut imports = imports(tree);
        // What remains is in a cycle, or imports one.
        while let Some(leaf) =
            imports.iter().find(|(_, imported)| imported.iter().all(|other| !imports.contains_key(other)))
        {
            let leaf = leaf.0.clone();
            imports.remove(&leaf);
        }
        let Some(mut module) = imports.keys().next() else { return vec![] };

        let mut path = vec![];
        while !path.contains(&module.as_str()) {
            path.push(module);
            module = imports[module].iter().find(|other| imports.contains_key(*other)).unwrap();
        }
        vec![format!("{ROOT} has an import cycle: {} -> {module}", path.join(" -> "))]
    },
    breaks: &[&[
        ("src/cli/ui/mod.rs", "use crate::{error, exit};"),
        ("src/cli/error.rs", "super::ui::say();"),
    ]],
    keeps: &[("src/cli/ui/mod.rs", "use crate::error::CliError;"), ("src/cli/ui/table.rs", "use super::Ui;")],
};

fn imports(tree: &Tree) -> Imports {
    let mut imports = Imports::new();
    for file in tree.sources().filter(|file| !file.is_test) {
        let Some(path) = file.path.strip_prefix(ROOT).filter(|path| *path != "lib.rs") else { continue };
        let own: Vec<&str> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let mut imported: BTreeSet<String> = targets(file, &own).iter().map(|path| module_of(path)).collect();
        imported.remove(&module_of(&own));
        imports.entry(module_of(&own)).or_default().extend(imported);
    }
    imports
}

fn module_of(path: &[impl AsRef<str>]) -> String {
    let length = if path.first().is_some_and(|first| first.as_ref() == COMMANDS) { 2 } else { 1 };
    path.iter().take(length).map(AsRef::as_ref).collect::<Vec<_>>().join("::")
}

/// Lists the paths that begin with `crate` or `super`, from the crate's root.
fn targets(file: File<'_>, own: &[&str]) -> Vec<Vec<String>> {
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
            let mut absolute: Vec<String> = own.iter().map(ToString::to_string).collect();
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
