//! Opens the cluster's account at its provider.

use mill_drivers_pki::seal::{Seal, SealError};
use mill_drivers_storage::cloud::Account;
use mill_fsm::cloud::Provider;
use mill_fsm::{Cluster, DataRefusal};
use mill_model::SecretBox;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum AccountError {
    #[error(transparent)]
    Missing(DataRefusal),
    #[error("the provider's token can't be decrypted")]
    Token(#[from] SealError),
}

pub fn account(cluster: &Cluster, seal: &dyn Seal) -> Result<Account, AccountError> {
    let provider = cluster.provider.as_ref().ok_or(AccountError::Missing(DataRefusal::NoProvider))?;
    let token = seal.open(Provider::LABEL, &provider.sealed)?;
    let token = SecretBox::new(String::from_utf8_lossy(token.expose()).into_owned());
    Ok(Account { provider: provider.name, endpoint: provider.endpoint.clone(), token })
}
