//! Encodes and decodes encrypted secrets.

use std::sync::Arc;

use mill_model::{Pin, SecretId};
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, each, required, text, time};
use crate::retained_secret::RetainedSecret;
use crate::secret::{Secret, SecretVersion};

pub(super) fn to_message((id, secret): (&SecretId, &Arc<Secret>)) -> pb::Secret {
    pb::Secret {
        id: id.to_string(),
        latest: secret.latest,
        purged: secret.purged,
        versions: secret.versions.iter().map(version_to_message).collect(),
    }
}

pub(super) fn read(message: pb::Secret) -> Result<(SecretId, Arc<Secret>), Malformed> {
    let versions = message.versions.into_iter().map(read_version).collect();
    Ok((
        text(&message.id, "secret")?,
        Arc::new(Secret { latest: message.latest, versions, purged: message.purged }),
    ))
}

pub(super) fn retained_to_message((pin, retained): (&Pin, &RetainedSecret)) -> pb::RetainedSecret {
    pb::RetainedSecret {
        id: pin.secret.to_string(),
        version: Some(version_to_message((&pin.version, &retained.version))),
        retired_at_ms: retained.retired_at.0,
    }
}

pub(super) fn read_retained(message: pb::RetainedSecret) -> Result<(Pin, RetainedSecret), Malformed> {
    let (number, version) = read_version(required(message.version, "version of a secret")?);
    let pin = Pin { secret: text(&message.id, "secret")?, version: number };
    Ok((pin, RetainedSecret { version, retired_at: time(message.retired_at_ms) }))
}

pub(super) fn pins_to_message(pins: &[Pin]) -> pb::SecretVersions {
    pb::SecretVersions { versions: pins.iter().map(Wire::wire).collect() }
}

pub(super) fn read_pins(message: pb::SecretVersions) -> Result<Vec<Pin>, Malformed> {
    each(message.versions, |it| super::spec::pin(&it))
}

fn version_to_message((number, version): (&u32, &SecretVersion)) -> pb::SecretVersion {
    pb::SecretVersion {
        number: *number,
        sealed: version.sealed.to_vec(),
        at_ms: version.at.0,
        by: version.by.clone(),
        has_old_key: version.has_old_key,
    }
}

fn read_version(message: pb::SecretVersion) -> (u32, SecretVersion) {
    let pb::SecretVersion { number, sealed, at_ms, by, has_old_key } = message;
    (number, SecretVersion { sealed: sealed.into(), at: time(at_ms), by, has_old_key })
}
