//! Adds, lists and removes the domains whose records the leader keeps.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use mill_actors::credentials::{DnsAccessError, dns_access};
use mill_api::domains::{self, DomainRequest, ManagedDomain};
use mill_api::endpoint::EmptyAnswer;
use mill_api::{ApiError, Code};
use mill_control::domains::{candidates, ttl_seconds, unnamed_nodes};
use mill_drivers_network::dns_provider::Records;
use mill_drivers_system::error_chain;
use mill_fsm::domain::{self as stored, DomainChange};
use mill_fsm::level::DOMAIN_OWNERSHIP;
use mill_fsm::{Cluster, Command};
use mill_model::domain::{DomainSettings, TTL_SECONDS, normalize};
use mill_model::limits::NODES_MAX;

use crate::lookup;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(domains::LIST, list).serve(domains::ADD, add).serve(domains::REMOVE, remove);
}

async fn list(Call { cluster, .. }: Call) -> Answer<Vec<ManagedDomain>> {
    Ok(cluster.domains.iter().map(|(name, domain)| show(&cluster, name, domain)).collect())
}

/// Answers after the leader's first attempt, unless that takes long.
async fn add(Call { server, caller, cluster, .. }: Call, request: DomainRequest) -> Answer<ManagedDomain> {
    let name = check(&cluster, &request)?;
    let found = replaceable_addresses(&server, &cluster, &name, &request).await?;

    let change = if cluster.level >= DOMAIN_OWNERSHIP {
        DomainChange::Claim(request.settings(), found)
    } else {
        DomainChange::Set(request.settings())
    };
    let set = Command::ChangeDomain(name.clone(), change);
    server
        .write(&caller.doing(&name), set, |now, _| now.domains.get(&name) != cluster.domains.get(&name))
        .await?;
    let has_result = |domain: &stored::Domain| !domain.published.is_empty() || domain.failure.is_some();
    let now = server.reaches(|now| now.domains.get(&name).is_none_or(has_result)).await;
    Ok(show(&now, &name, now.domains.get(&name).ok_or_else(|| unknown(&name))?))
}

async fn remove(Call { server, caller, cluster, .. }: Call, name: String) -> Answer<EmptyAnswer> {
    let name =
        normalize(&name).filter(|name| cluster.domains.contains_key(name)).ok_or_else(|| unknown(&name))?;
    let command = Command::ChangeDomain(name.clone(), DomainChange::Remove);
    server.write(&caller, command, |cluster, _| !cluster.domains.contains_key(&name)).await?;
    Ok(EmptyAnswer {})
}

/// Returns the name in its usual form.
fn check(cluster: &Cluster, request: &DomainRequest) -> Answer<String> {
    let settings = &request.settings();
    let name = normalize(&request.name).ok_or_else(|| {
        ApiError::new(Code::BadRequest, "invalid domain")
            .hint("write a host name such as `shop.example.com`, or a wildcard such as `*.example.com`")
    })?;
    if !TTL_SECONDS.contains(&settings.ttl_seconds) {
        return Err(ApiError::new(Code::BadRequest, "the TTL must be from 1 s to 1 h"));
    }
    if settings.node_addresses.len() > 2 * NODES_MAX {
        return Err(ApiError::new(Code::BadRequest, "too many addresses"));
    }
    for named in &settings.node_addresses {
        lookup::node(cluster, &named.node)?;
        let address = named.address;
        if address.is_unspecified() || address.is_multicast() || address == Ipv4Addr::BROADCAST {
            return Err(ApiError::new(Code::BadRequest, format!("clients can't connect to {address}"))
                .hint(format!("name the public address of {}", named.node)));
        }
    }
    if cluster.is_rehearsal {
        return Err(ApiError::new(Code::Conflict, "a rehearsal changes no DNS records"));
    }
    if let Some(host) = cluster.host_hidden_by(&name) {
        return Err(ApiError::new(Code::Conflict, format!("{host} would stop resolving"))
            .because("it relies on a wildcard, and none answers for a name that has records below it")
            .hint(format!("run `mill domain add {host}` first")));
    }
    if candidates(cluster, settings).is_empty() {
        return Err(ApiError::new(Code::Conflict, "no node has an address that clients can reach")
            .hint("name the addresses with `--address NODE=IP`"));
    }
    Ok(name)
}

/// Returns the name's present addresses. One that is no node's needs consent: it may be a load balancer's, or the public one of a node
/// that knows only its private address.
async fn replaceable_addresses(
    server: &Server,
    cluster: &Cluster,
    name: &str,
    request: &DomainRequest,
) -> Answer<BTreeSet<IpAddr>> {
    let drivers = server.backend.drivers();
    let unreadable = |error: &dyn std::error::Error| {
        ApiError::new(Code::Conflict, format!("the records of {name} can't be read"))
            .because(error_chain(error))
    };
    let access = dns_access(cluster, &*drivers.seal).map_err(|error| match error {
        DnsAccessError::NoProvider => unreadable(&error)
            .hint("set one with `mill cert issuer letsencrypt --dns-provider PROVIDER --dns-key-file FILE`"),
        DnsAccessError::Key(_) => unreadable(&error),
    })?;
    let Records { addresses: present, alias } =
        drivers.dns_records.read(&access, name).await.map_err(|error| unreadable(&error))?;

    let own: BTreeSet<IpAddr> =
        candidates(cluster, &request.settings()).into_iter().map(|(_, it)| it).collect();
    if let Some(target) = alias.filter(|target| !request.replace && !cluster.keeps_records_of(target)) {
        let behind = drivers.dns_records.read(&access, &target).await.unwrap_or_default().addresses;
        if behind.is_empty() || !behind.is_subset(&own) {
            return Err(ApiError::new(Code::Conflict, format!("{name} is an alias of {target}"))
                .because("its own CNAME record or a wildcard's sends its clients there")
                .hint("delete its own CNAME record if it has one; `--replace` overrides a wildcard's"));
        }
    }
    let is_published =
        cluster.domains.get(name).is_some_and(|it| !it.published.is_empty() && it.owns(&present));
    if request.replace || present.is_subset(&own) || is_published {
        return Ok(present);
    }
    let list =
        |addresses: &BTreeSet<IpAddr>| addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
    Err(ApiError::new(
        Code::Conflict,
        format!("{name} points at {}, which no node is known by", list(&(&present - &own))),
    )
    .because(format!("it would get only {}", list(&own)))
    .hint(
        "name the nodes' public addresses with `--address NODE=IP`, or remove those records with `--replace`",
    ))
}

fn unknown(name: &str) -> ApiError {
    ApiError::new(Code::NotFound, format!("there is no domain `{name:.253}`"))
        .hint("`mill domain list` lists the domains")
}

fn show(cluster: &Cluster, name: &str, domain: &stored::Domain) -> ManagedDomain {
    ManagedDomain {
        name: name.to_owned(),
        settings: DomainSettings {
            ttl_seconds: ttl_seconds(cluster, &domain.settings),
            ..domain.settings.clone()
        },
        nodes_without_address: unnamed_nodes(cluster, &domain.settings).into_iter().cloned().collect(),
        addresses: domain.published.clone(),
        failure: domain.failure.clone(),
    }
}
