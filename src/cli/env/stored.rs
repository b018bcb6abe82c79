//! Reads and changes the variables that the cluster keeps for a project.
//!
//! # Why
//! They are one secret with a JSON object. So they are encrypted, backed up and limited to the project's deployers, and a deploy
//! reads them with one request and one audit record.

use mill_api::{Api, ClientError, Code};
use mill_compose::{EnvironmentKind, Model, StoredVariables, Variables};
use mill_model::{ProjectName, SecretBox, SecretId, SecretName};

use crate::error::CliError;
use crate::exit::Exit;

const SECRET: &str = "mill.variables";

fn secret_of(project: &ProjectName) -> Result<SecretId, CliError> {
    let name = SecretName::new(SECRET).map_err(|error| CliError::new(Exit::Failed, error.to_string()))?;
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
        stored.values.extend(read(api, &secret_of(project)?, None).await?);
    }
    Ok(stored)
}

/// Returns the newest version with its number, which is 0 if none is stored.
pub(super) async fn newest(api: &Api, project: &ProjectName) -> Result<(u32, Variables), CliError> {
    let id = secret_of(project)?;
    let version = match api.clone().consistent().secret_history(&id).await {
        Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => {
            return Ok((0, Variables::new()));
        }
        history => history?.secret.version,
    };
    Ok((version, read(api, &id, Some(version)).await?))
}

/// Changes a project's variables, and keeps the changes that other clients make at the same time.
pub(super) async fn change(
    api: &Api,
    project: &ProjectName,
    edit: impl FnOnce(&mut Variables) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let id = secret_of(project)?;
    let (mut version, mut base) = newest(api, project).await?;
    let mut wanted = base.clone();
    edit(&mut wanted)?;
    while wanted != base {
        let written = api.set_secret(&id, SecretBox::new(serde_json::to_vec(&wanted)?)).await?.secret.version;
        let mut merged = wanted.clone();
        // After a deletion, the numbers of a secret may go on from its earlier versions.
        for overwritten in (version + 1..written).rev() {
            match api.secret_value(&id, Some(overwritten)).await {
                Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => break,
                theirs => merge(&base, &decode(&id, theirs?.bytes().expose())?, &mut merged),
            }
        }
        (version, base, wanted) = (written, wanted, merged);
    }
    Ok(())
}

/// Applies the changes from `base` to `theirs`, except to the variables that `ours` has changed too.
fn merge(base: &Variables, theirs: &Variables, ours: &mut Variables) {
    for name in base.keys().chain(theirs.keys()) {
        if ours.get(name) == base.get(name) {
            match theirs.get(name) {
                Some(value) => ours.insert(name.clone(), value.clone()),
                None => ours.remove(name),
            };
        }
    }
}

async fn read(api: &Api, id: &SecretId, version: Option<u32>) -> Result<Variables, CliError> {
    decode(id, api.secret_value(id, version).await?.bytes().expose())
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
        let text = include_str!("../formats/variables-1.json").trim_end();
        let variables = decode(&secret_of(&"notes".parse().unwrap()).unwrap(), text.as_bytes()).unwrap();
        assert_eq!(variables["GREETING"], "two\nlines $HOME");
        assert_eq!(serde_json::to_string(&variables).unwrap(), text);
    }

    #[test]
    fn merge_keeps_the_changes_of_both_writers() {
        let parse = |text: &str| -> Variables {
            text.split(' ')
                .filter_map(|pair| pair.split_once('='))
                .map(|(name, value)| (name.into(), value.into()))
                .collect()
        };
        let mut ours = parse("BOTH=ours THEIRS=old GONE=old OURS=new");
        merge(
            &parse("BOTH=old THEIRS=old GONE=old UNSET=old"),
            &parse("BOTH=theirs THEIRS=new UNSET=old ADDED=new"),
            &mut ours,
        );
        assert_eq!(ours, parse("BOTH=ours THEIRS=new OURS=new ADDED=new"));
    }
}
