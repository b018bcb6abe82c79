//! Recognizes passwords, and follows them from one variable to another.

use std::collections::{BTreeMap, BTreeSet};

use mill_config::authoring::Span;
use mill_model::compose::DeployedProject;

use crate::substitute::VariableUse;
use crate::tree::Scalar;

/// The value of an unset variable that the cluster has a secret for. The conversion replaces it by a reference.
pub(crate) const STORED: &str = "mill-stored-secret-placeholder";

/// Facts about variables that are found while the files are read.
#[derive(Debug, Clone, Default)]
pub(crate) struct VariableNotes {
    /// The variables that had no value, each with its first use.
    pub(crate) unset: BTreeMap<String, Span>,
    /// Variables that hold a password though their names don't say so.
    pub(crate) passwords: BTreeSet<String>,
    pub(crate) uses: BTreeMap<String, VariableUse>,
    /// The variables that earlier deploys stored as secrets.
    stored: BTreeSet<String>,
    /// Those of them that get no stored value, because the file that had them is read now, or has lost them earlier.
    pub(crate) without_fallback: BTreeSet<String>,
}

impl VariableNotes {
    pub(crate) fn new(deployed: &DeployedProject, env_files: &[String]) -> Self {
        let record = deployed.origin.as_ref().and_then(|origin| origin.env_file.clone()).unwrap_or_default();
        let mut without_fallback = record.removed;
        if record.paths == env_files {
            without_fallback.extend(record.defined);
        }
        Self {
            without_fallback,
            stored: deployed.secrets.iter().map(ToString::to_string).collect(),
            ..Self::default()
        }
    }

    /// The value that an unset variable gets.
    pub(crate) fn fallback(&self, name: &str) -> Option<&'static str> {
        (self.stored.contains(name) && !self.without_fallback.contains(name)).then_some(STORED)
    }

    /// Notes the origin of a variable that a file of variables defines, and returns its value.
    pub(crate) fn define(&mut self, name: &str, value: Scalar) -> String {
        if self.has_password(&value) {
            self.passwords.insert(name.to_owned());
        }
        let is_stored = || self.stored.iter().any(|secret| secret.rsplit('.').next() == Some(name));
        if value.lacks_password && is_stored() { STORED.to_owned() } else { value.text }
    }

    pub(crate) fn is_password(&self, variable: &str, value: &str) -> bool {
        is_sensitive(variable)
            || self.passwords.contains(variable)
            || has_login(value)
            || value.contains(STORED)
    }

    /// The first variable that put a password into a text.
    pub(crate) fn password_in<'a>(&self, scalar: &'a Scalar) -> Option<&'a str> {
        scalar
            .pieces()
            .into_iter()
            .find_map(|(text, variable)| variable.filter(|name| self.is_password(name, text)))
    }

    /// Returns true if a variable put a password into a text, or filled in a part of a connection string.
    pub(crate) fn has_password(&self, scalar: &Scalar) -> bool {
        self.password_in(scalar).is_some() || !scalar.variables.is_empty() && has_login(&scalar.text)
    }
}

/// Returns true if a variable's name says that its value is a password.
pub(crate) fn is_sensitive(name: &str) -> bool {
    let name = name.to_uppercase();
    let is_last = |word: &str| ["KEY", "KEYS", "PASS", "SALT"].iter().any(|end| word.ends_with(end));
    ["PASSW", "PASSPHRASE", "SECRET", "TOKEN", "_PWD"].iter().any(|part| name.contains(part))
        || name.split(['_', '.', '-']).any(is_last)
}

/// Returns true for `API_TOKEN`, but not for `TOKEN_ISSUER`, whose value is probably public.
pub(crate) fn ends_sensitive(name: &str) -> bool {
    name.rsplit(['_', '.', '-']).next().is_some_and(is_sensitive)
}

/// Returns true for a connection string with a password.
pub(crate) fn has_login(value: &str) -> bool {
    let value = value.to_lowercase();
    let login_before =
        |text: &str, end: &str| text.rsplit_once(end).is_some_and(|(login, _)| login.contains(':'));
    // postgres://app:hunter2@db
    let in_url = value.split_once("://").is_some_and(|(_, rest)| login_before(rest, "@"));
    // Go's MySQL driver: app:hunter2@tcp(db)/shop
    let in_dsn = ["@tcp(", "@unix(", "@(", "@/"].iter().any(|end| login_before(&value, end));
    // jdbc:oracle:thin:app/hunter2@db
    let in_oracle = value.starts_with("jdbc:oracle:")
        && value.split_once('@').is_some_and(|(login, _)| login.contains('/'));
    // JDBC, .NET, ODBC and libpq: ?password=hunter2, ;Pwd=hunter2
    let is_key = |before: &str| {
        ["password", "passwd", "pwd", "accountkey", "accesskey", "secret", "token"]
            .iter()
            .any(|key| before.trim_end().ends_with(key))
    };
    in_url || in_dsn || in_oracle || value.rsplit('=').skip(1).any(is_key)
}
