//! Loads and saves the secret with the files that only the server of an adopted project had.

use mill_api::Api;
use mill_api::secrets::{SET, SetRequest, Value};
use mill_model::{ProjectName, SecretBox};
use mill_project::deployment::stored_files::{SECRET, ServerFiles};

use super::variables::secret_named;
use crate::error::CliError;
use crate::exit::Exit;

pub(crate) async fn load(api: &Api, project: &ProjectName) -> Result<ServerFiles, CliError> {
    let id = secret_named(project, SECRET)?;
    // The parser's error may quote a password.
    serde_json::from_slice(api.secret_value(&id, None).await?.bytes().expose()).map_err(|_| {
        CliError::new(Exit::Failed, format!("the files in the secret {id} can't be read"))
            .hint(format!("copy the server's files to this checkout, and run `mill secret delete {id}`"))
    })
}

pub(crate) async fn save(api: &Api, project: &ProjectName, files: &ServerFiles) -> Result<(), CliError> {
    let value = Value::new(SecretBox::new(serde_json::to_vec(files)?));
    api.call(SET, &secret_named(project, SECRET)?, &SetRequest { value, if_version: None }).await?;
    Ok(())
}
