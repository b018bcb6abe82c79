//! Asks before a command without a plan changes a project that seems to come from other files.

use mill_compose::Model;
use mill_model::ProjectName;
use mill_project::subjects::identity::finding;

use super::review::Review;
use crate::error::CliError;
use crate::ui::Ui;

pub(crate) fn confirm(
    ui: &mut Ui<'_>,
    project: &ProjectName,
    model: &Model,
    yes: bool,
) -> Result<(), CliError> {
    let mut review = Review::new(ui.audience(yes), "Change that project anyway?");
    review.accept(ui, finding(project, model)?.as_slice())
}
