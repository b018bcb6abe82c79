//! Hosts, paths and ports at which services are reached from outside.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::routes::{self, HostCertificate, HostRoute, OrderFailure, RouteTraffic, ServedPort};
use mill_api::{ApiError, Code};
use mill_control::certificates::{exemption, renewed_at};
use mill_control::ingress;
use mill_drivers_pki::seal::Seal;
use mill_fsm::Cluster;
use mill_model::route::{ANY_HOST, PublishedPort, wildcard_above};
use mill_model::{ProjectSpec, ServiceSpec, basic_auth};
use mill_views::count;

use crate::caller::Caller;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

const DEPLOY_UNSCOPED: &str = "have it deployed once with a token for all projects: later deploys keep it";

pub(crate) fn serve(router: &mut Router) {
    router.serve(routes::LIST, list).serve(routes::PORTS, ports);
}

async fn list(Call { server, caller, cluster, .. }: Call) -> Answer<Vec<HostRoute>> {
    let table = ingress::table(&cluster, &server.healthy_rotation());
    let mut traffic =
        if table.hosts.is_empty() { BTreeMap::new() } else { traffic(&server, &cluster, &caller).await };
    let mut routes = vec![];
    for (host, entry) in table.hosts {
        let mut certificate = certificate(&cluster, &host);
        if entry.paths.values().all(|path| path.route.https_off) && !certificate.is_own {
            certificate = HostCertificate {
                until: certificate.until,
                exemption: Some("its routes have `https=\"off\"`".to_owned()),
                ..HostCertificate::default()
            };
        }
        routes.extend(entry.paths.into_iter().map(|(path, found)| HostRoute {
            host: host.clone(),
            path,
            service: found.service.clone(),
            healthy: count(found.replicas.len()),
            certificate: certificate.clone(),
            redirect: found.route.rules.redirect.as_ref().map(|redirect| redirect.to.clone()),
            last_minute: traffic.remove(&found.name).unwrap_or_default(),
            in_maintenance: table.maintenance.contains_key(&found.service.project),
        }));
    }
    Ok(routes)
}

/// The requests of each route at all nodes that answer. If another node asks, at this one.
async fn traffic(server: &Server, cluster: &Cluster, caller: &Caller) -> BTreeMap<String, RouteTraffic> {
    let others = server.ask_others(cluster, caller, |api, _| async move { api.routes().await });
    // A plane that is away has answered nothing.
    let (others, own) = tokio::join!(others, server.backend.traffic());
    let own = own.unwrap_or_default().routes.into_iter();
    let mut all: BTreeMap<String, RouteTraffic> =
        own.map(|(route, traffic)| (route, (&traffic).into())).collect();
    for route in others.iter().flatten() {
        all.entry(format!("{}{}", route.host, route.path)).or_default().add(&route.last_minute);
    }
    all
}

fn certificate(cluster: &Cluster, host: &str) -> HostCertificate {
    let issued = cluster.certificates.shown(host).map(|(_, issued)| issued);
    let until = issued.map(|issued| issued.until);
    if issued.is_some_and(|issued| issued.is_own) {
        let exemption = Some("it has a custom certificate".to_owned());
        return HostCertificate { until, exemption, is_own: true, ..HostCertificate::default() };
    }
    let failure = cluster.certificates.hosts.get(host).and_then(|known| known.failure.clone());
    HostCertificate {
        until,
        renewed_at: issued.map(renewed_at),
        failure: failure.map(|failure| OrderFailure {
            reason: failure.reason,
            attempts: failure.attempts,
            retry_at: failure.retry_at,
        }),
        exemption: exemption(host, &cluster.certificates.issuer).map(str::to_owned),
        is_own: false,
    }
}

async fn ports(Call { server, cluster, .. }: Call) -> Answer<Vec<ServedPort>> {
    let table = ingress::table(&cluster, &server.healthy_rotation());
    // The table has each port of a range on its own.
    let mut written: Vec<_> = cluster
        .served_services()
        .into_iter()
        .flat_map(|(service, spec)| spec.listen.iter().map(move |listen| (service.clone(), listen)))
        .collect();
    written.sort_by_key(|(_, listen)| listen.at);
    let served = written.into_iter().filter_map(|(service, listen)| {
        let port = table.ports.get(&listen.at).filter(|port| port.service == service)?;
        Some(ServedPort { listen: listen.clone(), service, healthy: count(port.replicas.len()) })
    });
    Ok(served.collect())
}

/// Refuses a config whose ports or hosts aren't free or not the deployer's to take, or whose lists of users can't be read.
pub(super) fn check(
    cluster: &Cluster,
    caller: &Caller,
    target: &ProjectSpec,
    seal: &dyn Seal,
) -> Result<(), ApiError> {
    if caller.role.only().is_some() {
        check_new_ports(cluster, target)?;
        check_new_hosts(cluster, caller, target)?;
    }
    let routes = target.services.iter().flat_map(|spec| spec.routes.iter().map(move |route| (spec, route)));
    let lists: BTreeMap<String, _> = routes
        .filter_map(|(spec, route)| ingress::users(cluster, spec, route))
        .map(|it| (it.label, it.value))
        .collect();
    for (secret, sealed) in lists {
        // The nodes say why it can't be decrypted.
        let Ok(value) = seal.open(&secret, &sealed) else { continue };
        basic_auth::users(value.expose()).map_err(|error| {
            ApiError::new(
                Code::BadConfig,
                format!("the secret `{secret}` of `basic-auth` isn't a valid user list"),
            )
            .because(error.to_string())
            .hint("give it a value with `NAME:PASSWORD` on each line: `mill secret set`")
        })?;
    }
    Ok(())
}

/// The ports of the nodes belong to no project: programs of a node trust what answers at its loopback address, and a service that
/// is restarted may find its port taken.
fn check_new_ports(cluster: &Cluster, target: &ProjectSpec) -> Result<(), ApiError> {
    let services =
        cluster.projects.get(&target.name).into_iter().flat_map(|project| project.services.values());
    let deployed: Vec<&PublishedPort> = services.flat_map(|service| &service.spec.listen).collect();
    for wanted in target.services.iter().flat_map(|service| &service.listen) {
        let port = wanted.at;
        let is_same = |had: &&&PublishedPort| {
            had.at == port && had.count == wanted.count && had.only_at() == wanted.only_at()
        };
        let Some(had) = deployed.iter().find(is_same) else {
            return Err(ApiError::new(
                Code::Forbidden,
                format!("this token may not open port {port} on the nodes"),
            )
            .because("the token is project-scoped, and all projects share the nodes' ports")
            .hint(DEPLOY_UNSCOPED));
        };
        if admits_more(wanted, had) {
            let networks: Vec<String> = had.allow_networks.iter().map(ToString::to_string).collect();
            return Err(ApiError::new(
                Code::Forbidden,
                format!("this token may not open port {port} to more networks"),
            )
            .because(format!(
                "a project-scoped token can only narrow its `allow-networks`: {}",
                networks.join(", ")
            ))
            .hint(DEPLOY_UNSCOPED));
        }
    }
    Ok(())
}

/// An empty list admits every client.
fn admits_more(wanted: &PublishedPort, had: &PublishedPort) -> bool {
    if had.allow_networks.is_empty() {
        return false;
    }
    wanted.allow_networks.is_empty()
        || wanted.allow_networks.iter().any(|new| !had.allow_networks.iter().any(|old| old.contains(new)))
}

/// Refuses a host whose requests go to another project's `route "*"` or proxy. [`Cluster::check_hosts`] covers hosts that have a route.
/// This rule isn't in the state machine, which must still accept the deploys in existing Raft logs.
fn check_new_hosts(cluster: &Cluster, caller: &Caller, target: &ProjectSpec) -> Result<(), ApiError> {
    // Beside another project's own proxy, previews have their own rule.
    let is_preview = target.containers().any(|container| container.options.preview);
    let catches = |spec: &ServiceSpec| {
        if is_preview {
            spec.routes.iter().any(|route| route.host == ANY_HOST)
        } else {
            spec.takes_other_hosts()
        }
    };
    if !cluster
        .claimed_services()
        .any(|(service, spec)| catches(spec) && !caller.role.deploys(&service.project))
    {
        return Ok(());
    }
    let open = cluster.deploys.values().filter(|deploy| deploy.outcome.is_none());
    let coming = open.flat_map(|deploy| &deploy.target.services).flat_map(|service| &service.routes);
    let routes = cluster.routes().into_iter().map(|(_, route)| route).chain(coming);
    let known: BTreeSet<&String> = routes.map(|route| &route.host).collect();
    for route in target.services.iter().flat_map(|service| &service.routes) {
        let host = &route.host;
        if !caller.grant.names_host(host)
            && !known.contains(host)
            && !wildcard_above(host).is_some_and(|above| known.contains(&above))
        {
            return Err(ApiError::new(Code::Forbidden, format!("this token may not add the host `{host}`"))
                .because("requests for that host go to the `route \"*\"` or the proxy of a project that the token may not deploy")
                .hint(DEPLOY_UNSCOPED));
        }
    }
    Ok(())
}

/// Refuses a `forward-auth` that would answer every request with 503.
pub(super) fn check_forward_auth(cluster: &Cluster, target: &ProjectSpec) -> Result<(), ApiError> {
    let routes = target.services.iter().flat_map(|service| &service.routes);
    for auth in routes.filter_map(|route| route.rules.forward_auth.as_ref()) {
        let asked = auth.workload(&target.name);
        let has_port = |spec: &ServiceSpec| spec.container.ports.iter().any(|port| port.number == auth.port);
        let (reason, hint) = if !ingress::may_ask(cluster, &target.name, auth) {
            (
                format!("`{asked}` has no public route to that port"),
                "another project's service needs one for `/`, and no protected route",
            )
        } else if asked.project == target.name && !target.service(&asked.name).is_some_and(has_port) {
            (
                format!("the project has no service `{}` that declares port {}", asked.name, auth.port),
                "deploy that service too, with the port in `expose` or `port`",
            )
        } else {
            continue;
        };
        return Err(ApiError::new(Code::BadConfig, format!("`forward-auth` can't ask {}", auth.url()))
            .because(reason)
            .hint(hint));
    }
    Ok(())
}
