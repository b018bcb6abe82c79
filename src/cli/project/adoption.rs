//! Names the secret that records an unfinished adoption.

use mill_model::{ProjectName, SecretId, SecretName};

use crate::error::CliError;
use crate::exit::Exit;

pub(crate) const SECRET: &str = "mill.adoption";

pub(crate) fn secret_of(project: &ProjectName, name: &str) -> Result<SecretId, CliError> {
    let name = SecretName::new(name).map_err(|error| CliError::new(Exit::Failed, error.to_string()))?;
    Ok(SecretId::of_project(project.clone(), name))
}
