//! Reminds the user of a maintenance page.

use mill_api::Api;
use mill_model::ProjectName;

use crate::error::CliError;
use crate::ui::Ui;

/// Reminds a user who has deployed that clients don't see the result.
pub(crate) async fn remind(ui: &mut Ui<'_>, api: &Api, project: &ProjectName) -> Result<(), CliError> {
    // The deploy has been accepted, so a missed reminder must not fail the command.
    let projects = api.projects().await.unwrap_or_default();
    match projects.iter().any(|known| known.name == *project && known.in_maintenance) {
        true => ui.say(&format!(
            "requests get the maintenance page until you run `mill maintenance off {project}`"
        )),
        false => Ok(()),
    }
}
