//! Adds the names that containers in private mode know within their networks, as Docker's embedded DNS server does.
//!
//! # Why
//! A service's name resolves to its service address, which outlives every replica: nginx and many others never look it up again.
//! Only the service's own containers get their real addresses, because they bind the name or look for their peers by it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use mill_fsm::{Alloc, Cluster, Runnable};
use mill_model::dns::{DnsClient, DnsRecord, DnsTable, Records};
use mill_model::hostname::hostname;
use mill_model::{NodeId, ProjectName, ServiceSpec, Workload};

use super::service_name;
use crate::networks::{Memberships, NetworkId};
use crate::rotation::Rotation;

/// Adds the containers of a node, and the names of their networks.
pub fn add_clients(table: &mut DnsTable, cluster: &Cluster, rotation: &Rotation, here: NodeId) {
    let local: Vec<_> =
        cluster.allocs_on(here).filter(|alloc| alloc.is_live() && alloc.address.is_some()).collect();
    if local.is_empty() {
        return;
    }
    let names = Names { cluster, rotation, services: cluster.served_services().into_iter().collect() };
    let memberships = Memberships::of(cluster);
    for alloc in local {
        let project = &alloc.workload.project;
        let mut scopes = vec![];
        for network in memberships.networks.get(&alloc.workload).into_iter().flatten() {
            let members = || memberships.members.get(network).into_iter().flatten();
            let tier_of = |member: &Workload| Tier::of(cluster, &member.project, project);
            let tiers: BTreeSet<Option<Tier>> = members().map(|(member, _)| tier_of(member)).collect();
            for &tier in tiers.iter().flatten() {
                // Projects that see all members share their tables of the lower tiers.
                let is_shared = tier != Tier::Own && !tiers.contains(&None);
                let key = if is_shared {
                    format!("{network}:{tier:?}")
                } else {
                    format!("{network}:{tier:?}:{project}")
                };
                let is_listed = |member: &Workload| {
                    if is_shared {
                        Tier::of_stranger(cluster, &member.project) == tier
                    } else {
                        tier_of(member) == Some(tier)
                    }
                };
                let listed = members().filter(|(member, _)| is_listed(member));
                table.networks.entry(key.clone()).or_insert_with(|| names.of_network(network, listed));
                scopes.push((tier, !network.is_of(project), key));
            }
        }
        scopes.sort();
        let networks = scopes.into_iter().map(|(.., key)| key).collect();
        table.clients.extend(alloc.address.zip(names.client(alloc, networks)));
    }
}

/// Returns the records of a service's names. A task has no service address.
pub(super) fn service_records(cluster: &Cluster, rotation: &Rotation, workload: &Workload) -> Vec<DnsRecord> {
    let Some(address) = cluster.addresses.get(workload) else {
        return running(cluster, rotation, workload).map(DnsRecord::Address).collect();
    };
    let mut containers = cluster
        .allocs_of(workload)
        .filter(|alloc| alloc.is_wanted())
        .filter_map(|alloc| cluster.runnables.get(&alloc.version.hash));
    if containers.any(|runnable| runnable.container().options.network.dns_round_robin) {
        let replicas = rotation.replicas_for_containers(cluster, workload);
        return replicas.iter().filter_map(|alloc| alloc.address).map(DnsRecord::Address).collect();
    }
    vec![DnsRecord::Address(*address)]
}

/// Lists the addresses of a workload's containers, healthy or not.
pub(super) fn running<'a>(
    cluster: &'a Cluster,
    rotation: &'a Rotation,
    workload: &'a Workload,
) -> impl Iterator<Item = Ipv4Addr> {
    cluster
        .allocs_of(workload)
        .filter(|alloc| rotation.runs_privately(alloc))
        .filter_map(|alloc| alloc.address)
}

/// The order in which a container looks for a name among the members of its networks. Many projects on a proxy's network have a `db`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Own,
    Production,
    /// Staging and previews.
    Environment,
}

impl Tier {
    /// `None` for another environment of the client's application, which must not stand in for a service that the client lacks.
    fn of(cluster: &Cluster, member: &ProjectName, client: &ProjectName) -> Option<Self> {
        if member == client {
            return Some(Self::Own);
        }
        let [of_member, of_client] = [member, client].map(|project| {
            cluster.origins.get(project).and_then(|it| it.application.as_ref()).unwrap_or(project)
        });
        (of_member != of_client).then(|| Self::of_stranger(cluster, member))
    }

    fn of_stranger(cluster: &Cluster, member: &ProjectName) -> Self {
        match cluster.origins.get(member) {
            Some(origin) if origin.application.is_some() || origin.preview.is_some() => Self::Environment,
            _ => Self::Production,
        }
    }
}

struct Names<'a> {
    cluster: &'a Cluster,
    rotation: &'a Rotation,
    services: BTreeMap<Workload, &'a ServiceSpec>,
}

impl Names<'_> {
    fn of_network<'m>(
        &self,
        network: &NetworkId,
        members: impl Iterator<Item = (&'m Workload, &'m BTreeSet<&'m str>)>,
    ) -> Records {
        let mut records = Records::new();
        let mut hosts = Records::new();
        for (workload, aliases) in members {
            let found = service_records(self.cluster, self.rotation, workload);
            for name in self.of_service(workload).into_iter().chain(aliases.iter().map(ToString::to_string)) {
                records.entry(name).or_default().extend(found.iter().cloned());
            }
            let tasks = running(self.cluster, self.rotation, workload).map(DnsRecord::Address);
            records.entry(format!("tasks.{}", workload.name)).or_default().extend(tasks);
            for (name, address) in self.hosts_of(workload) {
                hosts.entry(name).or_default().insert(DnsRecord::Address(address));
            }
        }
        // A service's name counts before the same host name.
        hosts.extend(records);

        let suffix = self.docker_name(network);
        let mut all: Records =
            hosts.iter().map(|(name, found)| (format!("{name}.{suffix}"), found.clone())).collect();
        all.extend(hosts);
        all
    }

    /// Returns the name that Docker gives a network. Each name of a member also resolves with it as a suffix.
    fn docker_name(&self, network: &NetworkId) -> String {
        let name = match network {
            NetworkId::Shared(name) => name.clone(),
            NetworkId::Project(project, name) => {
                let spelling =
                    self.cluster.origins.get(project).map_or(project.as_str(), |origin| &origin.name);
                format!("{spelling}_{name}")
            }
        };
        name.to_lowercase()
    }

    fn of_service(&self, workload: &Workload) -> Vec<String> {
        let aliases = self.services.get(workload).into_iter().flat_map(|spec| &spec.aliases).cloned();
        [workload.name.to_string()].into_iter().chain(aliases).collect()
    }

    /// Lists the names of a workload's containers. During an update, a name belongs to the one that runs.
    fn hosts_of(&self, workload: &Workload) -> Vec<(String, Ipv4Addr)> {
        let live = self.cluster.allocs_of(workload).filter(|alloc| alloc.is_live());
        let (running, others): (Vec<_>, Vec<_>) = live.partition(|alloc| self.rotation.runs_privately(alloc));
        let pairs = |alloc: &&std::sync::Arc<Alloc>| {
            let names = self.of_container(alloc).into_iter();
            names.filter_map(|name| Some((name, alloc.address?))).collect::<Vec<_>>()
        };
        let mut hosts: Vec<_> = running.iter().flat_map(pairs).collect();
        let taken: BTreeSet<String> = hosts.iter().map(|(name, _)| name.clone()).collect();
        hosts.extend(others.iter().flat_map(pairs).filter(|(name, _)| !taken.contains(name)));
        hosts
    }

    /// Returns an alloc's id, its host name, and the name that Compose gives its container.
    fn of_container(&self, alloc: &Alloc) -> Vec<String> {
        let Some(runnable) =
            self.cluster.runnables.get(&alloc.version.hash).filter(|_| alloc.address.is_some())
        else {
            return vec![];
        };
        let Workload { project, name } = &alloc.workload;
        let mut container = std::borrow::Cow::Borrowed(runnable.container());
        if !alloc.anonymous_volumes.is_empty() {
            container.to_mut().volumes.extend(alloc.anonymous_volumes.iter().cloned());
        }
        let mut names = vec![
            alloc.id.to_string(),
            hostname(&container, name, alloc.index, alloc.layer_owner()).to_lowercase(),
            format!("{project}-{name}-{}", alloc.index + 1),
        ];
        // A rehearsal's copy has the original's variables.
        names.extend(project.rehearsed().map(|original| format!("{original}-{name}-{}", alloc.index + 1)));

        // Docker keeps the underscores of both names.
        let spelling = self.cluster.origins.get(project).map_or(project.as_str(), |origin| &origin.name);
        let key = self
            .of_service(&alloc.workload)
            .into_iter()
            .rfind(|alias| alias.replace('_', "-") == name.as_str());
        names.extend(
            key.map(|key| format!("{spelling}-{key}-{}", alloc.index + 1)).filter(|own| own.contains('_')),
        );
        names
    }

    fn client(&self, alloc: &Alloc, networks: Vec<String>) -> Option<DnsClient> {
        let runnable = self.cluster.runnables.get(&alloc.version.hash)?;
        let options = &runnable.container().options.network;
        let aliases = options.joins.iter().flat_map(|network| &network.aliases).cloned();
        let has_peers = matches!(runnable, Runnable::Service(spec) if spec.replicas > 1 || spec.per_node);
        let own_names: BTreeSet<String> = self.of_container(alloc).into_iter().collect();
        let mut service_names: BTreeSet<String> =
            self.of_service(&alloc.workload).into_iter().chain(aliases).collect();
        service_names.retain(|name| !own_names.contains(name));
        Some(DnsClient {
            networks,
            own_names,
            service_names,
            replicas: has_peers.then(|| format!("tasks.{}", service_name(&alloc.workload))),
            is_internal: options.is_internal(),
            servers: options.dns_servers.iter().filter_map(|server| self.server(alloc, *server)).collect(),
        })
    }

    /// Returns the address at which the node reaches a container's DNS server. The node asks on its behalf, and may reach any
    /// container, so within the cluster only the container's own project counts.
    fn server(&self, alloc: &Alloc, server: IpAddr) -> Option<IpAddr> {
        let cluster = self.cluster;
        match server.to_canonical() {
            server if server.is_loopback() || server.is_unspecified() => alloc.address.map(IpAddr::V4),
            IpAddr::V4(server) if cluster.networks.services.contains(&server) => {
                let is_own = |(service, address): (&Workload, &Ipv4Addr)| {
                    *address == server && service.project == alloc.workload.project
                };
                cluster.addresses.iter().any(is_own).then_some(server.into())
            }
            IpAddr::V4(server)
                if cluster.settings.container_network.is_some_and(|it| it.contains(&server)) =>
            {
                None
            }
            server => Some(server),
        }
    }
}

#[cfg(test)]
mod tests {
    use mill_fsm::Command;
    use mill_model::compose::ProjectOrigin;

    use super::*;
    use crate::leader::tests::World;
    use crate::networks::tests::{deploy, private};

    #[test]
    fn name_on_a_shared_network_is_the_own_service_and_never_that_of_another_environment() {
        let mut world = World::new();
        for (project, services) in [
            ("shop", &["web", "db", "mail"][..]),
            ("shop-pr-1", &["web", "db", "debug"]),
            ("edge", &["proxy", "db"]),
        ] {
            deploy(&mut world, project, services.iter().map(|name| private(name, 1, &["/all"])).collect());
        }
        let origin = ProjectOrigin { application: "shop".parse().ok(), ..ProjectOrigin::default() };
        world.apply(Command::SetOrigin("shop-pr-1".parse().unwrap(), origin)).unwrap();
        let cluster = &world.cluster;
        let mut table = crate::dns::table(cluster, &Rotation::default(), None);
        add_clients(&mut table, cluster, &Rotation::default(), NodeId(1));

        for (client, name, expected) in [
            ("shop/web", "db", Some("shop/db")),
            ("shop-pr-1/web", "db", Some("shop-pr-1/db")),
            ("edge/proxy", "db", Some("edge/db")),
            ("edge/proxy", "web", Some("shop/web")),
            ("edge/proxy", "debug", Some("shop-pr-1/debug")),
            ("shop-pr-1/web", "proxy", Some("edge/proxy")),
            ("shop/web", "debug", None),
            ("shop-pr-1/web", "mail", None),
        ] {
            let alloc = cluster.allocs.values().find(|it| it.workload.to_string() == client).unwrap();
            let records = expected.map(|service| {
                let (_, address) =
                    cluster.addresses.iter().find(|(it, _)| it.to_string() == service).unwrap();
                vec![DnsRecord::Address(*address)]
            });
            assert_eq!(table.find_for(alloc.address.unwrap(), name), records, "{name} for {client}");
        }
    }

    #[test]
    fn container_knows_the_names_of_its_networks_and_finds_itself_by_its_own() {
        let mut world = World::new();
        let mut db = private("db", 1, &["back"]);
        db.container.options.network.joins[0].aliases = vec!["db.example.com".to_owned()];
        db.container.options.hostname = Some("Primary".to_owned());
        deploy(
            &mut world,
            "shop",
            vec![db, private("api", 2, &["back", "/proxy"]), private("web", 1, &["/proxy"])],
        );
        deploy(&mut world, "blog", vec![private("db", 1, &["/proxy"])]);
        let cluster = &world.cluster;
        let mut table = crate::dns::table(cluster, &Rotation::default(), None);
        add_clients(&mut table, cluster, &Rotation::default(), NodeId(1));
        let workload = |name: &str| {
            let (project, name) = name.split_once('/').unwrap();
            Workload { project: project.parse().unwrap(), name: name.parse().unwrap() }
        };
        let replicas = |name: &str| {
            let workload = workload(name);
            let mut allocs: Vec<_> = cluster.allocs_of(&workload).collect();
            allocs.sort_by_key(|alloc| alloc.index);
            allocs.iter().filter_map(|alloc| alloc.address).collect::<Vec<_>>()
        };
        let service = |name: &str| vec![cluster.addresses[&workload(name)]];
        let (db, api, web) = (replicas("shop/db"), replicas("shop/api"), replicas("shop/web"));
        let mut sorted = api.clone();
        sorted.sort();
        for (client, name, expected) in [
            (api[0], "db", Some(service("shop/db"))),
            (web[0], "db", Some(service("blog/db"))),
            (api[0], "db.example.com", Some(service("shop/db"))),
            (web[0], "db.example.com", None),
            (api[0], "db.shop_back", Some(service("shop/db"))),
            (api[0], "db.proxy", Some(service("blog/db"))),
            (web[0], "db.shop_back", None),
            (db[0], "web", None),
            (api[0], "primary", Some(db.clone())),
            (db[0], "shop-api-2", Some(vec![api[1]])),
            (db[0], "tasks.api", Some(sorted)),
            (db[0], "db", Some(db.clone())),
            (api[1], "api", Some(vec![api[1], api[0]])),
        ] {
            let expected = expected.map(|all| all.into_iter().map(DnsRecord::Address).collect());
            assert_eq!(table.find_for(client, name), expected, "{name} for {client}");
        }
    }
}
