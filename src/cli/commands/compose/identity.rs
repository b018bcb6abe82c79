//! Keeps a Compose file from acting on another project that has the same name in the cluster.

use mill_model::limits::NAME_LENGTH_MAX;

use super::Target;
use crate::error::CliError;
use crate::exit::Exit;

/// Refuses a long name if the project with the same beginning has another end.
pub(super) async fn check_shortened(target: &Target<'_>) -> Result<(), CliError> {
    if target.spelling.len() < NAME_LENGTH_MAX {
        return Ok(());
    }
    let Some(deployed) = target.invocation.api()?.project_state(&target.project).await? else {
        return Ok(());
    };
    let other = deployed.origin.as_ref().map_or(target.project.as_str(), |origin| &origin.name);
    // Mill 0.1 shortened the names in files without recording them.
    let is_unrecorded = deployed.origin.is_none() && (deployed.is_empty() || !target.is_whole);
    if other == target.spelling || is_unrecorded || other.len().max(target.spelling.len()) <= NAME_LENGTH_MAX
    {
        return Ok(());
    }
    Err(CliError::new(Exit::Refused, format!("`{}` and `{other}` would be one project", target.spelling))
        .because(format!("Mill uses only the first {NAME_LENGTH_MAX} characters of a name"))
        .hint("choose a shorter name"))
}
