//! Decrypts the cluster's credentials for external services: the cloud provider, the DNS provider and image registries.

mod cloud;
mod dns;
pub mod logins;

pub use cloud::{AccountError, account};
pub use dns::{DnsAccessError, dns_access};
