//! Routes on the wire and on the plane's disk.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_network::ingress::PortOutcome;
use mill_model::ingress::{
    IngressHost, IngressPath, IngressPort, IngressTable, SealedCertificate, SealedSecret,
};
use mill_model::maintenance::Maintenance;
use mill_model::ports::Protocol;
use mill_model::route::{NodePort, PublishedPort, Route, RouteRules};
use mill_model::traffic::{IngressTraffic, Traffic};
use mill_model::{ProjectName, Workload};
use mill_rpc::v1;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::UnreadableTables;

type Read<T> = Result<T, UnreadableTables>;

pub(super) fn write(table: &IngressTable) -> v1::Ingress {
    let certificate = |certificate: &SealedCertificate| v1::SealedCertificate {
        name: certificate.name.clone(),
        chain: certificate.chain.to_string(),
        key: certificate.key.to_vec().into(),
    };
    let host = |(name, host): (&String, &IngressHost)| v1::IngressHost {
        name: name.clone(),
        paths: host.paths.values().map(|path| write_path(path)).collect(),
        certificate: host.certificate.as_ref().map(certificate),
    };
    let port = |port: &Arc<IngressPort>| v1::IngressPort {
        project: port.service.project.to_string(),
        service: port.service.name.to_string(),
        // A plane that knows no `addresses` must not open the port on all.
        published: json!(PublishedPort {
            loopback: port.published.loopback || !port.published.addresses.is_empty(),
            ..port.published.clone()
        })
        .to_string(),
        replicas: port.replicas.iter().map(ToString::to_string).collect(),
    };
    let maintenance = |(project, page): (&ProjectName, &Arc<Maintenance>)| v1::IngressMaintenance {
        project: project.to_string(),
        maintenance: json!(page.as_ref()).to_string(),
    };
    v1::Ingress {
        hosts: table.hosts.iter().map(host).collect(),
        acme_thumbprint: table.acme_thumbprint.clone(),
        trusted_proxies: table.trusted_proxies.iter().map(ToString::to_string).collect(),
        traced_per_million: table.traced_per_million,
        is_draining: table.is_draining,
        container_network: table.container_network.map(|range| range.to_string()),
        ports: table.ports.values().map(port).collect(),
        maintenance: table.maintenance.iter().map(maintenance).collect(),
    }
}

fn write_path(path: &IngressPath) -> v1::IngressPath {
    let Route { websocket, h2c, https_off, port, ref rules, .. } = path.route;
    let all = path.replicas.iter().map(ToString::to_string).collect();
    let mut lists = v1::IngressPath::default();
    if rules.forward_auth.is_some() {
        lists.replicas_behind_auth = all;
    } else if rules.is_guarded() {
        lists.guarded_replicas = all;
    } else {
        lists.replicas = all;
    }
    let users = |secret: &SealedSecret| v1::SealedSecret {
        label: secret.label.clone(),
        value: secret.value.to_vec().into(),
    };
    v1::IngressPath {
        prefix: path.route.path.clone(),
        project: path.service.project.to_string(),
        service: path.service.name.to_string(),
        websocket,
        h2c,
        https_off,
        port: port.get().into(),
        rules: if rules.is_empty() { String::new() } else { json!(rules).to_string() },
        users: path.users.as_ref().map(users),
        auth_replicas: path.auth_replicas.iter().map(ToString::to_string).collect(),
        ..lists
    }
}

pub(super) fn read(message: &v1::Ingress) -> Read<IngressTable> {
    let host = |host: &v1::IngressHost| {
        let path = |path: &v1::IngressPath| Ok((path.prefix.clone(), Arc::new(read_path(&host.name, path)?)));
        let certificate = host.certificate.as_ref().map(|certificate| SealedCertificate {
            name: if certificate.name.is_empty() { host.name.clone() } else { certificate.name.clone() },
            chain: certificate.chain.as_str().into(),
            key: certificate.key.to_vec().into(),
        });
        let paths = host.paths.iter().map(path).collect::<Read<_>>()?;
        Ok((host.name.clone(), IngressHost { paths, certificate }))
    };
    let port = |port: &v1::IngressPort| {
        let mut published: PublishedPort = from_json(&port.published, "published")?;
        published.loopback &= published.addresses.is_empty();
        let (service, replicas) = (service(&port.project, &port.service)?, replicas(&port.replicas)?);
        Ok((published.at, Arc::new(IngressPort { service, published, replicas })))
    };
    let maintenance = |it: &v1::IngressMaintenance| {
        Ok((text(&it.project, "project")?, Arc::new(from_json(&it.maintenance, "maintenance")?)))
    };
    Ok(IngressTable {
        maintenance: message.maintenance.iter().map(maintenance).collect::<Read<_>>()?,
        hosts: message.hosts.iter().map(host).collect::<Read<_>>()?,
        acme_thumbprint: message.acme_thumbprint.clone(),
        trusted_proxies: message
            .trusted_proxies
            .iter()
            .map(|network| text(network, "network"))
            .collect::<Read<_>>()?,
        traced_per_million: message.traced_per_million,
        is_draining: message.is_draining,
        container_network: message
            .container_network
            .as_ref()
            .map(|range| text(range, "network"))
            .transpose()?,
        ports: message.ports.iter().map(port).collect::<Read<_>>()?,
    })
}

fn read_path(host: &str, path: &v1::IngressPath) -> Read<IngressPath> {
    let v1::IngressPath { websocket, h2c, https_off, .. } = *path;
    let rules = if path.rules.is_empty() { RouteRules::default() } else { from_json(&path.rules, "rules")? };
    // Daemons of earlier versions don't tell it. The plane goes by the addresses of the replicas.
    let port = u16::try_from(path.port).ok().and_then(NonZeroU16::new).unwrap_or(NonZeroU16::MAX);
    let route = Route { websocket, h2c, https_off, rules, ..Route::new(host, &path.prefix, port) };
    let auth_replicas = replicas(path.auth_replicas.iter())?;
    let replicas =
        replicas(path.replicas.iter().chain(&path.guarded_replicas).chain(&path.replicas_behind_auth))?;
    let users = path
        .users
        .as_ref()
        .map(|secret| SealedSecret { label: secret.label.clone(), value: secret.value.to_vec().into() });
    Ok(IngressPath {
        users,
        auth_replicas,
        ..IngressPath::new(service(&path.project, &path.service)?, route, replicas)
    })
}

fn service(project: &str, name: &str) -> Read<Workload> {
    Ok(Workload { project: text(project, "project")?, name: text(name, "service")? })
}

fn replicas<'a>(all: impl IntoIterator<Item = &'a String>) -> Read<BTreeSet<SocketAddrV4>> {
    all.into_iter().map(|address| text(address, "address")).collect()
}

fn from_json<T: DeserializeOwned>(text: &str, field: &'static str) -> Read<T> {
    serde_json::from_str(text).map_err(|_| UnreadableTables::Ingress { field })
}

fn text<T: FromStr>(text: &str, field: &'static str) -> Read<T> {
    text.parse().map_err(|_| UnreadableTables::Ingress { field })
}

pub(super) fn write_traffic(traffic: IngressTraffic) -> v1::TrafficResponse {
    let service = |(service, traffic): (Workload, Traffic)| v1::ServiceTraffic {
        project: service.project.to_string(),
        service: service.name.to_string(),
        responses: traffic.responses.to_vec(),
        durations: traffic.durations.to_vec(),
        total_us: u64::try_from(traffic.total.as_micros()).unwrap_or(u64::MAX),
    };
    let route = |(route, traffic): (String, Traffic)| v1::RouteTraffic {
        route,
        responses: traffic.responses.to_vec(),
        durations: traffic.durations.to_vec(),
    };
    let replica = |(address, traffic): (SocketAddrV4, Traffic)| v1::ReplicaTraffic {
        address: address.to_string(),
        responses: traffic.responses.to_vec(),
        durations: traffic.durations.to_vec(),
    };
    let IngressTraffic { services, routes, replicas } = traffic;
    v1::TrafficResponse {
        replicas: replicas.into_iter().map(replica).collect(),
        services: services.into_iter().map(service).collect(),
        routes: routes.into_iter().map(route).collect(),
    }
}

/// Reads the traffic figures. Entries that can't be read, because the data plane is of another version, are left out.
pub fn read_traffic(message: &v1::TrafficResponse) -> IngressTraffic {
    let counts = |responses: &[u64], durations: &[u64], total| {
        Some(Traffic { responses: responses.try_into().ok()?, durations: durations.try_into().ok()?, total })
    };
    let of_service = |told: &v1::ServiceTraffic| {
        let traffic = counts(&told.responses, &told.durations, Duration::from_micros(told.total_us))?;
        Some((service(&told.project, &told.service).ok()?, traffic))
    };
    let of_route = |told: &v1::RouteTraffic| {
        Some((told.route.clone(), counts(&told.responses, &told.durations, Duration::ZERO)?))
    };
    let of_replica = |told: &v1::ReplicaTraffic| {
        Some((told.address.parse().ok()?, counts(&told.responses, &told.durations, Duration::ZERO)?))
    };
    IngressTraffic {
        replicas: message.replicas.iter().filter_map(of_replica).collect(),
        services: message.services.iter().filter_map(of_service).collect(),
        routes: message.routes.iter().filter_map(of_route).collect(),
    }
}

pub(super) fn write_port(
    PortOutcome { port, failure, lacks_address, addresses }: PortOutcome,
) -> v1::PortOutcome {
    v1::PortOutcome {
        number: port.number.get().into(),
        is_udp: port.protocol == Protocol::Udp,
        failure,
        lacks_address,
        addresses: addresses.iter().map(ToString::to_string).collect(),
    }
}

pub fn read_port(message: v1::PortOutcome) -> Option<PortOutcome> {
    let number = NonZeroU16::new(message.number.try_into().ok()?)?;
    let protocol = if message.is_udp { Protocol::Udp } else { Protocol::Tcp };
    Some(PortOutcome {
        port: NodePort { number, protocol },
        failure: message.failure,
        lacks_address: message.lacks_address,
        addresses: message.addresses.iter().filter_map(|address| address.parse().ok()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use mill_model::ports::Protocol;
    use mill_model::route::NodePort;

    use super::*;

    #[test]
    fn routes_read_back_what_was_written() {
        let service = Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
        let replicas: BTreeSet<_> =
            ["10.99.0.1:20000".parse().unwrap(), "10.99.0.2:20001".parse().unwrap()].into();
        let port = 53.try_into().unwrap();
        let rules = RouteRules {
            basic_auth: Some("users".to_owned()),
            timeout: Some(Duration::from_secs(5)),
            ..RouteRules::default()
        };
        let route = Route { websocket: true, https_off: true, rules, ..Route::new("shop.test", "/", port) };
        let users = Some(SealedSecret { label: "shop/users".to_owned(), value: [3].into() });
        let path = IngressPath { users, ..IngressPath::new(service.clone(), route, replicas.clone()) };
        let certificate =
            SealedCertificate { name: "*.test".to_owned(), chain: "chain".into(), key: [1, 2].into() };
        let host =
            IngressHost { paths: [("/".to_owned(), Arc::new(path))].into(), certificate: Some(certificate) };
        let at = NodePort { number: port, protocol: Protocol::Udp };
        let published = PublishedPort { loopback: true, ..PublishedPort::new(at, port) };
        let table = IngressTable {
            container_network: "172.16.0.0/16".parse().ok(),
            hosts: [("shop.test".to_owned(), host)].into(),
            acme_thumbprint: Some("thumb".to_owned()),
            trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()],
            traced_per_million: 5,
            is_draining: true,
            maintenance: [(
                service.project.clone(),
                Arc::new(Maintenance { message: Some("soon".to_owned()), ..Maintenance::default() }),
            )]
            .into(),
            ports: [(at, Arc::new(IngressPort { service, published, replicas }))].into(),
        };
        let mut wire = write(&table);
        assert_eq!(read(&wire).unwrap(), table);
        assert!(wire.hosts[0].paths[0].replicas.is_empty(), "a plane that knows no rules has none to ask");
        wire.hosts[0].paths[0].guarded_replicas[0] = "nowhere".to_owned();
        assert_eq!(read(&wire).unwrap_err().to_string(), "the routes have an invalid field `address`");
    }
}
