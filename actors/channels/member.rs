//! Defines the name and the certificate with which the node's API answers.

use std::fmt;
use std::net::SocketAddr;

use mill_model::NodeName;

/// Membership of the node in its cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Member {
    pub name: NodeName,
    /// Address on which the API listens for TLS.
    pub listen: SocketAddr,
    /// Its certificate and those up to the cluster's CA, PEM.
    pub certificate_chain: String,
    /// Its certificate's private key, PEM.
    pub private_key: String,
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("name", &self.name)
            .field("listen", &self.listen)
            .finish_non_exhaustive()
    }
}
