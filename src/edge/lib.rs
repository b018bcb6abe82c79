//! Implements the servers that visitors and containers talk to: the ingress, on pingora, and the name server, on hickory.
//!
//! Their traits and fakes are in `mill-drivers-network`. Only the program names this crate, so a change here compiles no actor.

mod dns;
mod ingress;

pub use dns::DnsServer;
pub use ingress::HttpIngress;
