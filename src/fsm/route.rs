//! Routes and published ports: which requests from outside go to which service.
//!
//! # Why
//! - **A project can't take the route of another one.** Otherwise its deploy could direct the other's visitors to itself.
//! - **A host belongs to one project**, together with the hosts that its wildcard covers. To browsers a host is one site: a page
//!   below `/blog` gets the cookies and passwords of the whole host. Only who may deploy both projects can let them share it.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::container_network::VXLAN_PORT;
use mill_model::ingress::covers;
use mill_model::limits::{PUBLISHED_PORTS_IN_ONE_MESSAGE_MAX, PUBLISHED_PORTS_MAX};
use mill_model::ports::Protocol;
use mill_model::route::{ANY_HOST, NodePort, PublishedPort, Route, wildcard_above};
use mill_model::{ProjectName, ProjectSpec, ServiceSpec, Workload, WorkloadName, mesh};

use crate::cluster::Cluster;
use crate::deploy::DeployKind;
use crate::level::{CONTAINER_NETWORK, RELEASED_PORTS, ROUTES};
use crate::rejected::Rejected;

/// Returns the published ports of these services, each with the number of its sockets on a node.
fn sockets_by_port(services: &[ServiceSpec]) -> BTreeMap<NodePort, usize> {
    let all = services.iter().flat_map(|service| &service.listen);
    all.flat_map(|published| published.ports().map(|(at, _)| (at, published.addresses.len().max(1))))
        .collect()
}

/// A route's host and path.
type RouteKey = (String, String);

impl Cluster {
    /// The services as they are reached. A new one counts as soon as its deploy begins, and a changed one gets other routes and
    /// rules when its replicas are replaced.
    pub fn served_services(&self) -> Vec<(Workload, &ServiceSpec)> {
        let active = self.active_deploys();
        let mut services = vec![];
        for project in self.projects.values() {
            let present = project.services.values().map(|service| service.spec.as_ref());
            let target = active.get(&project.name).map(|deploy| deploy.target.services.as_slice());
            let is_new = |spec: &&ServiceSpec| !project.services.contains_key(&spec.name);
            let all = present.chain(target.unwrap_or_default().iter().filter(is_new));
            let name =
                |spec: &ServiceSpec| Workload { project: project.name.clone(), name: spec.name.clone() };
            services.extend(all.map(|spec| (name(spec), spec)));
        }
        services
    }

    /// Returns true if a user has stopped a service and its last replica has ended. Its ports are closed then, as under Docker.
    pub fn has_closed_ports(&self, workload: &Workload) -> bool {
        let service = self.projects.get(&workload.project).and_then(|it| it.services.get(&workload.name));
        service.is_some_and(|service| service.is_stopped)
            && self.allocs_of(workload).all(|alloc| !alloc.is_live())
    }

    /// The routes that are served, with their services.
    pub fn routes(&self) -> Vec<(Workload, &Route)> {
        let services = self.served_services().into_iter();
        services
            .flat_map(|(service, spec)| spec.routes.iter().map(move |route| (service.clone(), route)))
            .collect()
    }

    /// The routes that other projects have, will have after a deploy, or would have again if that fails.
    pub fn routes_elsewhere(&self, project: &ProjectName) -> BTreeMap<RouteKey, Workload> {
        self.claimed_routes().into_iter().filter(|(_, service)| service.project != *project).collect()
    }

    /// The new routes of a config on hosts of other projects, each with such a host and a service that has it. Counts only those
    /// projects that `counts` selects.
    pub fn routes_on_hosts_elsewhere(
        &self,
        target: &ProjectSpec,
        counts: impl Fn(&ProjectName) -> bool,
    ) -> BTreeMap<RouteKey, (String, Workload)> {
        let claimed = self.claimed_routes();
        let is_own = |service: &Workload| service.project == target.name;
        let elsewhere: BTreeMap<&RouteKey, &Workload> =
            claimed.iter().filter(|(_, service)| !is_own(service) && counts(&service.project)).collect();
        let mut found = BTreeMap::new();
        if elsewhere.is_empty() {
            return found;
        }
        for route in target.services.iter().flat_map(|service| &service.routes) {
            let key = (route.host.clone(), route.path.clone());
            // Requests that come to the project already may go to another of its services.
            if receiver(&claimed, route).is_some_and(is_own) {
                continue;
            }
            if let Some((host, service)) = neighbour(&elsewhere, &route.host) {
                found.insert(key, (host.to_owned(), service.clone()));
            }
        }
        found
    }

    /// All services that projects have, will have after a deploy, or would have again if that fails.
    pub fn claimed_services(&self) -> impl Iterator<Item = (Workload, &ServiceSpec)> {
        let present = self.projects.values().flat_map(|project| {
            project.services.values().map(|service| (&project.name, service.spec.as_ref()))
        });
        let deploys = || self.deploys.values().filter(|deploy| deploy.outcome.is_none());
        let coming =
            deploys().flat_map(|deploy| deploy.target.services.iter().map(|spec| (&deploy.project, spec)));
        let before = deploys().flat_map(|deploy| {
            deploy.before.values().map(|service| (&deploy.project, service.spec.as_ref()))
        });
        let all = present.chain(coming).chain(before);
        all.map(|(owner, spec)| (Workload { project: owner.clone(), name: spec.name.clone() }, spec))
    }

    fn claimed_routes(&self) -> BTreeMap<RouteKey, Workload> {
        let routes = self.claimed_services().flat_map(|(service, spec)| {
            spec.routes.iter().map(move |route| ((route.host.clone(), route.path.clone()), service.clone()))
        });
        routes.collect()
    }

    /// Checks the ports that a new config publishes.
    ///
    /// # Errors
    /// [`Rejected::PortTaken`], [`Rejected::PortReserved`], [`Rejected::TooManyPorts`]
    pub fn check_published_ports(
        &self,
        target: &ProjectSpec,
        kind: &DeployKind,
        kept: &BTreeSet<WorkloadName>,
    ) -> Result<(), Rejected> {
        let mut running = target.clone();
        running.services.retain(|spec| {
            let service = Workload { project: target.name.clone(), name: spec.name.clone() };
            kind.starts(&spec.name, kept) || !self.has_released_ports(&service)
        });
        self.check_other_hosts(&running)?;
        let needed = sockets_by_port(&running.services);
        let wanted = sockets_by_port(&target.services);
        if wanted.is_empty() {
            return Ok(());
        }
        if let Some((port, purpose)) = self.tunnel_port().filter(|(port, _)| wanted.contains_key(port)) {
            return Err(Rejected::PortReserved { port, purpose });
        }
        let mut all = wanted;
        for (by, spec) in self.claimed_services().filter(|(service, _)| service.project != target.name) {
            let others = sockets_by_port(std::slice::from_ref(spec));
            let mut in_order = spec.listen.iter().flat_map(PublishedPort::ports);
            if let Some((port, _)) = in_order.find(|(port, _)| needed.contains_key(port))
                && !self.has_released_ports(&by)
            {
                return Err(Rejected::PortTaken { port, by });
            }
            all.extend(others);
        }
        let most = if self.level < CONTAINER_NETWORK {
            PUBLISHED_PORTS_IN_ONE_MESSAGE_MAX
        } else {
            PUBLISHED_PORTS_MAX
        };
        if all.values().sum::<usize>() > most { Err(Rejected::TooManyPorts { most }) } else { Ok(()) }
    }

    /// Returns true if a service is stopped, and no open deploy starts it. Its next start fails while another project has its port.
    fn has_released_ports(&self, service: &Workload) -> bool {
        self.level >= RELEASED_PORTS
            && self.has_closed_ports(service)
            && self
                .open_deploys(&service.project)
                .all(|deploy| !deploy.kind.starts(&service.name, &deploy.kept))
    }

    /// Returns the port of the tunnels between the nodes, with its purpose.
    fn tunnel_port(&self) -> Option<(NodePort, &'static str)> {
        let (number, purpose) = match self.networks.mesh {
            Some(_) => (mesh::PORT, "the mesh"),
            None => (self.settings.container_network.map(|_| VXLAN_PORT)?, "the container network"),
        };
        Some((NodePort { number: number.try_into().ok()?, protocol: Protocol::Udp }, purpose))
    }

    /// A published port 80 and a route for any host both ask for the requests that no other route gets.
    fn check_other_hosts(&self, target: &ProjectSpec) -> Result<(), Rejected> {
        let is_http = |port: &NodePort| port.number.get() == 80 && port.protocol == Protocol::Tcp;
        let published = |spec: &ServiceSpec| spec.listen.iter().map(|published| published.at).find(is_http);
        let has_any_host = |spec: &ServiceSpec| spec.routes.iter().any(|route| route.host == ANY_HOST);
        let wanted_port = target.services.iter().find_map(published);
        let wants_route = target.services.iter().any(has_any_host);
        if wanted_port.is_none() && !wants_route {
            return Ok(());
        }
        let own = target
            .services
            .iter()
            .map(|spec| (Workload { project: target.name.clone(), name: spec.name.clone() }, spec));
        for (by, spec) in
            own.chain(self.claimed_services().filter(|(service, _)| service.project != target.name))
        {
            let clash =
                wanted_port.filter(|_| has_any_host(spec)).or(published(spec).filter(|_| wants_route));
            if let Some(port) = clash
                && (by.project == target.name || !self.has_released_ports(&by))
            {
                return Err(Rejected::PortTaken { port, by });
            }
        }
        Ok(())
    }

    /// Checks the routes of a new config. `deployer_projects` are the projects that its deployer may deploy; `None`: all.
    pub(crate) fn check_routes(
        &self,
        target: &ProjectSpec,
        deployer_projects: Option<&BTreeSet<ProjectName>>,
    ) -> Result<(), Rejected> {
        let mut routes = target.services.iter().flat_map(|service| &service.routes).peekable();
        if self.level < ROUTES || routes.peek().is_none() {
            return Ok(());
        }
        let taken = self.routes_elsewhere(&target.name);
        for route in routes {
            if let Some(by) = taken.get(&(route.host.clone(), route.path.clone())) {
                let route = format!("{}{}", route.host, route.path);
                return Err(Rejected::RouteTaken { route, by: by.clone() });
            }
        }
        self.check_hosts(target, deployer_projects)
    }

    /// Refuses new routes on hosts of projects that the deployer may not deploy.
    ///
    /// # Errors
    /// [`Rejected::HostTaken`]
    pub fn check_hosts(
        &self,
        target: &ProjectSpec,
        deployer_projects: Option<&BTreeSet<ProjectName>>,
    ) -> Result<(), Rejected> {
        let Some(deployer_projects) = deployer_projects else { return Ok(()) };
        let shared = self.routes_on_hosts_elsewhere(target, |project| !deployer_projects.contains(project));
        match shared.into_iter().next() {
            Some((_, (host, by))) => Err(Rejected::HostTaken { host, by }),
            None => Ok(()),
        }
    }
}

/// The service that gets the requests of a route before that route exists.
fn receiver<'a>(claimed: &'a BTreeMap<RouteKey, Workload>, route: &Route) -> Option<&'a Workload> {
    let on_host = |host: String| {
        claimed.range((host.clone(), String::new())..).take_while(move |((of, _), _)| *of == host)
    };
    let host = match on_host(route.host.clone()).next() {
        Some(_) => route.host.clone(),
        None => wildcard_above(&route.host)?,
    };
    let covering = on_host(host).filter(|((_, path), _)| covers(path, &route.path));
    covering.max_by_key(|((_, path), _)| path.len()).map(|(_, service)| service)
}

/// A service with a route on the same host, or on one of which either covers the other. Returns that host, too.
fn neighbour<'a>(
    routes: &BTreeMap<&'a RouteKey, &'a Workload>,
    host: &str,
) -> Option<(&'a str, &'a Workload)> {
    let is_below_wildcard = |other: &str| wildcard_above(other).is_some_and(|above| above == host);
    let above = wildcard_above(host);
    let shares = |other: &str| other == host || above.as_deref() == Some(other) || is_below_wildcard(other);
    routes
        .iter()
        .find(|((other, _), _)| shares(other))
        .map(|((other, _), service)| (other.as_str(), *service))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use mill_model::ports::Protocol;

    use super::*;
    use crate::tests::{apply, bootstrapped};
    use crate::{Command, CommandOutput, DeployKind, StepState};

    /// Begins a deploy of a service with these hosts and paths.
    pub(crate) fn deploy(
        cluster: &mut Cluster,
        project: &str,
        routes: &[(&str, &str)],
    ) -> Result<CommandOutput, Rejected> {
        let mut web = ServiceSpec::new("web".parse().unwrap(), "r.test/app:v1".parse().unwrap());
        let port = 80.try_into().unwrap();
        let route = |(host, path): &(&str, &str)| Route::new(host, path, port);
        web.routes = routes.iter().map(route).collect();
        let target =
            Arc::new(ProjectSpec { name: project.parse().unwrap(), services: vec![web], tasks: vec![] });
        let kind = DeployKind::Deploy;
        let (by, deployer_projects) = (String::new(), None);
        apply(
            cluster,
            3,
            Command::BeginDeploy(crate::NewDeploy {
                deployer_projects,
                ..crate::NewDeploy::new(kind, target, by)
            }),
        )
    }

    /// Replaces the replicas in the newest deploy.
    pub(crate) fn finish(cluster: &mut Cluster) {
        let deploy = *cluster.deploys.keys().next_back().unwrap();
        for state in [StepState::Rolling, StepState::Done] {
            let name = "web".parse().unwrap();
            apply(cluster, 4, Command::AdvanceStep { deploy, name, state, reason: None }).unwrap();
        }
    }

    fn served(cluster: &Cluster) -> Vec<String> {
        let text = |(service, route): (Workload, &Route)| format!("{}{} {service}", route.host, route.path);
        cluster.routes().into_iter().map(text).collect()
    }

    #[test]
    fn route_of_another_project_is_refused_until_that_gives_it_up() {
        let mut cluster = bootstrapped();
        deploy(&mut cluster, "shop", &[("a.test", "/")]).unwrap();
        assert_eq!(served(&cluster), ["a.test/ shop/web"], "from the beginning of its first deploy on");
        let taken = deploy(&mut cluster, "blog", &[("b.test", "/"), ("a.test", "/")]).unwrap_err();
        assert_eq!(taken.to_string(), "`a.test/` is a route of `shop/web`");
        deploy(&mut cluster, "blog", &[("a.test", "/blog")]).unwrap();
        finish(&mut cluster);
        let id = *cluster.deploys.keys().next().unwrap();
        for state in [StepState::Rolling, StepState::Done] {
            let name = "web".parse().unwrap();
            apply(&mut cluster, 4, Command::AdvanceStep { deploy: id, name, state, reason: None }).unwrap();
        }
        apply(&mut cluster, 4, Command::EndDeploy(id)).unwrap();

        deploy(&mut cluster, "shop", &[("c.test", "/")]).unwrap();
        assert!(served(&cluster).contains(&"a.test/ shop/web".to_owned()), "until its replicas are replaced");
        finish(&mut cluster);
        assert!(served(&cluster).contains(&"c.test/ shop/web".to_owned()));
        let early = deploy(&mut cluster, "blog", &[("a.test", "/")]);
        assert!(matches!(early, Err(Rejected::RouteTaken { .. })), "that deploy may still be rolled back");
        let id = *cluster.deploys.keys().next_back().unwrap();
        apply(&mut cluster, 5, Command::EndDeploy(id)).unwrap();
        deploy(&mut cluster, "blog", &[("a.test", "/")]).unwrap();
    }

    #[test]
    fn host_belongs_to_the_project_whose_requests_a_new_route_would_take() {
        let mut cluster = bootstrapped();
        deploy(&mut cluster, "shop", &[("shop.test", "/"), ("*.shop.test", "/")]).unwrap();
        deploy(&mut cluster, "blog", &[("shop.test", "/blog"), ("blog.test", "/")]).unwrap();
        let taken = |project: &str, host: &str, path: &str| {
            let mut target = ProjectSpec { name: project.parse().unwrap(), services: vec![], tasks: vec![] };
            let mut web = ServiceSpec::new("web".parse().unwrap(), "r.test/app:v1".parse().unwrap());
            web.routes = vec![Route::new(host, path, 80.try_into().unwrap())];
            target.services.push(web);
            let deployer_projects = [target.name.clone()].into();
            assert_eq!(cluster.check_hosts(&target, None), Ok(()), "who may deploy all may share hosts");
            cluster.check_hosts(&target, Some(&deployer_projects)).is_err()
        };
        for (project, host, path, is_taken) in [
            ("blog", "shop.test", "/login", true),
            ("blog", "login.shop.test", "/", true),
            ("blog", "shop.test", "/blog", false),
            ("blog", "shop.test", "/blog/new", false),
            ("blog", "blog.test", "/new", false),
            ("blog", "new.test", "/", false),
            ("blog", "a.b.shop.test", "/", false),
            ("shop", "shop.test", "/new", false),
            ("shop", "shop.test", "/blog/new", true),
            ("shop", "login.shop.test", "/", false),
            ("shop", "blog.test", "/", true),
            ("shop", "*.test", "/", true),
            ("news", "*.shop.test", "/", true),
            ("news", "*", "/", false),
        ] {
            assert_eq!(taken(project, host, path), is_taken, "{project} takes {host}{path}");
        }
    }

    #[test]
    fn published_port_belongs_to_one_project() {
        let mut cluster = bootstrapped();
        let mut publish = |project: &str, numbers: std::ops::Range<u16>, protocol| {
            let mut db = ServiceSpec::new("db".parse().unwrap(), "r.test/db:v1".parse().unwrap());
            let published = |number: u16| {
                let at = NodePort { number: number.try_into().unwrap(), protocol };
                PublishedPort::new(at, at.number)
            };
            db.listen = numbers.map(published).collect();
            let target =
                Arc::new(ProjectSpec { name: project.parse().unwrap(), services: vec![db], tasks: vec![] });
            let (kind, by) = (DeployKind::Deploy, String::new());
            let command = Command::BeginDeploy(crate::NewDeploy::new(kind, target, by));
            apply(&mut cluster, 3, command).map(drop).map_err(|rejected| rejected.to_string())
        };
        publish("shop", 53..54, Protocol::Tcp).unwrap();
        publish("shop", 53..55, Protocol::Tcp).unwrap();
        publish("blog", 53..54, Protocol::Udp).unwrap();
        assert_eq!(
            publish("blog", 54..55, Protocol::Tcp).unwrap_err(),
            "port 54/tcp is published by `shop/db`"
        );
        assert_eq!(
            publish("game", 1000..3046, Protocol::Udp).unwrap_err(),
            "a cluster publishes at most 2048 ports"
        );
    }

    #[test]
    fn port_of_the_mesh_is_free_without_one() {
        let mut vpn = ServiceSpec::new("vpn".parse().unwrap(), "r.test/vpn:v1".parse().unwrap());
        let at = NodePort { number: 51_815.try_into().unwrap(), protocol: Protocol::Udp };
        vpn.listen = vec![PublishedPort { count: 10.try_into().ok(), ..PublishedPort::new(at, at.number) }];
        let target = ProjectSpec { name: "vpn".parse().unwrap(), services: vec![vpn], tasks: vec![] };
        let mut cluster = bootstrapped();
        cluster.networks.mesh = None;
        assert_eq!(cluster.check_published_ports(&target, &DeployKind::Deploy, &BTreeSet::new()), Ok(()));
        cluster.networks.mesh = "10.99.0.0/16".parse().ok();
        let refusal =
            cluster.check_published_ports(&target, &DeployKind::Deploy, &BTreeSet::new()).unwrap_err();
        assert_eq!(refusal.to_string(), "Mill uses port 51820/udp for the mesh");
    }
}
