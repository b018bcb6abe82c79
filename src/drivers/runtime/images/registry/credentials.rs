//! Caches the credentials that a registry requires before it responds: none, a token, or user and password.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mill_model::image::canonical_registry;
use reqwest::RequestBuilder;
use reqwest::header::CONTENT_TYPE;

use crate::images::logins::{Login, Logins};

#[derive(Clone, PartialEq, Eq)]
pub(super) enum RegistryAuth {
    /// A token, from the server that the registry named.
    Bearer(String),
    /// User and password themselves.
    Basic(Login),
    /// A form with a token, for a token service.
    Form(String),
}

impl RegistryAuth {
    /// The request, showing it.
    pub(super) fn on(&self, request: RequestBuilder) -> RequestBuilder {
        match self {
            Self::Bearer(token) => request.bearer_auth(token),
            Self::Basic(Login { user, password }) => request.basic_auth(user, Some(password)),
            Self::Form(form) => {
                request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form.clone())
            }
        }
    }
}

impl std::fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Bearer(_) => "Bearer(…)",
            Self::Basic(_) => "Basic(…)",
            Self::Form(_) => "Form(…)",
        })
    }
}

/// Registry and repository for which credentials are valid.
pub(super) type AuthScope = (String, String);

/// Cache of the node's logins and of the credentials obtained with them.
#[derive(Debug, Default)]
pub(super) struct CredentialCache(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    logins: Logins,
    /// Counts what was known before.
    age: u64,
    /// Registries let tokens live for minutes; a refusal fetches a new one.
    proofs: HashMap<AuthScope, RegistryAuth>,
}

/// Credentials to use for a request to a registry.
pub(super) struct KnownAuth {
    /// Login of the node at the registry.
    pub(super) login: Option<Login>,
    /// Credentials that the registry accepted last time.
    pub(super) proof: Option<RegistryAuth>,
    age: u64,
}

impl CredentialCache {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on the node is known so. What was proved otherwise is forgotten. Of several logins for one registry that
    /// has several names, the one for its proper name counts.
    pub(super) fn know(&self, logins: Logins) {
        let canonical = |(host, login): (String, Login)| (canonical_registry(&host).to_owned(), login);
        let logins: Logins = logins.into_iter().rev().map(canonical).collect();
        let mut inner = self.inner();
        if inner.logins != logins {
            *inner = Inner { logins, age: inner.age + 1, proofs: HashMap::new() };
        }
    }

    pub(super) fn of(&self, whose: &AuthScope) -> KnownAuth {
        let inner = self.inner();
        let (login, proof) = (inner.logins.get(&whose.0).cloned(), inner.proofs.get(whose).cloned());
        KnownAuth { login, proof, age: inner.age }
    }

    /// Keeps what opened, unless the node is known otherwise by now.
    pub(super) fn keep(&self, whose: AuthScope, known: &KnownAuth, proof: RegistryAuth) {
        let mut inner = self.inner();
        if inner.age == known.age {
            inner.proofs.insert(whose, proof);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_proved_with_an_old_password_is_forgotten_with_it() {
        let proofs = CredentialCache::default();
        let whose = || ("r.test".to_owned(), "web".to_owned());
        let login = |password: &str| Login { user: "ann".to_owned(), password: password.to_owned() };
        let known = proofs.of(&whose());
        assert!(known.login.is_none() && known.proof.is_none());
        proofs.keep(whose(), &known, RegistryAuth::Bearer("anonymous".to_owned()));
        assert_eq!(proofs.of(&whose()).proof, Some(RegistryAuth::Bearer("anonymous".to_owned())));

        proofs.know([("r.test".to_owned(), login("one"))].into());
        let before = proofs.of(&whose());
        assert_eq!((before.login.clone(), before.proof.clone()), (Some(login("one")), None));
        proofs.know([("r.test".to_owned(), login("two"))].into());
        proofs.keep(whose(), &before, RegistryAuth::Basic(login("one")));
        assert_eq!(proofs.of(&whose()).proof, None, "it came too late");
        let other = proofs.of(&("other.test".to_owned(), "web".to_owned()));
        assert_eq!(other.login, None, "a password goes to its registry only");

        proofs.know([("index.docker.io".to_owned(), login("hub"))].into());
        let hub = proofs.of(&("docker.io".to_owned(), "library/nginx".to_owned()));
        assert_eq!(hub.login, Some(login("hub")));
        let shown = format!("{proofs:?} {:?}", RegistryAuth::Basic(login("hunter2")));
        assert!(!shown.contains("hunter2") && !shown.contains("two"), "{shown}");
    }
}
