//! Reads names on the command line, in Mill's spelling or in that of a Compose file.

use mill_api::names::in_mill;
use mill_config::authoring::likeness;
use mill_model::{DeployId, ProjectName};

pub(crate) fn parse_project(text: &str) -> Result<ProjectName, String> {
    in_mill(text).parse().map_err(|error| format!("{error}"))
}

/// Shortens a long name, as that of a directory or in a file is shortened.
pub(crate) fn parse_long_project(text: &str) -> Result<ProjectName, String> {
    parse_project(likeness(text).as_deref().filter(|_| !text.contains('/')).unwrap_or(text))
}

/// `14` or `#14`
pub(crate) fn parse_deploy(text: &str) -> Result<DeployId, String> {
    let number = text.strip_prefix('#').unwrap_or(text);
    number.parse().map(DeployId).map_err(|_| "expected a deploy number from `mill history`".to_owned())
}
