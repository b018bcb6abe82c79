//! New keys take the place of those that a removed node knows.

use std::sync::Arc;

use mill_model::{ClusterKeyId, Pin, limits};

use crate::certificate::{ExternalKey, IssuedCertificate};
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::keys::{KeyRotation, ResealedValues};
use crate::notify::Receiver;
use crate::rejected::Rejected;
use crate::secret::{Secret, SecretVersion};

impl Cluster {
    pub(super) fn rotate_keys(&mut self, new: KeyRotation) -> ApplyResult {
        let is_too_long = new.ca.as_ref().is_some_and(|ca| ca.retiring.len() > limits::RETIRING_CAS_MAX);
        if new.basis != self.keys_basis() || is_too_long || self.keys.reseals && new.cluster_key.is_some() {
            return Err(Rejected::KeysChanged);
        }
        if let Some(ca) = new.ca {
            (self.ca_certificate, self.retiring_cas) = (ca.certificate, ca.retiring);
            (self.keys.ca_key, self.ca_key) = (Some(ca.sealed_key.into()), None);
            self.keys.ca_due = false;
        }
        if let Some(key) = new.cluster_key {
            self.keys.cluster_key = Some(key);
            self.keys.cluster_key_due = false;
            self.mark_old_values();
        }
        Ok(CommandOutput::Plain)
    }

    /// From here on every value is encrypted with the cluster key before.
    fn mark_old_values(&mut self) {
        for (id, secret) in self.secrets.clone() {
            let old = |version: &SecretVersion| SecretVersion { has_old_key: true, ..version.clone() };
            let versions = secret.versions.iter().map(|(number, version)| (*number, old(version))).collect();
            self.secrets.insert(id, Arc::new(Secret { versions, ..*secret }));
        }
        for (pin, mut retained) in self.retained_secrets.clone() {
            retained.version.has_old_key = true;
            self.retained_secrets.insert(pin, retained);
        }
        self.registries = std::mem::take(&mut self.registries)
            .into_iter()
            .map(|(host, login)| (host, crate::RegistryLogin { has_old_key: true, ..login }))
            .collect();
        self.replace_certificates(|issued| IssuedCertificate { is_due: true, has_old_key: true, ..issued });
        let certificates = Arc::make_mut(&mut self.certificates);
        for key in certificates.external_key.iter_mut().chain(&mut certificates.dns_key) {
            key.has_old_key = true;
        }
        if let Some(store) = &mut self.backup_store {
            store.has_old_key = true;
        }
        if let Some(provider) = &mut self.provider {
            provider.has_old_key = true;
        }
        if let Some(shipping) = &mut self.shipping {
            shipping.has_old_key = true;
        }
        self.receivers = std::mem::take(&mut self.receivers)
            .into_iter()
            .map(|(name, receiver)| (name, Receiver { has_old_key: true, ..receiver }))
            .collect();
        self.keys.reseals = self.has_old_values();
    }

    fn has_old_values(&self) -> bool {
        let mut issued = self.certificates.hosts.values().filter_map(|host| host.issued.as_ref());
        self.stored_versions().any(|(.., version)| version.has_old_key)
            || self.registries.values().any(|login| login.has_old_key)
            || issued.any(|issued| issued.has_old_key)
            || self.certificates.account_keys().any(|(_, key)| key.has_old_key)
            || self.backup_store.as_ref().is_some_and(|store| store.has_old_key)
            || self.provider.as_ref().is_some_and(|provider| provider.has_old_key)
            || self.shipping.as_ref().is_some_and(|shipping| shipping.has_old_key)
            || self.receivers.values().any(|receiver| receiver.has_old_key)
    }

    fn reseal_secret(&mut self, pin: &Pin, sealed: Vec<u8>) {
        let present =
            self.secrets.get_mut(&pin.secret).and_then(|it| Arc::make_mut(it).versions.get_mut(&pin.version));
        let version = present.or_else(|| Some(&mut self.retained_secrets.get_mut(pin)?.version));
        if let Some(version) = version.filter(|version| version.has_old_key) {
            version.has_old_key = false;
            if !sealed.is_empty() {
                version.sealed = sealed.into();
            }
        }
    }

    /// Values that were deleted or set anew since are passed over.
    pub(super) fn reseal_values(&mut self, new: ResealedValues) -> ApplyResult {
        self.check_cluster_key(Some(new.key))?;
        for (id, number, sealed) in new.secrets {
            self.reseal_secret(&Pin { secret: id, version: number }, sealed);
        }
        for (host, sealed) in new.logins {
            if let Some(login) = self.registries.get_mut(&host).filter(|login| login.has_old_key) {
                login.has_old_key = false;
                if !sealed.is_empty() {
                    login.sealed = sealed;
                }
            }
        }
        let certificates = Arc::make_mut(&mut self.certificates);
        for (host, sealed) in new.certificates {
            let issued = certificates.hosts.get_mut(&host).and_then(|host| host.issued.as_mut());
            let external = match host.as_str() {
                ExternalKey::NAME => certificates.external_key.as_mut(),
                ExternalKey::DNS_NAME => certificates.dns_key.as_mut(),
                _ => None,
            };
            let old = issued.map(|issued| (&mut issued.has_old_key, &mut issued.sealed_key));
            let old = old.or(external.map(|key| (&mut key.has_old_key, &mut key.sealed)));
            if let Some((has_old_key, key)) = old.filter(|(has_old_key, _)| **has_old_key) {
                *has_old_key = false;
                if !sealed.is_empty() {
                    *key = sealed.into();
                }
            }
        }
        let store =
            self.backup_store.as_mut().map(|it| (&mut it.has_old_key, &mut it.sealed)).zip(new.backup_store);
        let provider =
            self.provider.as_mut().map(|it| (&mut it.has_old_key, &mut it.sealed)).zip(new.provider);
        let shipping =
            self.shipping.as_mut().map(|it| (&mut it.has_old_key, &mut it.sealed)).zip(new.shipping);
        for ((has_old_key, value), sealed) in store.into_iter().chain(provider).chain(shipping) {
            if std::mem::take(has_old_key) && !sealed.is_empty() {
                *value = sealed.into();
            }
        }
        for (name, sealed) in new.receivers {
            if let Some(receiver) = self.receivers.get_mut(&name)
                && std::mem::take(&mut receiver.has_old_key)
                && !sealed.is_empty()
            {
                receiver.sealed = sealed.into();
            }
        }
        self.keys.reseals = self.has_old_values();
        self.revoke_unrouted();
        Ok(CommandOutput::Plain)
    }

    /// Refuses a value that was encrypted with a replaced key. Nodes delete replaced keys, so the value could never
    /// be decrypted.
    pub(crate) fn check_cluster_key(&self, used: Option<ClusterKeyId>) -> Result<(), Rejected> {
        match (&self.keys.cluster_key, used) {
            (Some(newest), Some(used)) if newest.id != used => Err(Rejected::KeyReplaced),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
