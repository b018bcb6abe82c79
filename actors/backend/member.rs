//! Defines what the API knows of its process and of the node's membership.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use mill_model::{NodeName, Timestamp};

/// This process and its machine.
#[derive(Debug, Clone)]
pub struct DaemonInfo {
    /// Name that the node would get if it became a member now.
    pub node: NodeName,
    /// Version of the binary.
    pub version: String,
    pub since: Timestamp,
    /// Directory in which the daemon keeps its data.
    pub data_dir: PathBuf,
    /// Reason why the node no longer belongs to a cluster. `None` if it never belonged to one, or still does.
    pub was: Option<String>,
}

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
