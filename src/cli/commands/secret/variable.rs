//! Keeps a secret's new value from being replaced by the variable that it came from.
//!
//! # Why
//! Each deploy of a Compose project sends its passwords again. A rotation that changed only the secret would last until then, and
//! that deploy would bring back the value that had leaked.

use mill_api::Api;
use mill_model::{SecretBox, SecretId};

use crate::error::CliError;
use crate::source::variables;
use crate::ui::Ui;

/// Gives the value to the stored variable of the secret's name. If an env file has that variable instead, it warns.
pub(super) async fn update(
    ui: &mut Ui<'_>,
    api: &Api,
    secret: &SecretId,
    value: &SecretBox<Vec<u8>>,
) -> Result<(), CliError> {
    let Some(project) = secret.scope.project() else { return Ok(()) };
    let Some(state) = api.project_state(project).await? else { return Ok(()) };
    let name = secret.name.as_str();

    if state.has_secret(variables::SECRET) && variables::newest(api, project).await?.1.contains_key(name) {
        let text = str::from_utf8(value.expose()).map_err(|error| {
            CliError::usage(format!("the value of {secret} must be text"))
                .because(format!("each deploy takes it from the stored variable {name}"))
                .source(&error)
                .hint(format!("encode the value, or run `mill env unset -p {project} {name}` first"))
        })?;
        variables::change(api, project, |variables| {
            variables.insert(name.to_owned(), text.to_owned());
            Ok(())
        })
        .await?;
        return ui.say(&format!("the stored variable {name} has the new value too"));
    }

    match state.origin.and_then(|origin| origin.env_file).filter(|file| file.defined.contains(name)) {
        Some(file) => ui.say(&format!(
            "warning: change {name} in {} too, or the next deploy brings the old value back",
            crate::ui::escape::line(&file.paths.join(" or "))
        )),
        None => Ok(()),
    }
}
