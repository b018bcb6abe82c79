//! Keys that nodes share.

use mill_model::ClusterKeyId;
use mill_protos::v1 as pb;

use super::Wire;
use super::access::retiring_ca;
use super::read::{Malformed, each, text};
use crate::keys::{CaRotation, KeyRotation, ResealedValues, SealedClusterKey, SharedKeys};

/// `None` as long as nothing was replaced: binaries below level 6 don't know the message.
pub(super) fn to_message(keys: &SharedKeys) -> Option<pb::SharedKeys> {
    (*keys != SharedKeys::default()).then(|| pb::SharedKeys {
        cluster_key_due: keys.cluster_key_due,
        ca_due: keys.ca_due,
        cluster_key: keys.cluster_key.as_ref().map(Wire::wire),
        ca_key: keys.ca_key.as_ref().map(|key| key.to_vec()).unwrap_or_default(),
        reseals: keys.reseals,
    })
}

pub(super) fn read(message: pb::SharedKeys) -> SharedKeys {
    SharedKeys {
        cluster_key_due: message.cluster_key_due,
        ca_due: message.ca_due,
        cluster_key: message.cluster_key.map(cluster_key),
        ca_key: (!message.ca_key.is_empty()).then(|| message.ca_key.into()),
        reseals: message.reseals,
    }
}

impl Wire for SealedClusterKey {
    type Message = pb::SealedClusterKey;

    fn wire(&self) -> pb::SealedClusterKey {
        pb::SealedClusterKey { id: self.id.0, sealed: self.sealed.to_vec() }
    }
}

fn cluster_key(message: pb::SealedClusterKey) -> SealedClusterKey {
    SealedClusterKey { id: ClusterKeyId(message.id), sealed: message.sealed.into() }
}

impl Wire for KeyRotation {
    type Message = pb::RotateKeys;

    fn wire(&self) -> pb::RotateKeys {
        let ca = |ca: &CaRotation| pb::CaRotation {
            certificate: ca.certificate.clone(),
            sealed_key: ca.sealed_key.clone(),
            retiring: ca.retiring.iter().map(Wire::wire).collect(),
        };
        pb::RotateKeys {
            basis: self.basis.to_vec(),
            ca: self.ca.as_ref().map(ca),
            cluster_key: self.cluster_key.as_ref().map(Wire::wire),
        }
    }
}

pub(super) fn rotation(message: pb::RotateKeys) -> Result<KeyRotation, Malformed> {
    let ca = |ca: pb::CaRotation| CaRotation {
        certificate: ca.certificate,
        sealed_key: ca.sealed_key,
        retiring: ca.retiring.into_iter().map(retiring_ca).collect(),
    };
    Ok(KeyRotation {
        basis: message.basis.as_slice().try_into().map_err(|_| "basis")?,
        ca: message.ca.map(ca),
        cluster_key: message.cluster_key.map(cluster_key),
    })
}

impl Wire for ResealedValues {
    type Message = pb::ResealValues;

    fn wire(&self) -> pb::ResealValues {
        let secrets = self.secrets.iter().map(|(secret, version, sealed)| pb::ResealedSecret {
            secret: secret.to_string(),
            version: *version,
            sealed: sealed.clone(),
        });
        let logins = self
            .logins
            .iter()
            .map(|(host, sealed)| pb::ResealedLogin { host: host.to_string(), sealed: sealed.clone() });
        let certificates = self
            .certificates
            .iter()
            .map(|(host, sealed)| pb::ResealedCertificate { host: host.clone(), sealed: sealed.clone() });
        pb::ResealValues {
            key: self.key.0,
            secrets: secrets.collect(),
            logins: logins.collect(),
            certificates: certificates.collect(),
            backup_store: self.backup_store.clone(),
            provider: self.provider.clone(),
            shipping: self.shipping.clone(),
            receivers: self
                .receivers
                .iter()
                .map(|(name, sealed)| (name.to_string(), sealed.clone()))
                .collect(),
        }
    }
}

pub(super) fn resealed(message: pb::ResealValues) -> Result<ResealedValues, Malformed> {
    Ok(ResealedValues {
        key: ClusterKeyId(message.key),
        secrets: each(message.secrets, |it| Ok((text(&it.secret, "secret")?, it.version, it.sealed)))?,
        logins: each(message.logins, |it| Ok((text(&it.host, "registry")?, it.sealed)))?,
        certificates: message.certificates.into_iter().map(|it| (it.host, it.sealed)).collect(),
        backup_store: message.backup_store,
        provider: message.provider,
        shipping: message.shipping,
        receivers: each(message.receivers.into_iter().collect(), |(name, sealed)| {
            Ok((text(&name, "receiver")?, sealed))
        })?,
    })
}
