//! Routes on the wire and on the plane's disk.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use mill_model::Workload;
use mill_model::ingress::{IngressHost, IngressPath, IngressTable, SealedCertificate};
use mill_model::traffic::Traffic;
use mill_rpc::v1;

use super::UnreadableTables;

type Read<T> = Result<T, UnreadableTables>;

pub(super) fn write(table: &IngressTable) -> v1::Ingress {
    let path = |(prefix, path): (&String, &Arc<IngressPath>)| v1::IngressPath {
        prefix: prefix.clone(),
        project: path.service.project.to_string(),
        service: path.service.name.to_string(),
        websocket: path.websocket,
        h2c: path.h2c,
        https_off: path.https_off,
        replicas: path.replicas.iter().map(ToString::to_string).collect(),
    };
    let certificate = |certificate: &SealedCertificate| v1::SealedCertificate {
        chain: certificate.chain.to_string(),
        key: certificate.key.to_vec().into(),
    };
    let host = |(name, host): (&String, &IngressHost)| v1::IngressHost {
        name: name.clone(),
        paths: host.paths.iter().map(path).collect(),
        certificate: host.certificate.as_ref().map(certificate),
    };
    v1::Ingress {
        hosts: table.hosts.iter().map(host).collect(),
        acme_thumbprint: table.acme_thumbprint.clone(),
        trusted_proxies: table.trusted_proxies.iter().map(ToString::to_string).collect(),
    }
}

pub(super) fn read(message: &v1::Ingress) -> Read<IngressTable> {
    let path = |path: &v1::IngressPath| {
        let service =
            Workload { project: text(&path.project, "project")?, name: text(&path.service, "service")? };
        let replicas = path.replicas.iter().map(|address| text(address, "address")).collect::<Read<_>>()?;
        let v1::IngressPath { websocket, h2c, https_off, .. } = *path;
        let found = IngressPath { service, websocket, h2c, https_off, replicas };
        Ok((path.prefix.clone(), Arc::new(found)))
    };
    let certificate = |certificate: &v1::SealedCertificate| SealedCertificate {
        chain: certificate.chain.as_str().into(),
        key: certificate.key.to_vec().into(),
    };
    let host = |host: &v1::IngressHost| {
        let paths = host.paths.iter().map(path).collect::<Read<_>>()?;
        let certificate = host.certificate.as_ref().map(certificate);
        Ok((host.name.clone(), IngressHost { paths, certificate }))
    };
    let hosts = message.hosts.iter().map(host).collect::<Read<_>>()?;
    let trusted_proxies =
        message.trusted_proxies.iter().map(|network| text(network, "network")).collect::<Read<_>>()?;
    Ok(IngressTable { hosts, acme_thumbprint: message.acme_thumbprint.clone(), trusted_proxies })
}

fn text<T: FromStr>(text: &str, field: &'static str) -> Read<T> {
    text.parse().map_err(|_| UnreadableTables::Ingress { field })
}

pub(super) fn write_traffic(traffic: BTreeMap<Workload, Traffic>) -> v1::TrafficResponse {
    let service = |(service, traffic): (Workload, Traffic)| v1::ServiceTraffic {
        project: service.project.to_string(),
        service: service.name.to_string(),
        responses: traffic.responses.to_vec(),
        durations: traffic.durations.to_vec(),
        total_us: u64::try_from(traffic.total.as_micros()).unwrap_or(u64::MAX),
    };
    v1::TrafficResponse { services: traffic.into_iter().map(service).collect() }
}

/// Reads the traffic figures. Entries that can't be read, because the data plane is of another version, are left out.
pub(crate) fn read_traffic(message: &v1::TrafficResponse) -> BTreeMap<Workload, Traffic> {
    let service = |told: &v1::ServiceTraffic| {
        let service = Workload { project: told.project.parse().ok()?, name: told.service.parse().ok()? };
        let traffic = Traffic {
            responses: told.responses.as_slice().try_into().ok()?,
            durations: told.durations.as_slice().try_into().ok()?,
            total: Duration::from_micros(told.total_us),
        };
        Some((service, traffic))
    };
    message.services.iter().filter_map(service).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_read_back_what_was_written() {
        let service = Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
        let replicas = ["10.99.0.1:20000".parse().unwrap(), "10.99.0.2:20001".parse().unwrap()].into();
        let path = IngressPath { service, websocket: true, h2c: false, https_off: true, replicas };
        let certificate = SealedCertificate { chain: "chain".into(), key: [1, 2].as_slice().into() };
        let host =
            IngressHost { paths: [("/".to_owned(), Arc::new(path))].into(), certificate: Some(certificate) };
        let table = IngressTable {
            hosts: [("shop.test".to_owned(), host)].into(),
            acme_thumbprint: Some("thumb".to_owned()),
            trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()],
        };
        let mut wire = write(&table);
        assert_eq!(read(&wire).unwrap(), table);
        wire.hosts[0].paths[0].replicas[0] = "nowhere".to_owned();
        assert_eq!(
            read(&wire).unwrap_err().to_string(),
            "the routes have a field `address` that makes no sense"
        );
    }
}
