//! An ACME server that issues what it is asked for, or refuses.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use mill_model::{Issuer, SecretBox, Timestamp};

use super::{Acme, AcmeError, CertificateRequest, NewAccount, NewCertificate, RenewalWindow};

/// Validity of the fake server's certificates, from 1970 on: longer than any test.
const LIFE: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);

/// The fake. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct FakeAcme(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    refusal: Option<String>,
    accounts: usize,
    /// Number of accounts that were created before it was set up anew.
    forgotten: usize,
    orders: Vec<String>,
    /// Chains that it wants replaced at once.
    recalled: Vec<String>,
    revoked: Vec<String>,
}

impl FakeAcme {
    /// Refuses every order from now on; `None`: it doesn't any more.
    pub fn refuse(&self, reason: Option<&str>) {
        self.state().refusal = reason.map(str::to_owned);
    }

    /// Forgets all accounts, as a server does that is set up anew.
    pub fn forget_accounts(&self) {
        let mut state = self.state();
        state.forgotten = state.accounts;
    }

    /// Wants a chain replaced at once, as before it is revoked.
    pub fn recall(&self, chain: &str) {
        self.state().recalled.push(chain.to_owned());
    }

    /// The chains that it has revoked.
    pub fn revoked(&self) -> Vec<String> {
        self.state().revoked.clone()
    }

    /// The hosts of all orders.
    pub fn orders(&self) -> Vec<String> {
        self.state().orders.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Acme for FakeAcme {
    async fn register(
        &self,
        issuer: &Issuer,
        external_key: Option<&SecretBox<Vec<u8>>>,
    ) -> Result<NewAccount, AcmeError> {
        // The key of each external account is its id.
        if issuer.external_account.as_ref().map(String::as_bytes)
            != external_key.map(|key| key.expose().as_slice())
        {
            return Err(AcmeError::Refused("the external account has another key".to_owned()));
        }
        let mut state = self.state();
        state.accounts += 1;
        let credentials = SecretBox::new(state.accounts.to_string().into_bytes());
        Ok(NewAccount { thumbprint: format!("account-{}", state.accounts), credentials })
    }

    async fn order(
        &self,
        _: &Issuer,
        credentials: &SecretBox<Vec<u8>>,
        CertificateRequest { host, .. }: CertificateRequest<'_>,
    ) -> Result<NewCertificate, AcmeError> {
        let mut state = self.state();
        let account =
            str::from_utf8(credentials.expose()).ok().and_then(|number| number.parse::<usize>().ok());
        if account.is_none_or(|account| account <= state.forgotten) {
            return Err(AcmeError::UnknownAccount);
        }
        state.orders.push(host.to_owned());
        if let Some(reason) = &state.refusal {
            return Err(AcmeError::Refused(reason.clone()));
        }
        let chain = format!("certificate {} of {host}", state.orders.len());
        let key = SecretBox::new(b"key".to_vec());
        Ok(NewCertificate { chain, key, from: Timestamp(0), until: Timestamp(0).after(LIFE) })
    }

    async fn revoke(&self, _: &Issuer, chain: &str, key: &SecretBox<Vec<u8>>) -> Result<(), AcmeError> {
        if key.expose() != b"key" {
            return Err(AcmeError::Refused("the certificate has another key".to_owned()));
        }
        self.state().revoked.push(chain.to_owned());
        Ok(())
    }

    async fn renewal_window(
        &self,
        _: &Issuer,
        _: &SecretBox<Vec<u8>>,
        chain: &str,
    ) -> Result<Option<RenewalWindow>, AcmeError> {
        let is_recalled = self.state().recalled.iter().any(|recalled| recalled == chain);
        let start = Timestamp(0).after(if is_recalled { Duration::ZERO } else { LIFE / 2 });
        Ok(Some(RenewalWindow {
            start,
            end: start.after(Duration::from_secs(1)),
            retry_after: Duration::ZERO,
        }))
    }
}
