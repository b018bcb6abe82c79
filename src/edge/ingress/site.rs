//! The table that is served, with its certificates and users ready for use.

use std::collections::HashMap;
use std::sync::Arc;

use mill_drivers_pki::certificates::Validity;
use mill_drivers_pki::seal::{Seal, SealError};
use mill_model::Timestamp;
use mill_model::ingress::{IngressTable, SealedCertificate, SealedSecret};
use rustls::sign::CertifiedKey;
use tracing::warn;

use super::IngressError;
use super::certificates::{self, CertificateError};
use super::holds::Holds;
use super::identity::IdentityHeaders;
use super::users::Users;

/// A host's certificate.
#[derive(Clone)]
struct ShownCertificate {
    /// The certificate of the table that it was made of; `None`: it is self-signed.
    of: Option<SealedCertificate>,
    key: Arc<CertifiedKey>,
    /// Browsers trust it until then. `None`: they don't.
    trusted_until: Option<Timestamp>,
}

/// A table with the certificates of its hosts.
#[derive(Default)]
pub(super) struct Site {
    pub(super) table: Arc<IngressTable>,
    pub(super) holds: Holds,
    pub(super) identity_headers: IdentityHeaders,
    certificates: HashMap<String, ShownCertificate>,
    users: HashMap<SealedSecret, Arc<Users>>,
}

impl Site {
    /// Prepares a table. Certificates that are the same as before are taken over. A host whose certificate can't be used keeps its
    /// last one, or gets a self-signed one, and the first such error is returned beside.
    pub(super) fn new(
        table: Arc<IngressTable>,
        before: &Self,
        seal: &dyn Seal,
    ) -> (Self, Option<IngressError>) {
        let (mut certificates, mut unusable) = (HashMap::new(), None);
        for (name, host) in &table.hosts {
            let known = before.certificates.get(name);
            let shown = match (known, &host.certificate) {
                (Some(known), certificate) if known.of == *certificate => Ok(known.clone()),
                (_, Some(sealed)) => certificates::open(sealed, seal).map(|key| issued(sealed, key)),
                (_, None) => self_signed(name),
            };
            let shown = shown.or_else(|source| {
                warn!(host = name, error = %source, "a certificate can't be used");
                // A site that has a certificate must not fall back to plain HTTP after each reboot.
                let trusted_until = matches!(source, CertificateError::Sealed(SealError::Sealed))
                    .then_some(Timestamp(u64::MAX));
                unusable
                    .get_or_insert(IngressError::Certificate { host: name.clone(), source: source.into() });
                known.cloned().map_or_else(
                    || self_signed(name).map(|own| ShownCertificate { trusted_until, ..own }),
                    Ok,
                )
            });
            if let Ok(shown) = shown {
                certificates.insert(name.clone(), shown);
            }
        }
        let mut users = HashMap::new();
        for (path, secret) in table.paths().filter_map(|path| Some((path, path.users.as_ref()?))) {
            let known = users.get(secret).or_else(|| before.users.get(secret)).cloned();
            match known.map_or_else(|| Users::open(secret, seal).map(Arc::new), Ok) {
                Ok(opened) => drop(users.insert(secret.clone(), opened)),
                Err(source) => {
                    unusable = unusable
                        .or(Some(IngressError::Users { route: path.name.clone(), source: source.into() }));
                }
            }
        }
        let holds = Holds::new(&table, &before.holds);
        let identity_headers = IdentityHeaders::of(&table);
        (Self { table, holds, identity_headers, certificates, users }, unusable)
    }

    /// The users that a secret lists. `None`: it can't be read.
    pub(super) fn users(&self, secret: &SealedSecret) -> Option<&Users> {
        self.users.get(secret).map(Arc::as_ref)
    }

    /// The certificate for a host name in lower case.
    pub(super) fn certificate(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let (entry, _) = self.table.host(name)?;
        self.certificates.get(entry).map(|shown| Arc::clone(&shown.key))
    }

    /// Returns true if browsers trust the certificate of a host now.
    pub(super) fn is_trusted(&self, name: &str, now: Timestamp) -> bool {
        let shown = self.table.host(name).and_then(|(entry, _)| self.certificates.get(entry));
        shown.and_then(|shown| shown.trusted_until).is_some_and(|until| now < until)
    }
}

fn issued(sealed: &SealedCertificate, key: Arc<CertifiedKey>) -> ShownCertificate {
    let validity = key.end_entity_cert().ok().and_then(|certificate| Validity::of(certificate).ok());
    // What can't be read here may be clear to browsers.
    let until = validity.map_or(Timestamp(u64::MAX), |validity| validity.until);
    ShownCertificate { of: Some(sealed.clone()), key, trusted_until: Some(until) }
}

fn self_signed(name: &str) -> Result<ShownCertificate, CertificateError> {
    Ok(ShownCertificate { of: None, key: certificates::self_signed(name)?, trusted_until: None })
}
