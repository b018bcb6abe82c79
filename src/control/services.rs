//! Service addresses: the replicas behind each, and the texts that name them.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::num::NonZeroU16;

use mill_fsm::{Alloc, Cluster};
use mill_model::ports::{MappedPort, Port, Protocol, ServicePort, ServiceTable};
use mill_model::spec::HealthCheck;
use mill_model::template::{Part, ServiceField, ServiceRef, Template};
use mill_model::{ContainerSpec, ProjectName, ServiceSpec, Workload};

use crate::rotation::Rotation;

/// The replicas behind every port of every service. Connections to a port without any are refused at once.
pub fn table(cluster: &Cluster, rotation: &Rotation) -> ServiceTable {
    let mut table = ServiceTable::new();
    for (service, address) in &cluster.addresses {
        let key =
            |port: &Port| ServicePort { address: *address, port: Some(port.number), protocol: port.protocol };
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            table.entry(ServicePort { address: *address, port: None, protocol }).or_default();
        }
        let spec = spec_of(cluster, service);
        for port in spec.into_iter().flat_map(|spec| &spec.container.ports) {
            table.entry(key(port)).or_default();
        }
        // A sidecar's ports are at the address of its owner.
        let owner = spec.and_then(|spec| spec.container.network_owner());
        let owner = owner.map(|name| Workload { project: service.project.clone(), name: name.clone() });
        let replicas = rotation.replicas_for_containers(cluster, owner.as_ref().unwrap_or(service));
        for (port, place) in replicas.iter().flat_map(|alloc| endpoints(cluster, alloc)) {
            table.entry(key(port)).or_default().insert(place);
        }
        // A replica with its own address has every port.
        let first = ServicePort { address: *address, port: None, protocol: Protocol::Tcp };
        for (key, places) in table.range_mut(first..).take_while(|(key, _)| key.address == *address) {
            let port = key.port.map_or(0, NonZeroU16::get);
            places.extend(replicas.iter().filter_map(|alloc| Some(SocketAddrV4::new(alloc.address?, port))));
        }
    }
    table
}

/// Lists the ports of an alloc, each with the address at which the cluster reaches it.
pub fn endpoints<'a>(cluster: &'a Cluster, alloc: &'a Alloc) -> Vec<(&'a Port, SocketAddrV4)> {
    if let Some(address) = unmapped_address(cluster, alloc) {
        let ports =
            cluster.runnables.get(&alloc.version.hash).into_iter().flat_map(|it| &it.container().ports);
        return ports.map(|port| (port, SocketAddrV4::new(address, port.number.get()))).collect();
    }
    let Some(IpAddr::V4(node)) = cluster.nodes.get(&alloc.node).map(mill_fsm::Node::address) else {
        return vec![];
    };
    alloc.status.ports.iter().map(|port| (&port.declared, port_address(node, port))).collect()
}

/// Returns the address at which an alloc's ports have the numbers that its program binds. `None` in mapped mode.
pub fn unmapped_address(cluster: &Cluster, alloc: &Alloc) -> Option<Ipv4Addr> {
    let of_owner = || cluster.allocs.get(alloc.network_of.as_ref()?)?.address;
    alloc.address.or_else(of_owner).or_else(|| {
        let is_host = cluster.runnables.get(&alloc.version.hash)?.container().options.network.is_host();
        match cluster.nodes.get(&alloc.node)?.address() {
            IpAddr::V4(node) if is_host => Some(node),
            _ => None,
        }
    })
}

/// The address at which a replica's port is reached on its node.
fn port_address(node: Ipv4Addr, port: &MappedPort) -> SocketAddrV4 {
    // A program that ignores `PORT` where the kernel maps none listens on a port of its own.
    let seen = port.seen.map(|seen| seen.port());
    SocketAddrV4::new(node, seen.unwrap_or(port.mapped.get()))
}

/// Returns a service as a deploy that is under way will have it, else as it is.
fn spec_of<'a>(cluster: &'a Cluster, service: &Workload) -> Option<&'a ServiceSpec> {
    let new = cluster.active_deploy(&service.project).and_then(|deploy| deploy.target.service(&service.name));
    new.or_else(|| Some(&cluster.projects.get(&service.project)?.services.get(&service.name)?.spec))
}

fn declared<'a>(cluster: &'a Cluster, service: &Workload) -> &'a [Port] {
    spec_of(cluster, service).map_or(&[], |spec| &spec.container.ports)
}

/// Replaces the references to services in a container by their addresses. What can't be found stays, and the node says so.
pub(crate) fn fill_container(cluster: &Cluster, project: &ProjectName, container: &mut ContainerSpec) {
    container.templates_mut().for_each(|template| fill(cluster, project, template));
}

/// The same in a health check.
pub(crate) fn fill_health(cluster: &Cluster, project: &ProjectName, health: &mut HealthCheck) {
    health.probe.templates_mut().iter_mut().for_each(|template| fill(cluster, project, template));
}

fn fill(cluster: &Cluster, project: &ProjectName, template: &mut Template) {
    if !template.parts.iter().any(|part| matches!(part, Part::Service(_))) {
        return;
    }
    let mut parts: Vec<Part> = vec![];
    for part in std::mem::take(&mut template.parts) {
        let part = match &part {
            Part::Service(service) => text_of(cluster, project, service).map_or(part, Part::Text),
            _ => part,
        };
        match (parts.last_mut(), part) {
            // Two texts are never neighbours.
            (Some(Part::Text(before)), Part::Text(text)) => before.push_str(&text),
            (_, part) => parts.push(part),
        }
    }
    template.parts = parts;
}

fn text_of(cluster: &Cluster, project: &ProjectName, service: &ServiceRef) -> Option<String> {
    let project = service.project.as_ref().unwrap_or(project).clone();
    let workload = Workload { project, name: service.name.clone() };
    let address = cluster.addresses.get(&workload)?;
    let ports = declared(cluster, &workload);
    let first = || ports.first().map(|port| port.number);
    Some(match &service.field {
        ServiceField::Address => format!("{address}:{}", first()?),
        ServiceField::Host => address.to_string(),
        ServiceField::Port => first()?.to_string(),
        ServiceField::NamedPort(name) => {
            ports.iter().find(|port| port.name.as_ref() == Some(name))?.number.to_string()
        }
    })
}

#[cfg(test)]
mod tests {
    use mill_fsm::DeployKind;
    use mill_model::spec::EnvVar;

    use super::*;
    use crate::leader::tests::{World, project, service};

    fn reference(field: ServiceField) -> Part {
        Part::Service(ServiceRef { project: None, name: "db".parse().unwrap(), field })
    }

    #[test]
    fn private_replicas_are_reached_at_any_port_and_before_any_is_healthy() {
        let mut world = World::new();
        let peers = crate::networks::tests::private("etcd", 2, &[]);
        world.begin(&project("shop", vec![peers], vec![]), DeployKind::Deploy);
        let places = |world: &World| -> Vec<String> {
            let any_port = table(&world.cluster, &Rotation::default()).pop_first().unwrap().1;
            any_port.iter().map(ToString::to_string).collect()
        };
        let report = |world: &mut World, index: usize, phase| {
            let alloc = world
                .cluster
                .allocs
                .values()
                .find(|it| it.address == Some([172, 16, 0, 2 + u8::try_from(index).unwrap()].into()))
                .unwrap();
            let status = mill_model::AllocStatus {
                phase,
                revision: alloc.status.revision + 1,
                ..alloc.status.clone()
            };
            world
                .apply(mill_fsm::Command::ReportAllocs { node: alloc.node, statuses: vec![status] })
                .unwrap();
        };
        while world.decide() {}
        assert_eq!(places(&world), [""; 0]);
        report(&mut world, 0, mill_model::Phase::Running);
        report(&mut world, 1, mill_model::Phase::Running);
        assert_eq!(places(&world), ["172.16.0.2:0", "172.16.0.3:0"]);
        report(&mut world, 1, mill_model::Phase::Healthy);
        assert_eq!(places(&world), ["172.16.0.3:0"]);
    }

    #[test]
    fn table_has_healthy_replicas_and_texts_have_the_address() {
        let mut world = World::new();
        let mut db = service("db", "db1", 2, &[]);
        db.container.ports =
            vec![Port { name: None, number: 5432.try_into().unwrap(), protocol: Protocol::Tcp }];
        let target = project("shop", vec![db], vec![]);
        world.begin(&target, DeployKind::Deploy);
        let (key, replicas) = table(&world.cluster, &Rotation::default()).pop_last().unwrap();
        assert_eq!((key.port.map(u16::from), replicas.len()), (Some(5432), 0), "nothing serves yet");
        world.settle("shop/db");
        assert_eq!(table(&world.cluster, &Rotation::default())[&key].len(), 2);
        assert!(table(&world.cluster, &Rotation::default())[&ServicePort { port: None, ..key }].is_empty());

        let mut container = target.services[0].container.clone();
        let parts = vec![
            Part::Text("postgres://".into()),
            reference(ServiceField::Address),
            Part::Text("/shop?host=".into()),
            reference(ServiceField::Host),
            Part::AllocId,
            reference(ServiceField::Port),
        ];
        container.env = vec![EnvVar { name: "URL".into(), value: Template { parts } }];
        fill_container(&world.cluster, &target.name, &mut container);
        let address = key.address;
        let text = Part::Text(format!("postgres://{address}:5432/shop?host={address}"));
        assert_eq!(container.env[0].value.parts, [text, Part::AllocId, Part::Text("5432".into())]);
    }
}
