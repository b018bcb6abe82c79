//! Basic authentication (RFC 7617).

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use mill_drivers_pki::seal::{Seal, SealError};
use mill_model::basic_auth::{self, UsersError};
use mill_model::ingress::SealedSecret;
use sha2::{Digest as _, Sha256};
use thiserror::Error;

/// Reason why the users of a route aren't known.
#[derive(Debug, Error)]
pub(super) enum UserListError {
    #[error("their secret can't be decrypted")]
    Sealed(#[from] SealError),
    #[error("their secret isn't a valid user list")]
    Malformed(#[from] UsersError),
}

/// The users of a route, each as the hash of `NAME:PASSWORD`. The time that a comparison of hashes takes tells nothing of either.
pub(super) struct Users(HashSet<[u8; 32]>);

impl Users {
    pub(super) fn open(secret: &SealedSecret, seal: &dyn Seal) -> Result<Self, UserListError> {
        let opened = seal.open_anew(&secret.label, &secret.value)?;
        Ok(Self(
            basic_auth::users(opened.expose())?.into_iter().map(|user| Sha256::digest(user).into()).collect(),
        ))
    }

    /// The name of the user whose password a request has.
    pub(super) fn identify(&self, headers: &HeaderMap) -> Option<String> {
        let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        let given = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let hash: [u8; 32] = Sha256::digest(&given).into();
        let (name, _) = str::from_utf8(&given).ok()?.split_once(':')?;
        self.0.contains(&hash).then(|| name.to_owned())
    }
}
