//! Runs the benchmark's service with Mill.

use super::{MILL_HOSTS, Orchestrator, REPLICAS, warm_up};
use crate::bench::cluster;
use crate::harness::Failed;
use crate::harness::hosts::Hosts;

pub(super) struct MillCluster;

impl MillCluster {
    pub(super) fn start(hosts: &Hosts) -> Result<Self, Failed> {
        cluster::form(&hosts.all[MILL_HOSTS])?;
        warm_up(&Self, hosts)?;
        Ok(Self)
    }
}

impl Orchestrator for MillCluster {
    fn create(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        let config = format!(
            r#"project "bench"
service "web" {{
    image "{image}"
    port 8080
    replicas {REPLICAS}
    update order="start-first" parallel=1
}}
"#
        );
        hosts.all[MILL_HOSTS.start].mill.feed(&["deploy", "--detach", "-f", "-"], &config).map(drop)
    }

    fn update(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        self.create(hosts, image)
    }

    fn remove(&self, hosts: &Hosts) -> Result<(), Failed> {
        hosts.all[MILL_HOSTS.start].mill.ok(&["undeploy", "--yes", "bench"]).map(drop)
    }

    fn is_leader(&self, hosts: &Hosts, index: usize) -> Result<bool, Failed> {
        Ok(cluster::leader(hosts)?.address == hosts.all[index].address)
    }

    fn recover(&mut self, hosts: &Hosts, _index: usize) -> Result<(), Failed> {
        hosts.all[MILL_HOSTS].iter().try_for_each(|host| host.knows(MILL_HOSTS.len()))
    }
}
