//! Rules that keep planning apart from the terminal.

use super::Rule;
use super::tree::Line;

const FOLDER: &str = "src/project/";

/// The libraries that parse arguments, draw or prompt. Each also stands for those whose names begin with it.
const TERMINAL_CRATES: &[&str] =
    &["anstream", "anstyle", "clap", "console", "crossterm", "dialoguer", "indicatif", "ratatui"];

/// The ways to a terminal that need none of those libraries.
const TERMINAL_NAMES: &[&str] = &[
    "print!",
    "println!",
    "eprint!",
    "eprintln!",
    "stdin",
    "stdout",
    "stderr",
    "IsTerminal",
    "terminal",
    "Ui",
];

pub(super) const NO_TERMINAL: Rule = Rule {
    check: |tree| {
        let mut complaints = vec![];
        for manifest in tree.manifests().filter(|manifest| manifest.0.path.starts_with(FOLDER)) {
            for name in manifest.dependencies(true) {
                if TERMINAL_CRATES.iter().any(|library| name.starts_with(library)) {
                    complaints.push(format!("{}: `{name}` belongs in `mill-cli`", manifest.0.path));
                }
            }
        }

        for file in tree.sources().filter(|file| file.path.starts_with(FOLDER)) {
            for line in file.lines() {
                if TERMINAL_NAMES.iter().any(|name| Line::names(line.code(), name)) {
                    complaints.push(file.at(line, "planning neither prints nor asks"));
                }
            }
        }
        complaints
    },
    breaks: &[
        &[("src/project/Cargo.toml", "[dependencies]\nclap_complete.workspace = true")],
        &[("src/project/plan.rs", "eprintln!(\"planning\");")],
        &[("src/project/plan.rs", "io::stdin().read_line(&mut answer)?;")],
        &[("src/project/plan.rs", "use mill_local::terminal::Stream;")],
    ],
    keeps: &[
        ("src/project/Cargo.toml", "[dependencies]\nthiserror.workspace = true"),
        ("src/project/policy.rs", "// A terminal gets one question.\nAudience::Terminal => Action::Ask,"),
        ("src/cli/Cargo.toml", "[dependencies]\nclap.workspace = true"),
        ("src/cli/ui/mod.rs", "io::stdin()"),
    ],
};
