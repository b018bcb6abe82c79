//! The store for backups. `mill-local` has the requests and the real driver, which the command line uses too.

#[cfg(any(test, feature = "fakes"))]
mod fake;

#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeStores;
pub use mill_local::store::*;
