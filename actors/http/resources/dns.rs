//! Explains what the name server answers a container. The answer comes from the table that the name servers get.

use std::net::Ipv4Addr;

use mill_api::dns::{DnsAnswer, DnsQuery, DnsRecord, DnsSource};
use mill_api::names::closest;
use mill_api::{ApiError, Code};
use mill_control::isolation::closed_services;
use mill_control::rotation::Rotation;
use mill_control::{dns, services};
use mill_fsm::Cluster;
use mill_model::dns::{self as model, DOMAIN, DnsTable, Lookup};
use mill_model::isolation::Callers;
use mill_model::{ProjectName, Workload};

use crate::lookup;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(mill_api::dns::EXPLAIN, explain);
}

/// RFC 1035 §2.3.4, without the dot at the end.
const NAME_BYTES_MAX: usize = 253;

async fn explain(Call { server, cluster, .. }: Call, query: DnsQuery) -> Answer<DnsAnswer> {
    if let Some(name) = &query.project {
        lookup::project(&cluster, name)?;
    }
    answer(&cluster, &server.healthy_rotation(), &query)
}

fn answer(cluster: &Cluster, rotation: &Rotation, query: &DnsQuery) -> Result<DnsAnswer, ApiError> {
    let (asked, table) = (read_name(&query.name)?, dns::table(cluster, rotation, None));
    let mut notes = vec![];
    let name = match completed(cluster, &table, &asked, query)? {
        Some((name, of)) => {
            let whose = of.map_or_else(
                || "containers".to_owned(),
                |project| format!("containers of project `{project}`"),
            );
            notes.push(format!("{whose} expand `{asked}` to this name"));
            name
        }
        None => asked,
    };
    let (source, records) = match table.find(&name) {
        Lookup::Found(records) => (DnsSource::Cluster, records.iter().map(record).collect()),
        Lookup::Missing => (DnsSource::Missing, vec![]),
        Lookup::Foreign => (DnsSource::Forwarded, vec![]),
    };
    let is_called = |service: &&Workload| dns::names(service).contains(&name);
    match (source, cluster.addresses.keys().find(is_called)) {
        (DnsSource::Cluster, Some(service)) => notes.extend(about_service(cluster, rotation, service)),
        (DnsSource::Cluster, None) if records.is_empty() => {
            notes.push("it has no address: other names are below it, or its service was removed".to_owned());
        }
        (DnsSource::Cluster, None) => {}
        (_, Some(service)) => notes.push(format!(
            "it is an ingress host of the project; the service is `{}`",
            dns::service_name(service)
        )),
        (DnsSource::Missing, None) => {
            notes.push("the query isn't forwarded to other name servers".to_owned());
        }
        (DnsSource::Forwarded, None) => {
            notes.push(
                "the query is forwarded to the name servers in `/etc/resolv.conf` of the container's node"
                    .to_owned(),
            );
        }
    }
    if source != DnsSource::Cluster {
        let known = cluster
            .addresses
            .keys()
            .flat_map(|service| dns::names(service).into_iter().chain([service.name.to_string()]));
        let near = closest(&name, known).into_iter().filter(|near| *near != name);
        // A container finds the services of other projects only with their project's name.
        let elsewhere = cluster.addresses.keys().filter(|service| service.name.as_str() == name);
        let elsewhere = elsewhere.map(|service| format!("{name}.{}", service.project));
        notes.extend(near.chain(elsewhere).map(|near| format!("did you mean `{near}`?")));
    }
    Ok(DnsAnswer { name, source, records, notes })
}

/// A name as the table has it. An address is asked for by its name below `in-addr.arpa`.
fn read_name(typed: &str) -> Result<String, ApiError> {
    if let Ok(address) = typed.parse::<Ipv4Addr>() {
        return Ok(dns::reverse_name(address));
    }
    let name = typed.strip_suffix('.').unwrap_or(typed).to_ascii_lowercase();
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) {
        return Ok(name);
    }
    Err(ApiError::new(Code::BadRequest, "invalid DNS name")
        .because("a name has labels of letters, digits, `-` and `_`, separated by dots")
        .hint("leave out scheme and port; the service `shop/db` is `db.shop`"))
}

/// The name that a container finds in the domains of its `resolv.conf`, with the project whose domain that is. `None`: there is
/// none, or it isn't looked for.
fn completed<'a>(
    cluster: &'a Cluster,
    table: &DnsTable,
    asked: &str,
    query: &'a DnsQuery,
) -> Result<Option<(String, Option<&'a ProjectName>)>, ApiError> {
    let has = |name: &str| matches!(table.find(name), Lookup::Found(records) if !records.is_empty());
    if query.name.ends_with('.') || asked.contains('.') && has(asked) {
        return Ok(None);
    }
    let projects =
        cluster.projects.keys().filter(|project| query.project.as_ref().is_none_or(|only| only == *project));
    let within = projects.map(|project| (format!("{asked}.{project}.{DOMAIN}"), Some(project)));
    let mut found: Vec<_> = within.filter(|(name, _)| has(name)).collect();
    if found.len() > 1 {
        let names: Vec<String> = found.into_iter().map(|(name, _)| name).collect();
        return Err(ApiError::new(
            Code::Ambiguous,
            format!("`{asked}` resolves to a different service in each project"),
        )
        .because(format!("there are {}", names.join(", ")))
        .hint("choose the project of the querying container with `--project`"));
    }
    let in_domain = format!("{asked}.{DOMAIN}");
    // The short name of a website isn't the table's, and the node's name servers know it.
    let is_website = cluster.addresses.keys().any(|service| dns::names(service).contains(&asked.to_owned()));
    Ok(found.pop().or_else(|| (has(&in_domain) && !is_website).then_some((in_domain, None))))
}

fn about_service(cluster: &Cluster, rotation: &Rotation, service: &Workload) -> Vec<String> {
    let address = cluster.addresses.get(service);
    let ports =
        services::table(cluster, rotation).into_iter().filter(|(port, _)| Some(&port.address) == address);
    let is_private = cluster.allocs_of(service).any(|alloc| alloc.is_live() && alloc.address.is_some());
    let mut notes: Vec<String> = ports
        .filter(|_| !is_private)
        .filter_map(|(port, replicas)| {
            let at = format!("port {}/{} of `{service}`", port.port?, port.protocol);
            Some(match replicas.len() {
                0 => format!("{at} has no healthy replica, and refuses connections: `mill why {service}`"),
                1 => format!("{at} leads to 1 healthy replica"),
                count => format!("{at} leads to {count} healthy replicas"),
            })
        })
        .collect();
    if is_private {
        notes.push(format!(
            "every port of `{service}` leads to a healthy replica, or to a running one if none is healthy"
        ));
    } else if notes.is_empty() {
        notes.push(format!(
            "no healthy replica of `{service}` listens on all addresses, so connections are refused"
        ));
    }
    if let Some(callers) = closed_services(cluster).get(service) {
        let has_project = callers.contains(&Callers::Project(service.project.clone()));
        let named =
            callers.iter().filter(|callers| !has_project || **callers != Callers::One(service.clone()));
        let callers: Vec<String> = named.map(ToString::to_string).collect();
        notes.push(format!("only containers of {} may connect", callers.join(", ")));
    }
    notes
}

fn record(record: &model::DnsRecord) -> DnsRecord {
    let (kind, value) = match record {
        model::DnsRecord::Address(address) => ("A", address.to_string()),
        model::DnsRecord::Replica { host, port } => ("SRV", format!("{host}:{port}")),
        model::DnsRecord::Name(name) => ("PTR", name.clone()),
    };
    DnsRecord { kind: kind.to_owned(), value }
}
