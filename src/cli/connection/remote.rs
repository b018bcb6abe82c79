//! Creates the client of a cluster on other machines.

use std::path::Path;

use mill_api::Token;
use mill_api::client::{Addresses, Api};
use mill_api::trust::{Fingerprint, Trust};

use super::contexts::{self, Contexts};
use super::shell::Shell;
use crate::error::CliError;
use crate::exit::Exit;

pub(crate) fn connect(at: impl Into<Addresses>, token: &Token, shell: &Shell) -> Result<Api, CliError> {
    let mut addresses = at.into();
    let contexts = contexts::path(&|name| shell.variable(name)).ok();
    if addresses.uses_ssh() {
        let directory = contexts
            .as_ref()
            .and_then(|path| path.parent())
            .filter(|directory| contexts::create_directory(directory).is_ok());
        addresses = addresses.sharing_ssh_in(directory.map(ToOwned::to_owned));
    }

    let api = Api::remote(addresses, token.clone(), &Trust::Pinned(token.ca)).map_err(|error| {
        CliError::new(Exit::Failed, "TLS can't be set up")
            .source(&error)
            .hint("this is a bug in Mill: please report it")
    })?;
    if let Some(path) = contexts.filter(|path| path.exists()) {
        let token = token.clone();
        api.on_new_ca(move |ca| save_ca(&path, &token, ca));
    }
    Ok(api)
}

/// Lets the contexts with this token trust the cluster's new CA, so that they outlive the old one.
fn save_ca(path: &Path, token: &Token, ca: Fingerprint) {
    let saved = Contexts::change(path, |contexts| {
        for context in contexts.contexts.values_mut().filter(|context| context.token == *token) {
            context.token.ca = ca;
        }
    });
    if let Err(error) = saved {
        tracing::debug!(%error, "the new CA wasn't saved; the next command tries again");
    }
}
