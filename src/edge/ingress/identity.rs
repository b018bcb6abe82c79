//! Keeps clients from sending the headers by which `forward-auth` tells a service who has logged in.
//!
//! # Why
//! A service can't tell which of its routes a request has taken. So it would believe those headers on an open route too.

use std::collections::BTreeMap;

use mill_model::Workload;
use mill_model::ingress::IngressTable;
use pingora_http::RequestHeader;

use super::headers::{canonical_name, remove_any_spelling};

/// A service checks these itself, and the clients of an open route need them to log in.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// The `forward-auth-headers` of all routes of each service.
#[derive(Default)]
pub(super) struct IdentityHeaders(BTreeMap<Workload, Vec<String>>);

impl IdentityHeaders {
    pub(super) fn of(table: &IngressTable) -> Self {
        let mut all: BTreeMap<Workload, Vec<String>> = BTreeMap::new();
        for path in table.paths() {
            for name in path.route.rules.forward_auth.iter().flat_map(|auth| &auth.headers) {
                let name = canonical_name(name).into_owned();
                let known = all.entry(path.service.clone()).or_default();
                if !CREDENTIALS.contains(&name.as_str()) && !known.contains(&name) {
                    known.push(name);
                }
            }
        }
        Self(all)
    }

    pub(super) fn remove_from(&self, request: &mut RequestHeader, service: &Workload) {
        for name in self.0.get(service).into_iter().flatten() {
            remove_any_spelling(request, name);
        }
    }
}
