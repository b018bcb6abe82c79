//! Prints the cluster and the project that a command is about to change.

use mill_model::ProjectName;

use super::Ui;
use crate::error::CliError;

/// The state of that line for one command.
#[derive(Debug, Default, Clone)]
pub struct TargetLine {
    /// `None` if the command has no cluster.
    pub(crate) cluster: Option<String>,
    /// The last line that was printed. A command may change several things of one project.
    printed: Option<String>,
}

pub(crate) fn announce(ui: &mut Ui<'_>, project: Option<&ProjectName>) -> Result<(), CliError> {
    let Some(cluster) = &ui.target_line.cluster else { return Ok(()) };
    let line = project.map_or_else(|| cluster.clone(), |project| format!("{cluster}, project {project}"));
    let before = ui.target_line.printed.replace(line.clone());
    if before.as_ref() == Some(&line) { Ok(()) } else { ui.say(&line) }
}
