//! Routes with the replicas behind them, for the ingress of a node.

mod guards;
mod handover;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use mill_fsm::{Alloc, Cluster};
use mill_model::ingress::{
    IngressHost, IngressPath, IngressPort, IngressTable, SealedCertificate, SealedSecret,
};
use mill_model::ports::Protocol;
use mill_model::route::{ANY_HOST, ForwardAuth, PublishedPort};
use mill_model::spec::Route;
use mill_model::{AllocId, ProjectName, ServiceSpec, Workload};

use crate::rotation::Rotation;
use crate::services::endpoints;

/// The routes and published ports of all projects. One without a healthy replica is in the table, too: its visitors are told to
/// come again.
pub fn table(cluster: &Cluster, rotation: &Rotation) -> IngressTable {
    let certificates = &cluster.certificates;
    let acme_thumbprint = certificates.account.as_ref().map(|account| account.thumbprint.clone());
    let trusted_proxies = cluster.settings.trusted_proxies.clone();
    let traced_per_million = cluster.shipping.as_ref().map_or(0, |shipping| shipping.traced_per_million);
    let mut table = IngressTable {
        acme_thumbprint,
        trusted_proxies,
        traced_per_million,
        container_network: cluster.settings.container_network,
        maintenance: cluster
            .projects
            .values()
            .filter_map(|it| Some((it.name.clone(), it.maintenance.clone()?)))
            .collect(),
        ..IngressTable::default()
    };
    for (service, spec) in cluster.served_services() {
        let is_closed = cluster.has_closed_ports(&service);
        // A route for any host stands for a published port 80. A protected one stays, or its path would fall to another service.
        let stays = |route: &&Route| {
            !is_closed || route.host != ANY_HOST || route.rules.is_private() && route.path != "/"
        };
        for route in spec.routes.iter().filter(stays) {
            let host = host_entry(cluster, &mut table, &route.host);
            // A route moves to another service of its project once the service before has given it up.
            host.paths
                .entry(route.path.clone())
                .or_insert_with(|| path(cluster, rotation, &service, spec, route));
        }
        if is_closed {
            continue;
        }

        for range in spec.listen.iter().filter(|published| published.count.is_some()) {
            let replicas: Vec<_> = rotation
                .replicas_for_clients(cluster, &service)
                .into_iter()
                .filter_map(|alloc| alloc.address)
                .collect();
            add_range(&mut table, &service, range, &replicas);
        }
        for published in spec.listen.iter().filter(|published| published.count.is_none()) {
            table.ports.entry(published.at).or_insert_with(|| port(cluster, rotation, &service, published));
        }
    }
    guards::add_for_other_versions(cluster, rotation, &mut table);
    handover::bridge(cluster, rotation, &mut table);
    table
}

/// Returns a host's entry, and creates it with its certificate if it is missing.
fn host_entry<'a>(cluster: &Cluster, table: &'a mut IngressTable, name: &str) -> &'a mut IngressHost {
    let host = table.hosts.entry(name.to_owned()).or_default();
    host.certificate = cluster.certificates.shown(name).map(|(name, issued)| SealedCertificate {
        name: name.to_owned(),
        chain: Arc::clone(&issued.chain),
        key: Arc::clone(&issued.sealed_key),
    });
    host
}

/// Adds each port of a range on its own. Only replicas in private mode have them.
fn add_range(table: &mut IngressTable, service: &Workload, range: &PublishedPort, replicas: &[Ipv4Addr]) {
    for (at, port) in range.ports() {
        let replicas = replicas.iter().map(|address| SocketAddrV4::new(*address, port.get())).collect();
        let published = PublishedPort { at, port, count: None, ..range.clone() };
        table
            .ports
            .entry(at)
            .or_insert_with(|| Arc::new(IngressPort { service: service.clone(), published, replicas }));
    }
}

fn path(
    cluster: &Cluster,
    rotation: &Rotation,
    service: &Workload,
    spec: &ServiceSpec,
    route: &Route,
) -> Arc<IngressPath> {
    let port_in = |own: &ServiceSpec| {
        Some(own.routes.iter().find(|own| own.host == route.host && own.path == route.path)?.port)
    };
    let replicas = replicas(cluster, rotation, service, (route.port, Protocol::Tcp), port_in);
    Arc::new(IngressPath {
        users: users(cluster, spec, route),
        auth_replicas: auth_replicas(cluster, rotation, service, route),
        ..IngressPath::new(service.clone(), route.clone(), replicas)
    })
}

fn port(
    cluster: &Cluster,
    rotation: &Rotation,
    service: &Workload,
    published: &PublishedPort,
) -> Arc<IngressPort> {
    let port_in = |own: &ServiceSpec| Some(own.listen.iter().find(|own| own.at == published.at)?.port);
    let replicas = replicas(cluster, rotation, service, (published.port, published.at.protocol), port_in);
    Arc::new(IngressPort { service: service.clone(), published: published.clone(), replicas })
}

fn auth_replicas(
    cluster: &Cluster,
    rotation: &Rotation,
    caller: &Workload,
    route: &Route,
) -> BTreeSet<SocketAddrV4> {
    match route.rules.forward_auth.as_ref().filter(|auth| may_ask(cluster, &caller.project, auth)) {
        Some(auth) => {
            replicas(cluster, rotation, &auth.workload(&caller.project), (auth.port, Protocol::Tcp), |_| None)
        }
        None => BTreeSet::new(),
    }
}

/// Returns true if the service is the project's own, or public anyway. The ingress must not open other projects' services.
pub fn may_ask(cluster: &Cluster, project: &ProjectName, auth: &ForwardAuth) -> bool {
    let asked = auth.workload(project);
    let is_public = |spec: &ServiceSpec| {
        spec.routes.iter().all(|route| !route.rules.is_private())
            && spec
                .routes
                .iter()
                .any(|route| route.port == auth.port && route.path == "/" && route.rules.redirect.is_none())
    };
    asked.project == *project
        || cluster
            .projects
            .get(&asked.project)
            .and_then(|other| other.services.get(&asked.name))
            .is_some_and(|service| is_public(&service.spec))
}

/// The secret with the users of a service's route, in the version that the service is deployed with.
pub fn users(cluster: &Cluster, service: &ServiceSpec, route: &Route) -> Option<SealedSecret> {
    let name = route.rules.basic_auth.as_deref()?;
    let pin = service.container.pins.iter().find(|pin| pin.secret.name.as_str() == name)?;
    Some(SealedSecret { label: pin.secret.to_string(), value: Arc::clone(&cluster.sealed(pin)?.sealed) })
}

/// A replica whose visitors are still waiting for answers when it has to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainingReplica {
    /// Addresses at which ingresses reach it.
    pub addresses: BTreeSet<SocketAddrV4>,
    /// Longest wait for the answers.
    pub timeout: Duration,
}

/// Returns how visitors reach a replica. `None`: no route or published port leads to its service.
pub fn draining(cluster: &Cluster, alloc: &AllocId) -> Option<DrainingReplica> {
    let alloc = cluster.allocs.get(alloc)?;
    let timeout = cluster.runnables.get(&alloc.version.hash)?.container().stop.drain;
    let is_public = |spec: &ServiceSpec| !spec.routes.is_empty() || !spec.listen.is_empty();
    let has_route =
        cluster.served_services().iter().any(|(service, spec)| *service == alloc.workload && is_public(spec));
    has_route.then_some(DrainingReplica { addresses: addresses(cluster, alloc)?, timeout })
}

/// The addresses by which ingresses know a replica. `None`: its node has none that they can use.
pub fn addresses(cluster: &Cluster, alloc: &Alloc) -> Option<BTreeSet<SocketAddrV4>> {
    let has_ipv4 = alloc.address.is_some() || cluster.nodes.get(&alloc.node)?.address().is_ipv4();
    has_ipv4.then(|| endpoints(cluster, alloc).into_iter().map(|(_, address)| address).collect())
}

/// The addresses of a port at a service's healthy replicas. During an update a new version may have that port elsewhere than the
/// old one: `port_in` tells where a version has it.
fn replicas(
    cluster: &Cluster,
    rotation: &Rotation,
    service: &Workload,
    (number, protocol): (NonZeroU16, Protocol),
    port_in: impl Fn(&ServiceSpec) -> Option<NonZeroU16>,
) -> BTreeSet<SocketAddrV4> {
    let address = |alloc: &Arc<Alloc>| {
        let own = crate::service_of(cluster, alloc).and_then(&port_in);
        let endpoints = endpoints(cluster, alloc);
        let has =
            |number| endpoints.iter().find(|(port, _)| port.number == number && port.protocol == protocol);
        Some(own.and_then(has).or_else(|| has(number))?.1)
    };
    rotation.replicas_for_clients(cluster, service).into_iter().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use mill_fsm::DeployKind;
    use mill_model::ports::Port;
    use mill_model::route::NodePort;

    use super::*;
    use crate::leader::tests::{World, project, service};

    fn web(image: &str, port: u16) -> ServiceSpec {
        let mut web = service("web", image, 2, &[]);
        let number = port.try_into().unwrap();
        web.container.ports = vec![Port { name: None, number, protocol: Protocol::Tcp }];
        web.routes = vec![Route::new("shop.test", "/", number)];
        web
    }

    #[test]
    fn route_leads_to_healthy_replicas_of_both_versions_during_an_update() {
        let mut world = World::new();
        world.begin(&project("shop", vec![web("v1", 3000)], vec![]), DeployKind::Deploy);
        let found = |world: &World, rotation: &Rotation| {
            let table = table(&world.cluster, rotation);
            table.find("shop.test", "/x").map(|path| path.replicas.len())
        };
        assert_eq!(found(&world, &Rotation::default()), Some(0), "nothing serves yet");
        world.settle("shop/web");
        assert_eq!(found(&world, &Rotation::default()), Some(2));
        let replicas =
            table(&world.cluster, &Rotation::default()).find("shop.test", "/").unwrap().replicas.clone();
        let draining = |alloc| draining(&world.cluster, alloc).unwrap().addresses;
        assert_eq!(world.cluster.allocs.keys().flat_map(draining).collect::<BTreeSet<_>>(), replicas);
        world.begin(&project("shop", vec![web("v2", 8080)], vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        assert_eq!(found(&world, &Rotation::default()), Some(2));
    }

    #[test]
    fn routes_and_published_ports_lead_to_the_port_that_they_name_now() {
        let mut world = World::new();
        let mut dns = web("v1", 53);
        let (number, other) = (53.try_into().unwrap(), 8080.try_into().unwrap());
        let port = |number, protocol| Port { name: None, number, protocol };
        dns.container.ports =
            vec![port(number, Protocol::Udp), port(number, Protocol::Tcp), port(other, Protocol::Tcp)];
        let at = NodePort { number, protocol: Protocol::Udp };
        dns.listen = vec![PublishedPort::new(at, number)];
        for (routed, index) in [(number, 1), (other, 2)] {
            dns.routes[0].port = routed;
            world.begin(&project("shop", vec![dns.clone()], vec![]), DeployKind::Deploy);
            world.settle("shop/web");
            let mapped = |index: usize| -> BTreeSet<u16> {
                world.cluster.allocs.values().map(|alloc| alloc.status.ports[index].mapped.get()).collect()
            };
            let ports = |replicas: &BTreeSet<SocketAddrV4>| replicas.iter().map(SocketAddrV4::port).collect();
            let table = table(&world.cluster, &Rotation::default());
            assert_eq!(mapped(0), ports(&table.ports[&at].replicas));
            assert_eq!(mapped(index), ports(&table.find("shop.test", "/").unwrap().replicas), "{routed}");
        }
    }

    #[test]
    fn route_leads_to_its_earlier_port_after_a_failed_deploy() {
        let mut world = World::new();
        let mut web = web("v1", 80);
        let admin = 81.try_into().unwrap();
        web.container.ports.push(Port { name: None, number: admin, protocol: Protocol::Tcp });
        world.begin(&project("shop", vec![web.clone()], vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        let replicas = |world: &World| {
            table(&world.cluster, &Rotation::default()).find("shop.test", "/").unwrap().replicas.clone()
        };
        let before = replicas(&world);

        web.routes[0].port = admin;
        world.fails.push(("broken", mill_model::Failure::Exited { code: 1 }));
        world
            .begin(&project("shop", vec![web, service("job", "broken", 1, &[])], vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        assert_eq!(replicas(&world), before);
    }

    #[test]
    fn route_and_port_have_a_replica_while_they_pass_to_another_service() {
        let at = NodePort { number: 8000.try_into().unwrap(), protocol: Protocol::Tcp };
        let public = |name: &str, image| ServiceSpec {
            name: name.parse().unwrap(),
            listen: vec![PublishedPort::new(at, 80.try_into().unwrap())],
            ..web(image, 80)
        };
        let hidden = ServiceSpec { routes: vec![], ..web("v1", 80) };
        for (next, owner) in [
            (vec![public("renamed", "v1")], "shop/renamed"),
            (vec![hidden.clone(), public("proxy", "proxy")], "shop/proxy"),
            (vec![hidden, public("proxy", "broken")], "shop/web"),
        ] {
            let mut world = World::new();
            world.fails.push(("broken", mill_model::Failure::Exited { code: 1 }));
            world.begin(&project("shop", vec![public("web", "v1")], vec![]), DeployKind::Deploy);
            world.settle("shop/web");

            let id = world.begin(&project("shop", next, vec![]), DeployKind::Deploy);
            let receiver = |world: &World| {
                let table = table(&world.cluster, &Rotation::default());
                let path = table.find("shop.test", "/").unwrap();
                assert!(!path.replicas.is_empty() && !table.ports[&at].replicas.is_empty(), "{owner}");
                path.service.to_string()
            };
            for _ in 0..100 {
                world.decide();
                receiver(&world);
                world.work();
                receiver(&world);
                world.pass(Duration::from_secs(1));
            }
            assert!(world.deploy(id).outcome.is_some());
            assert_eq!(receiver(&world), owner);
        }
    }

    #[test]
    fn new_guard_holds_before_the_first_new_replica_serves() {
        let mut world = World::new();
        world.begin(&project("shop", vec![web("v1", 3000)], vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        let mut next = web("v2", 3000);
        let mut admin = Route::new("shop.test", "/admin", next.routes[0].port);
        admin.rules.allow_networks = vec!["10.0.0.0/8".parse().unwrap()];
        next.routes.push(admin);
        world.begin(&project("shop", vec![next], vec![]), DeployKind::Deploy);
        let table = table(&world.cluster, &Rotation::default());
        let is_guarded = |path| table.find("shop.test", path).unwrap().route.rules.is_guarded();
        assert_eq!((is_guarded("/"), is_guarded("/admin/users")), (false, true));
    }

    #[test]
    fn guard_holds_on_a_new_host_below_a_weaker_one_and_while_it_changes_its_service() {
        let route = |host, path, network: Option<&str>| {
            let mut route = Route::new(host, path, 80.try_into().unwrap());
            route.rules.allow_networks = network.iter().map(|it| it.parse().unwrap()).collect();
            route
        };
        let shop = |image, [of_web, of_office]: [Vec<Route>; 2]| {
            let office = ServiceSpec { name: "office".parse().unwrap(), routes: of_office, ..web(image, 80) };
            project("shop", vec![ServiceSpec { routes: of_web, ..web("v1", 80) }, office], vec![])
        };
        let admin = route("a.shop.test", "/admin", Some("10.1.0.0/16"));
        let open = route("a.shop.test", "/", None);
        let company = route("a.shop.test", "/", Some("10.0.0.0/8"));
        let wildcard = route("*.shop.test", "/", None);
        let admin_of_all = Route { host: wildcard.host.clone(), ..admin.clone() };
        for (before, after) in [
            ([vec![open.clone(), admin.clone()], vec![]], [vec![open.clone()], vec![admin.clone()]]),
            ([vec![], vec![open]], [vec![], vec![wildcard.clone(), admin_of_all]]),
            ([vec![], vec![company.clone()]], [vec![], vec![company, admin.clone()]]),
            ([vec![], vec![wildcard.clone()]], [vec![], vec![wildcard, admin.clone()]]),
        ] {
            let mut world = World::new();
            world.begin(&shop("v1", before), DeployKind::Deploy);
            world.settle("shop/web");
            world.begin(&shop("v2", after), DeployKind::Deploy);
            while world.decide() | world.work() {
                let table = table(&world.cluster, &Rotation::default());
                assert_eq!(table.find("a.shop.test", "/admin").unwrap().route.rules, admin.rules);
            }
        }
    }

    #[test]
    fn header_that_a_canary_trusts_is_removed_from_the_start() {
        let shop = |image, headers: &[&str]| {
            let mut web = web(image, 80);
            web.update.canary = 1;
            web.routes[0].rules.forward_auth = Some(ForwardAuth {
                service: "web".parse().unwrap(),
                project: None,
                port: 80.try_into().unwrap(),
                path: "/check".to_owned(),
                headers: headers.iter().map(ToString::to_string).collect(),
            });
            project("shop", vec![web], vec![])
        };
        let mut world = World::new();
        for target in [shop("v1", &[]), shop("v2", &["x-user"])] {
            world.begin(&target, DeployKind::Deploy);
            world.settle("shop/web");
        }

        let table = table(&world.cluster, &Rotation::default());
        let rules = &table.find("shop.test", "/").unwrap().route.rules;
        assert_eq!(rules.forward_auth.as_ref().unwrap().headers, ["x-user"]);
    }

    #[test]
    fn path_stays_served_while_an_existing_or_a_new_service_takes_it() {
        let root = Route::new("shop.test", "/", 80.try_into().unwrap());
        let below = Route { path: "/api".to_owned(), ..root.clone() };
        let routed = |name: &str, image, routes: &[&Route]| ServiceSpec {
            name: name.parse().unwrap(),
            routes: routes.iter().copied().cloned().collect(),
            ..web(image, 80)
        };
        for (before, after) in [
            (vec![routed("api", "v1", &[])], [routed("web", "v1", &[]), routed("api", "v2", &[&root])]),
            (vec![], [routed("web", "v1", &[&root]), routed("api", "v2", &[&below])]),
        ] {
            let mut world = World::new();
            let services = [before, vec![routed("web", "v1", &[&root])]].concat();
            world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
            world.settle("shop/web");

            world.begin(&project("shop", after.to_vec(), vec![]), DeployKind::Deploy);
            while world.decide() | world.work() {
                let table = table(&world.cluster, &Rotation::default());
                assert!(!table.find("shop.test", "/api").unwrap().replicas.is_empty());
            }
        }
    }

    #[test]
    fn guard_stays_with_a_version_whose_rollback_has_failed() {
        let mut world = World::new();
        world.begin(&project("shop", vec![web("v1", 80)], vec![]), DeployKind::Deploy);
        world.settle("shop/web");

        let mut next = web("v2", 80);
        next.routes[0].rules.allow_networks = vec!["10.0.0.0/8".parse().unwrap()];
        let worker = service("worker", "broken", 1, &["web"]);
        let id = world.begin(&project("shop", vec![next, worker], vec![]), DeployKind::Deploy);
        while world.images("shop/web") != ["v2"; 2] {
            assert!(world.decide() | world.work());
        }
        world.fails = ["v1", "broken"].map(|image| (image, mill_model::Failure::Exited { code: 1 })).into();
        while world.deploy(id).outcome.is_none() {
            assert!(world.decide() | world.work());
        }

        assert!(world.images("shop/web").contains(&"v2".to_owned()));
        let table = table(&world.cluster, &Rotation::default());
        assert!(table.find("shop.test", "/").unwrap().route.rules.is_private());
    }
}
