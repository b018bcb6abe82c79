//! Creates the client of a cluster on other machines.

use mill_api::Token;
use mill_api::client::{Addresses, Api};
use mill_api::trust::Trust;

use crate::contexts;
use crate::error::CliError;
use crate::exit::Exit;
use crate::shell::Shell;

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

    Api::remote(addresses, token.clone(), &Trust::Pinned(token.ca)).map_err(|error| {
        CliError::new(Exit::Failed, "TLS can't be set up")
            .source(&error)
            .hint("this is a defect of Mill: please report it")
    })
}
