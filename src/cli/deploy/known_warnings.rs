//! Prints each warning of a project until one `mill up` with it has succeeded.
//!
//! The warnings that were printed are remembered in the user's cache, as digests. Without it they are printed again.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;

use mill_config::Diagnostic;
use mill_local::host::HOME_VARIABLE;
use mill_project::Deployment;

use crate::connection::shell::Shell;
use crate::error::CliError;
use crate::ui::{Colour, Terminal, Ui};

const COLUMNS: usize = 80;

pub(crate) struct KnownWarnings {
    warnings: Vec<Diagnostic>,
    path: Option<PathBuf>,
}

impl KnownWarnings {
    pub(crate) fn of(shell: &Shell, deployment: &Deployment) -> Self {
        let variable = |name| shell.variable(name).map(PathBuf::from);
        let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable(HOME_VARIABLE)?.join(".cache")));
        let path = cache.map(|cache| cache.join("mill/warnings").join(deployment.spec.name.as_str()));
        Self { warnings: deployment.warnings.diagnostics.list.clone(), path }
    }

    pub(crate) fn say_new(&self, ui: &mut Ui<'_>) -> Result<(), CliError> {
        let known = self.path.as_ref().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
        let known: BTreeSet<&str> = known.lines().collect();
        let new: Vec<_> =
            self.warnings.iter().filter(|warning| !known.contains(digest(warning).as_str())).collect();
        if new.is_empty() {
            return Ok(());
        }
        new.iter().try_for_each(|warning| ui.say(&render(warning, &ui.talk_terminal)))?;
        ui.say("`mill plan` explains each warning and how to fix it")
    }

    pub(crate) fn remember(&self) {
        let Some((path, directory)) = self.path.as_ref().and_then(|path| Some((path, path.parent()?))) else {
            return;
        };
        let lines: Vec<String> = self.warnings.iter().map(digest).collect();
        if let Err(error) = fs::create_dir_all(directory).and_then(|()| fs::write(path, lines.join("\n"))) {
            tracing::debug!(%error, "the warnings can't be remembered");
        }
    }
}

fn digest(warning: &Diagnostic) -> String {
    let mut hasher = DefaultHasher::new();
    warning.message.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// The message in lines that fit, and its place at the right end of the last.
fn render(warning: &Diagnostic, terminal: &Terminal) -> String {
    const HEAD: &str = "warning:";
    let place = format!("{}:{}", warning.file, warning.place.line);
    let (mut text, mut column) = (terminal.paint(Colour::Yellow, HEAD).into_owned(), HEAD.len());
    let words = warning.message.split(' ').map(|word| (word, false));
    for (word, is_place) in words.chain([(place.as_str(), true)]) {
        let width = word.chars().count();
        if column + 1 + usize::from(is_place) + width > COLUMNS {
            text.push_str(&format!("\n{:1$}", "", HEAD.len()));
            column = HEAD.len();
        }
        let gap = if is_place { COLUMNS.saturating_sub(column + width).max(1) } else { 1 };
        let word = if is_place { terminal.paint(Colour::Grey, word) } else { word.into() };
        text.push_str(&format!("{:gap$}{word}", ""));
        column += gap + width;
    }
    text
}
