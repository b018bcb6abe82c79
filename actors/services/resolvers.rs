//! The name server of containers: their node's, at an address that is the same on all nodes.

use std::fmt;
use std::sync::Arc;

use mill_drivers_system::host::resolvers::Resolver;
use mill_fsm::Cluster;
use mill_model::ProjectName;
use mill_model::dns::DOMAIN;
use tokio::sync::watch;

use crate::channels::ServedIngress;

/// The name server as the containers of each project see it.
#[derive(Clone)]
pub struct Resolvers {
    pub cluster: watch::Receiver<Arc<Cluster>>,
    pub served: watch::Receiver<ServedIngress>,
}

impl fmt::Debug for Resolvers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolvers")
    }
}

impl Resolvers {
    /// Containers of a project find its services as `db`, and those of others as `db.shop`. `None`: they ask the name servers of
    /// their node, since the plane is of a version that has none.
    pub fn in_project(&self, project: &ProjectName) -> Option<Resolver> {
        let address = self.cluster.borrow().networks.name_server()?;
        let domains = vec![format!("{project}.{DOMAIN}"), DOMAIN.to_owned()];
        let is_served = !self.served.borrow().lacks_name_server;
        is_served.then_some(Resolver { address, domains, search: vec![], options: vec![] })
    }
}
