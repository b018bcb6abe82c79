//! Keeps a checkout's development files from silently replacing those with which a project was adopted.
//!
//! A server often has its own override file, env files and keys. Their digests are a secret of the project until a user has
//! confirmed a deploy with others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_api::Api;
use mill_api::secrets::{SET, SetRequest, Value};
use mill_local::image::digest_of;
use mill_model::{Digest, SecretBox};
use serde::{Deserialize, Serialize};

use super::adoption::secret_of;
use super::finding::{Finding, FindingKind};
use crate::config_file::Deployment;
use crate::error::CliError;

const SECRET: &str = "mill.adopted-files";

#[derive(Debug, Default, Serialize, Deserialize)]
struct ServerFiles {
    /// The names of the Compose files.
    required: BTreeSet<String>,
    /// By a file's name, or by `the secret NAME`.
    digests: BTreeMap<String, Digest>,
}

pub(crate) async fn record(
    api: &Api,
    deployment: &Deployment,
    directory: &Path,
    files: &[PathBuf],
    env_files: &[PathBuf],
) -> Result<(), CliError> {
    let mut digests = digests(deployment, directory);
    // The first file is meant to be edited, and the cluster stores the variables.
    for path in files.iter().take(1).chain(env_files) {
        digests.remove(&file_name(path));
    }
    digests.remove(".env");
    let files = ServerFiles { required: files.iter().map(|path| file_name(path)).collect(), digests };
    let value = Value::new(SecretBox::new(serde_json::to_vec(&files)?));
    api.call(SET, &secret_of(&deployment.spec.name, SECRET)?, &SetRequest { value, if_version: None })
        .await?;
    Ok(())
}

/// Describes the ways in which this checkout differs from the server's files. `directory` is the working directory.
pub(super) async fn differences(
    api: &Api,
    deployment: &Deployment,
    directory: &Path,
) -> Result<Vec<String>, CliError> {
    if !deployment.compose.as_ref().is_some_and(|project| project.model.deployed().has_secret(SECRET)) {
        return Ok(vec![]);
    }
    let project = &deployment.spec.name;
    let stored = api.secret_value(&secret_of(project, SECRET)?, None).await?;
    let server: ServerFiles = serde_json::from_slice(stored.bytes().expose()).unwrap_or_default();
    Ok(server.differences(&digests(deployment, directory)))
}

pub(super) fn finding(differences: &[String], deployment: &Deployment) -> Option<Finding> {
    let message =
        format!("{} was adopted with other files: {}", deployment.spec.name, differences.join("; "));
    let hint = "copy the server's files here and name its Compose files with `-f`, or replace them with `mill up --yes`";
    (!differences.is_empty()).then(|| Finding::new(FindingKind::ServerFiles, message).hint(hint))
}

pub(super) async fn forget(api: &Api, deployment: &Deployment) -> Result<(), CliError> {
    api.delete_secret(&secret_of(&deployment.spec.name, SECRET)?).await?;
    Ok(())
}

impl ServerFiles {
    fn differences(&self, own: &BTreeMap<String, Digest>) -> Vec<String> {
        let missing = self
            .required
            .iter()
            .filter(|name| !own.contains_key(*name))
            .map(|name| format!("{name} isn't read"));
        let changed =
            self.digests.iter().filter(|(name, digest)| own.get(*name).is_some_and(|own| own != *digest));
        missing.chain(changed.map(|(name, _)| format!("{name} differs"))).collect()
    }
}

fn digests(deployment: &Deployment, directory: &Path) -> BTreeMap<String, Digest> {
    let Some(project) = &deployment.compose else { return BTreeMap::new() };
    let files = project.model.file_names().into_iter().filter_map(|name| {
        let text = crate::text_file::read_text(&directory.join(name)).ok()?;
        Some((file_name(Path::new(name)), digest_of(text.replace("\r\n", "\n").as_bytes()).ok()?))
    });
    let secrets = project.conversion.secrets.iter().filter_map(|(name, secret)| {
        Some((format!("the secret {name}"), digest_of(secret.value.expose().as_slice()).ok()?))
    });
    files.chain(secrets).collect()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_compose_file_and_changed_secret_are_differences() {
        let server: ServerFiles = serde_json::from_str(include_str!("golden/server-files.json")).unwrap();
        let own =
            ["compose.yaml", "the secret key"].map(|name| (name.to_owned(), digest_of(&b"dev"[..]).unwrap()));
        assert_eq!(server.differences(&own.into()), ["prod.yml isn't read", "the secret key differs"]);
    }
}
