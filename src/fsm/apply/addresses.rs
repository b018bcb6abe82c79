//! Services get addresses.
//!
//! An address follows from the service's name, so a service that was removed comes back at the same one: clients that
//! remember it are right. Only where two names lead to one address the second service takes the next that is free. It isn't one that
//! another service had before, as long as there are others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use mill_model::limits::FORMER_ADDRESSES_KEPT;
use mill_model::{ProjectName, ProjectSpec, Workload};
use sha2::{Digest as _, Sha256};

use crate::cluster::Cluster;
use crate::level::{FORMER_ADDRESSES, SERVICE_ADDRESSES};
use crate::rejected::Rejected;

impl Cluster {
    /// Gives the services of a deploy the addresses that they lack, and takes back those of services that are gone.
    pub(super) fn give_addresses(&mut self, target: &ProjectSpec) -> Result<(), Rejected> {
        if self.level < SERVICE_ADDRESSES {
            return Ok(());
        }
        let current =
            self.projects.get(&target.name).map(|project| project.services.clone()).unwrap_or_default();
        let is_gone = |workload: &Workload| {
            let named = target.services.iter().any(|service| service.name == workload.name);
            workload.project == target.name && !named && !current.contains_key(&workload.name)
        };
        self.take_addresses(is_gone);
        let names = target.services.iter().map(|service| &service.name);
        let workloads = names.map(|name| Workload { project: target.name.clone(), name: name.clone() });
        let new: Vec<Workload> =
            workloads.filter(|workload| !self.addresses.contains_key(workload)).collect();
        if new.is_empty() {
            return Ok(());
        }
        let mut taken: BTreeSet<Ipv4Addr> = self.addresses.values().copied().collect();
        let former: BTreeMap<Ipv4Addr, Workload> =
            self.former_addresses.iter().map(|(workload, address)| (*address, workload.clone())).collect();
        for workload in new {
            let address = self.free_address(&workload, &taken, &former)?;
            taken.insert(address);
            self.addresses.insert(workload, address);
        }
        let is_former = |(_, address): &&(Workload, Ipv4Addr)| !taken.contains(address);
        self.former_addresses = self.former_addresses.iter().filter(is_former).cloned().collect();
        Ok(())
    }

    /// Gives an address to each service from before services had any.
    pub(super) fn give_first_addresses(&mut self) {
        for project in self.projects.clone().values() {
            // In a network that is full they get theirs with a deploy that makes room.
            let _ = self.give_addresses(&project.spec());
        }
    }

    pub(super) fn forget_addresses(&mut self, project: &ProjectName) {
        self.take_addresses(|workload| workload.project == *project);
    }

    fn take_addresses(&mut self, is_gone: impl Fn(&Workload) -> bool) {
        let gone: Vec<Workload> =
            self.addresses.keys().filter(|workload| is_gone(workload)).cloned().collect();
        for workload in gone {
            let address = self.addresses.remove(&workload);
            if self.level >= FORMER_ADDRESSES {
                self.former_addresses.extend(address.map(|address| (workload, address)));
            }
        }
        while self.former_addresses.len() > FORMER_ADDRESSES_KEPT {
            self.former_addresses.pop_front();
        }
    }

    fn free_address(
        &self,
        workload: &Workload,
        taken: &BTreeSet<Ipv4Addr>,
        former: &BTreeMap<Ipv4Addr, Workload>,
    ) -> Result<Ipv4Addr, Rejected> {
        let network = self.networks.services;
        let first = u32::from(network.network());
        // Neither the network's own address, nor the name server's, nor the broadcast address.
        let count = u32::from(network.broadcast()).saturating_sub(first).saturating_sub(2);
        let hash = Sha256::digest(workload.to_string());
        let start = hash.iter().take(4).fold(0, |number: u32, byte| number << 8 | u32::from(*byte));
        let address = |step: u32| Ipv4Addr::from(first + 2 + (start % count + step) % count);
        let free = || (0..count).map(address).filter(|address| !taken.contains(address));
        let is_unknown = |address: &Ipv4Addr| former.get(address).is_none_or(|former| former == workload);
        free().find(is_unknown).or_else(|| free().next()).ok_or(Rejected::ServicesFull { network })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mill_model::ServiceSpec;

    use super::*;
    use crate::tests::{apply, bootstrapped};
    use crate::{Command, DeployKind};

    fn deploy(cluster: &mut Cluster, services: &[&str]) -> Result<crate::CommandOutput, Rejected> {
        let service = |name: &&str| ServiceSpec::new(name.parse().unwrap(), "r.test/app:v1".parse().unwrap());
        let services = services.iter().map(service).collect();
        let target = Arc::new(ProjectSpec { name: "shop".parse().unwrap(), services, tasks: vec![] });
        let kind = DeployKind::Deploy;
        apply(
            cluster,
            3,
            Command::BeginDeploy(crate::NewDeploy {
                replace: true,
                ..crate::NewDeploy::new(kind, target, "")
            }),
        )
    }

    fn address(cluster: &Cluster, name: &str) -> Option<Ipv4Addr> {
        let workload = Workload { project: "shop".parse().unwrap(), name: name.parse().unwrap() };
        cluster.addresses.get(&workload).copied()
    }

    #[test]
    fn service_keeps_its_address_and_gets_the_same_when_it_comes_back() {
        let mut cluster = bootstrapped();
        deploy(&mut cluster, &["web", "db"]).unwrap();
        let (web, db) = (address(&cluster, "web"), address(&cluster, "db"));
        assert!(web.is_some() && db.is_some() && web != db);
        assert!(cluster.networks.services.contains(&web.unwrap()));
        deploy(&mut cluster, &["web"]).unwrap();
        assert_eq!((address(&cluster, "web"), address(&cluster, "db")), (web, None));
        deploy(&mut cluster, &["web", "db"]).unwrap();
        assert_eq!(address(&cluster, "db"), db);
    }

    #[test]
    fn service_from_an_earlier_level_gets_its_address_when_all_nodes_know_them() {
        let mut cluster = bootstrapped();
        cluster.level = SERVICE_ADDRESSES - 1;
        deploy(&mut cluster, &["web"]).unwrap();
        assert_eq!(address(&cluster, "web"), None);
        let deploy = *cluster.deploys.keys().next_back().unwrap();
        let name = || "web".parse().unwrap();
        for state in [crate::StepState::Rolling, crate::StepState::Done] {
            apply(&mut cluster, 4, Command::AdvanceStep { deploy, name: name(), state, reason: None })
                .unwrap();
        }
        apply(&mut cluster, 5, Command::RaiseLevel(SERVICE_ADDRESSES)).unwrap();
        assert!(address(&cluster, "web").is_some());
    }

    #[test]
    fn services_of_a_small_network_share_no_address() {
        let mut cluster = bootstrapped();
        cluster.networks.services = "10.98.0.0/29".parse().unwrap();
        deploy(&mut cluster, &["a", "b", "c", "d", "e"]).unwrap();
        let given: BTreeSet<_> = cluster.addresses.values().copied().collect();
        assert_eq!(given.len(), 5);
        assert!(!given.contains(&cluster.networks.name_server().unwrap()));
        let full = deploy(&mut cluster, &["a", "b", "c", "d", "e", "f"]);
        assert!(matches!(full, Err(Rejected::ServicesFull { .. })), "{full:?}");

        let former = address(&cluster, "a").unwrap();
        deploy(&mut cluster, &["c", "d", "e"]).unwrap();
        deploy(&mut cluster, &["c", "d", "e", "x"]).unwrap();
        assert_ne!(address(&cluster, "x"), Some(former), "another one is free");
        deploy(&mut cluster, &["c", "d", "e", "x", "y"]).unwrap();
        assert_eq!(address(&cluster, "y"), Some(former), "no other is free");
    }
}
