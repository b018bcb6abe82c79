//! Defines the logins of a node at registries.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// Logins of a node by registry. The key is the host as images name it, with a port if it has one.
pub type Logins = BTreeMap<String, Login>;

/// User name that stands for an identity token in the answer of a credential helper (Docker's `<token>`).
const IDENTITY_TOKEN: &str = "<token>";

/// A user and what proves it. Held in memory only.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    /// The password, or the token that stands for it.
    pub password: String,
}

impl Login {
    /// Returns true if the password is an OAuth 2 refresh token: it isn't shown to the registry, only to its token
    /// service.
    pub(super) fn is_identity_token(&self) -> bool {
        self.user == IDENTITY_TOKEN
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A program of this machine that knows logins: `ecr-login` is `docker-credential-ecr-login`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialHelper(String);

/// Error of parsing a helper's name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid credential helper `{0}`: expected letters, digits, `-`, `_` and `.`, such as `ecr-login`")]
pub struct CredentialHelperError(String);

impl CredentialHelper {
    /// The program, to be found on `PATH`.
    pub(super) fn program(&self) -> String {
        format!("docker-credential-{}", self.0)
    }
}

impl FromStr for CredentialHelper {
    type Err = CredentialHelperError;
    fn from_str(text: &str) -> Result<Self, CredentialHelperError> {
        // People copy the program's name.
        let name = text.strip_prefix("docker-credential-").unwrap_or(text);
        let sign = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        match !name.is_empty() && name.chars().all(sign) {
            true => Ok(Self(name.to_owned())),
            false => Err(CredentialHelperError(text.to_owned())),
        }
    }
}
