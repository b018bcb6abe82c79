//! Finds the members of each network, and builds a node's table of the container network.
//!
//! # Why
//! - **A workload is in the networks of all its versions** that run or are being deployed. So no connection fails in the middle of an
//!   update that moves services to another network.
//! - **A workload in mapped or host mode is in all networks of its project.** It can't name any, and a project may have both modes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use mill_fsm::Cluster;
use mill_model::container_network::{NetworkTable, Overlay, RANGE_PREFIXES};
use mill_model::isolation::Callers;
use mill_model::networks::overlap;
use mill_model::route::{NodePort, PublishedPort};
use mill_model::spec::{DEFAULT_NETWORK, NetworkMembership, NetworkMode};
use mill_model::{ContainerSpec, Ipv4Net, NodeId, ProjectName, Workload};

/// A network that containers are members of.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NetworkId {
    Project(ProjectName, String),
    Shared(String),
}

/// The networks of a cluster. It has none until a container needs an address.
#[derive(Debug, Default)]
pub(crate) struct Memberships<'a> {
    /// The members of each network, with their aliases there.
    pub(crate) members: BTreeMap<NetworkId, BTreeMap<Workload, BTreeSet<&'a str>>>,
    pub(crate) networks: BTreeMap<Workload, BTreeSet<NetworkId>>,
    /// The workloads that are deployed in private mode, or have such a container.
    pub(crate) private: BTreeSet<Workload>,
    /// Sidecars with their owners.
    pub(crate) sidecars: BTreeSet<(Workload, Workload)>,
}

/// Returns a node's table. `None`: it has no subnet.
pub fn table(cluster: &Cluster, here: NodeId, name_server_port: Option<u16>) -> Option<NetworkTable> {
    let tunnel = |node: &mill_fsm::Node| match node.facts.advertise {
        IpAddr::V4(address) if node.facts.id != here => Some((node.subnet?, address)),
        _ => None,
    };
    let vxlan = || Overlay::Vxlan(cluster.nodes.values().filter_map(tunnel).collect());
    Some(NetworkTable {
        range: cluster.settings.container_network?,
        subnet: cluster.nodes.get(&here)?.subnet?,
        overlay: cluster.networks.mesh.map_or_else(vxlan, Overlay::Mesh),
        claimed: claimed(cluster),
        allows_ipv6: cluster.settings.container_ipv6,
        name_service: cluster.networks.name_server(),
        name_server_port,
        node_ports: node_ports(cluster),
    })
}

/// Returns the subnets and the mesh addresses of all nodes.
pub fn claimed(cluster: &Cluster) -> BTreeSet<Ipv4Net> {
    cluster.nodes.values().flat_map(|node| [node.subnet, node.mesh.map(Ipv4Net::from)]).flatten().collect()
}

/// Lists the routes of a node that cover addresses of the cluster, each with the first of those. A VPN's two halves of the default
/// route don't count.
pub fn overlapping_routes(cluster: &Cluster, routes: &[Ipv4Net]) -> impl Iterator<Item = (Ipv4Net, Ipv4Net)> {
    let mut used = claimed(cluster);
    used.extend(cluster.addresses.values().copied().map(Ipv4Net::from));
    let specific = routes.iter().filter(|route| route.prefix_len() >= *RANGE_PREFIXES.start());
    specific.filter_map(move |route| Some((*route, *used.iter().find(|network| overlap(route, network))?)))
}

/// Returns the published ports, and those that containers in host mode declare.
fn node_ports(cluster: &Cluster) -> BTreeSet<NodePort> {
    let listens = cluster
        .claimed_services()
        .flat_map(|(_, spec)| &spec.listen)
        .filter(|published| published.only_at().is_none());
    let mut ports: BTreeSet<NodePort> =
        listens.flat_map(PublishedPort::ports).map(|(port, _)| port).collect();
    let declared = cluster.runnables.values().flat_map(|runnable| runnable.container().host_ports());
    ports.extend(declared.map(|port| NodePort { number: port.number, protocol: port.protocol }));
    ports
}

impl NetworkId {
    /// Docker calls a project's network `PROJECT_NAME`, and other projects join it by that name. Mill's project names have `-` for `_`.
    fn of(cluster: &Cluster, project: &ProjectName, network: &NetworkMembership) -> Self {
        if !network.shared {
            return Self::Project(project.clone(), network.name.clone());
        }
        let owned = network.name.rmatch_indices('_').find_map(|(at, _)| {
            let (owner, name) = network.name.split_at(at);
            let owner: ProjectName = owner.replace('_', "-").parse().ok()?;
            cluster
                .projects
                .contains_key(&owner)
                .then(|| Some(Self::Project(owner, name.get(1..)?.to_owned())))?
        });
        owned.unwrap_or_else(|| Self::Shared(network.name.clone()))
    }

    pub(crate) fn is_of(&self, project: &ProjectName) -> bool {
        matches!(self, Self::Project(owner, _) if owner == project)
    }
}

impl fmt::Display for NetworkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Project(project, name) => write!(f, "{project}/{name}"),
            Self::Shared(name) => f.write_str(name),
        }
    }
}

impl<'a> Memberships<'a> {
    pub(crate) fn of(cluster: &'a Cluster) -> Self {
        let mut all = Self::default();
        if cluster.settings.container_network.is_none() {
            return all;
        }
        let mut mapped: BTreeMap<ProjectName, BTreeSet<Workload>> = BTreeMap::new();
        for (workload, container) in present(cluster) {
            if container.options.network.is_private() {
                all.private.insert(workload.clone());
            }
            all.add(cluster, workload, container, &mut mapped);
        }
        for deploy in cluster.active_deploys().into_values() {
            for (name, container, _) in deploy.target.workloads() {
                all.add(
                    cluster,
                    Workload { project: deploy.project.clone(), name: name.clone() },
                    container,
                    &mut mapped,
                );
            }
        }
        for (sidecar, owner) in all.sidecars.clone() {
            for network in all.networks.get(&owner).cloned().unwrap_or_default() {
                all.join(&sidecar, network, &[]);
            }
        }
        for network in all.members.keys().cloned().collect::<Vec<_>>() {
            let NetworkId::Project(project, _) = &network else { continue };
            for workload in mapped.get(project).into_iter().flatten() {
                all.join(workload, network.clone(), &[]);
            }
        }
        all
    }

    /// Returns the members of each network. A project whose workloads are all members is named as a whole.
    pub(crate) fn callers(&self) -> BTreeMap<&NetworkId, BTreeSet<Callers>> {
        let sizes = count_by_project(self.networks.keys());
        let callers = |members: &BTreeMap<Workload, _>| {
            let counts = count_by_project(members.keys());
            let name = |member: &Workload| {
                if counts.get(&member.project) == sizes.get(&member.project) {
                    Callers::Project(member.project.clone())
                } else {
                    Callers::One(member.clone())
                }
            };
            members.keys().map(name).collect()
        };
        self.members.iter().map(|(network, members)| (network, callers(members))).collect()
    }

    fn add(
        &mut self,
        cluster: &Cluster,
        workload: Workload,
        container: &'a ContainerSpec,
        mapped: &mut BTreeMap<ProjectName, BTreeSet<Workload>>,
    ) {
        let options = &container.options.network;
        match options.mode {
            NetworkMode::Mapped | NetworkMode::Host => {
                mapped.entry(workload.project.clone()).or_default().insert(workload);
            }
            NetworkMode::Private if options.joins.is_empty() => {
                self.join(
                    &workload,
                    NetworkId::Project(workload.project.clone(), DEFAULT_NETWORK.to_owned()),
                    &[],
                );
            }
            NetworkMode::Private => {
                for network in &options.joins {
                    self.join(
                        &workload,
                        NetworkId::of(cluster, &workload.project, network),
                        &network.aliases,
                    );
                }
            }
            NetworkMode::None | NetworkMode::Service => {
                let owner =
                    options.owner.clone().map(|name| Workload { project: workload.project.clone(), name });
                self.sidecars.extend(owner.map(|owner| (workload, owner)));
            }
        }
    }

    fn join(&mut self, workload: &Workload, network: NetworkId, aliases: &'a [String]) {
        let known = self.members.entry(network.clone()).or_default().entry(workload.clone()).or_default();
        known.extend(aliases.iter().map(String::as_str));
        self.networks.entry(workload.clone()).or_default().insert(network);
    }
}

/// Lists the containers that are deployed or run.
fn present(cluster: &Cluster) -> impl Iterator<Item = (Workload, &ContainerSpec)> {
    let deployed = cluster.projects.values().flat_map(|project| {
        let services = project.services.iter().map(|(name, service)| (name, &service.spec.container));
        let tasks = project.tasks.iter().map(|(name, task)| (name, &task.spec.container));
        services.chain(tasks).map(|(name, container)| {
            (Workload { project: project.name.clone(), name: name.clone() }, container)
        })
    });
    let live = cluster.allocs.values().filter(|alloc| alloc.is_live());
    deployed.chain(live.filter_map(|alloc| {
        Some((alloc.workload.clone(), cluster.runnables.get(&alloc.version.hash)?.container()))
    }))
}

fn count_by_project<'a>(workloads: impl Iterator<Item = &'a Workload>) -> BTreeMap<ProjectName, usize> {
    let mut counts = BTreeMap::new();
    for workload in workloads {
        *counts.entry(workload.project.clone()).or_default() += 1;
    }
    counts
}

#[cfg(test)]
pub(crate) mod tests {
    use mill_fsm::DeployKind;
    use mill_model::ServiceSpec;

    use super::*;
    use crate::isolation::closed_services;
    use crate::leader::tests::{World, project, service};

    /// A network whose name begins with `/` is shared.
    pub(crate) fn private(name: &str, replicas: u32, networks: &[&str]) -> ServiceSpec {
        let mut spec = service(name, name, replicas, &[]);
        let membership = |name: &&str| NetworkMembership {
            name: name.trim_start_matches('/').to_owned(),
            shared: name.starts_with('/'),
            internal: false,
            aliases: vec![],
        };
        spec.container.options.network.mode = NetworkMode::Private;
        spec.container.options.network.joins = networks.iter().map(membership).collect();
        spec
    }

    pub(crate) fn deploy(world: &mut World, name: &str, services: Vec<ServiceSpec>) {
        world.begin(&project(name, services, vec![]), DeployKind::Deploy);
        while world.decide() | world.work() {}
    }

    #[test]
    fn private_service_is_reached_by_the_members_of_its_networks() {
        let mut world = World::new();
        let db = private("db", 1, &["back"]);
        let web = private("web", 1, &["front", "/proxy"]);
        deploy(
            &mut world,
            "my-shop",
            vec![db, private("api", 1, &["front", "back"]), web, service("old", "old", 1, &[])],
        );
        deploy(
            &mut world,
            "edge",
            vec![private("proxy", 1, &["/proxy"]), private("stats", 1, &["/my_shop_back"])],
        );
        deploy(&mut world, "blog", vec![private("web", 1, &[])]);
        let line = |(service, callers): (Workload, BTreeSet<Callers>)| {
            callers.iter().fold(format!("{service}:"), |line, callers| format!("{line} {callers}"))
        };
        let lines: Vec<String> = closed_services(&world.cluster).into_iter().map(line).collect();
        assert_eq!(
            lines,
            [
                "blog/web: blog/web blog/*",
                "edge/proxy: edge/proxy my-shop/web",
                "edge/stats: edge/stats my-shop/api my-shop/db my-shop/old",
                "my-shop/api: edge/stats my-shop/api my-shop/db my-shop/old my-shop/web",
                "my-shop/db: edge/stats my-shop/api my-shop/db my-shop/old",
                "my-shop/web: edge/proxy my-shop/api my-shop/old my-shop/web",
            ]
        );
    }
}
