//! The store for backups. `mill-local` has the requests and the real driver, which the command line uses too.

mod fake;

pub use fake::FakeStores;
pub use mill_local::store::*;
