//! Holds the version of this binary.

use std::sync::OnceLock;

/// The program sets it, so that a new commit doesn't rebuild this crate.
static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the version that the command line reports. Only the first call counts.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}

pub(crate) fn own() -> &'static str {
    VERSION.get().unwrap_or(&env!("CARGO_PKG_VERSION"))
}
