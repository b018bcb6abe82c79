//! Simulates encryption in tests. It is trivially reversible, and can be set to lose its key or to damage the values
//! that it opens.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mill_model::SecretBox;

use super::{ClusterSeal, RootKeyStore, Seal, SealError};

/// Mask that is applied to each byte of a value, so that no state contains a value in plain text.
const MASK: u8 = 0xA5;

/// Simulated encryption without any protection. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeSeal(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    no_key: bool,
    /// Labels whose values open as damaged.
    damaged: Vec<String>,
    opened: Vec<String>,
    real: Option<ClusterSeal>,
}

impl FakeSeal {
    /// From now on there is no key, or there is one again.
    pub fn lose_key(&self, lost: bool) {
        self.inner().no_key = lost;
    }

    /// From now on what was sealed with this label is damaged.
    pub fn damage(&self, label: &str) {
        self.inner().damaged.push(label.to_owned());
    }

    /// From now on values are encrypted with a real cluster key.
    pub fn encrypt_with(&self, real: ClusterSeal) {
        self.inner().real = Some(real);
    }

    /// The labels of all that was opened, in order.
    pub fn opened(&self) -> Vec<String> {
        self.inner().opened.clone()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seal for FakeSeal {
    fn seal(&self, label: &str, value: &SecretBox<Vec<u8>>) -> Result<Vec<u8>, SealError> {
        if self.inner().no_key {
            return Err(SealError::KeyForm);
        }
        if let Some(real) = &self.inner().real {
            return real.seal(label, value);
        }
        let masked = value.expose().iter().map(|byte| byte ^ MASK);
        Ok(label.bytes().chain([0]).chain(masked).collect())
    }

    fn open(&self, label: &str, sealed: &[u8]) -> Result<SecretBox<Vec<u8>>, SealError> {
        let mut inner = self.inner();
        if inner.no_key {
            return Err(SealError::KeyForm);
        }
        if inner.damaged.iter().any(|damaged| damaged == label) {
            return Err(SealError::Damaged);
        }
        if let Some(real) = &inner.real {
            return real.open(label, sealed);
        }
        let end = sealed.iter().position(|byte| *byte == 0).ok_or(SealError::Damaged)?;
        let (found, masked) = sealed.split_at(end);
        if found != label.as_bytes() {
            return Err(SealError::OtherLabel);
        }
        inner.opened.push(label.to_owned());
        Ok(SecretBox::new(masked.iter().skip(1).map(|byte| byte ^ MASK).collect()))
    }

    fn root(&self) -> Option<RootKeyStore> {
        self.inner().real.as_ref()?.root()
    }

    fn reload(&self) {
        if let Some(real) = &self.inner().real {
            real.reload();
        }
    }
}
