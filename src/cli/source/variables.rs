//! Reads and changes the variables that the cluster keeps for a project.
//!
//! # Why
//! They are one secret with a JSON object. So they are encrypted, backed up and limited to the project's deployers, and a deploy
//! reads them with one request and one audit record.

use mill_api::secrets::{SET, SetRequest, Value};
use mill_api::{Api, ClientError, Code};
use mill_compose::{EnvironmentKind, Model, StoredVariables, Variables};
use mill_model::{ProjectName, SecretBox, SecretId, SecretName};

use crate::error::CliError;
use crate::exit::Exit;

pub(crate) const SECRET: &str = "mill.variables";

fn secret_of(project: &ProjectName) -> Result<SecretId, CliError> {
    secret_named(project, SECRET)
}

/// Returns the ID of one of the secrets that the command line keeps for a project.
pub(crate) fn secret_named(project: &ProjectName, name: &str) -> Result<SecretId, CliError> {
    let name = SecretName::new(name).map_err(|error| CliError::new(Exit::Failed, error.to_string()))?;
    Ok(SecretId::of_project(project.clone(), name))
}

/// Returns a project's variables. A preview has its own over those of the environment that it copies.
pub(crate) async fn for_model(
    api: &Api,
    project: &ProjectName,
    model: &Model,
) -> Result<StoredVariables, CliError> {
    let mut stored = StoredVariables::default();
    if let Some(EnvironmentKind::Preview { project: original, .. }) = model.environment().map(|it| &it.kind) {
        let id = secret_of(original)?;
        match api.secret_value(&id, None).await {
            Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => {}
            Err(ClientError::Refused(refusal)) if refusal.code == Code::Forbidden => {
                stored.denied = Some(original.clone());
            }
            value => stored.values = decode(&id, value?.bytes().expose())?,
        }
    }
    if model.deployed().has_secret(SECRET) {
        stored.values.extend(read(api, &secret_of(project)?).await?);
    }
    Ok(stored)
}

/// Returns the variables with their version, which is 0 if none is stored.
pub(crate) async fn newest(api: &Api, project: &ProjectName) -> Result<(u32, Variables), CliError> {
    let (api, id) = (api.clone().consistent(), secret_of(project)?);
    match api.secret_history(&id).await {
        Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => Ok((0, Variables::new())),
        // If the value is newer than this version, a write that names the version is refused.
        history => Ok((history?.secret.version, read(&api, &id).await?)),
    }
}

/// Changes a project's variables. If another client changes them first, the edit is applied to its result.
pub(crate) async fn change(
    api: &Api,
    project: &ProjectName,
    edit: impl Fn(&mut Variables) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let id = secret_of(project)?;
    let (mut version, mut variables) = newest(api, project).await?;
    loop {
        edit(&mut variables)?;
        let value = Value::new(SecretBox::new(serde_json::to_vec(&variables)?));
        let conflict = match api.call(SET, &id, &SetRequest { value, if_version: Some(version) }).await {
            Err(ClientError::Refused(refusal)) if refusal.code == Code::Conflict => refusal,
            result => return Ok(result.map(drop)?),
        };
        let tried = version;
        (version, variables) = newest(api, project).await?;
        if version == tried {
            return Err(ClientError::Refused(conflict).into());
        }
    }
}

/// Stores the variables that the project doesn't have yet.
pub(crate) async fn add(api: &Api, project: &ProjectName, new: &Variables) -> Result<(), CliError> {
    let add = |stored: &mut Variables| {
        for (name, value) in new {
            stored.entry(name.clone()).or_insert_with(|| value.clone());
        }
        Ok(())
    };
    change(api, project, add).await
}

async fn read(api: &Api, id: &SecretId) -> Result<Variables, CliError> {
    decode(id, api.secret_value(id, None).await?.bytes().expose())
}

fn decode(id: &SecretId, bytes: &[u8]) -> Result<Variables, CliError> {
    // The parser's error may quote a password.
    serde_json::from_slice(bytes).map_err(|_| {
        CliError::new(Exit::Failed, format!("the variables in the secret {id} can't be read"))
            .because("its value isn't a JSON object of strings")
            .hint(format!("delete it with `mill secret delete {id}`, and set the variables again"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_format_is_read_and_written_unchanged() {
        let text = include_str!("../tests/formats/variables-1.json").trim_end();
        let variables = decode(&secret_of(&"notes".parse().unwrap()).unwrap(), text.as_bytes()).unwrap();
        assert_eq!(variables["GREETING"], "two\nlines $HOME");
        assert_eq!(serde_json::to_string(&variables).unwrap(), text);
    }
}
