//! Tells the user how a deployed project is reached, and what keeps clients from it.

pub(crate) mod addresses;
pub(crate) mod dns_records;
pub(crate) mod maintenance;
pub(crate) mod mirrors;
pub(crate) mod ports;
pub(crate) mod reachability;
