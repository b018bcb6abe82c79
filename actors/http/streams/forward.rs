//! Carries a connection to a container's port over a WebSocket, with the messages of a program that is run there.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use axum::extract::Request;
use axum::response::Response;
use mill_api::exec::{self, ForwardQuery, PROTOCOL};
use mill_api::{ApiError, Code};
use mill_control::services::unmapped_address;
use mill_drivers_runtime::containers::{Containers, ExecSession};
use mill_fsm::{Alloc, Cluster, Command, Runnable};
use mill_model::ports::{MappedPort, Protocol};
use mill_model::{ContainerName, ContainerSpec};
use tokio::time::timeout;

use super::exec::{accept, relay};
use super::replica;
use crate::resources::data_origins;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(exec::FORWARD, open);
}

async fn open(
    Call { server, caller, cluster, head }: Call,
    name: String,
    ForwardQuery { port }: ForwardQuery,
) -> Answer<Response> {
    let request = Request::from_parts(head, axum::body::Body::empty());
    let alloc = replica::any(&server, &cluster, &name, caller.is_passed_on)?;
    caller.may_deploy(&alloc.workload.project)?;
    data_origins::check_access(&cluster, &caller, &alloc.workload.project)?;
    let target = target(&cluster, alloc, port)?;
    if server.is_elsewhere(&cluster, alloc) && !caller.is_passed_on {
        return server.pass_on(&caller, alloc.node, request).await;
    }
    let (upgrade, permit) = accept(&server, request, PROTOCOL).await?;
    let id = alloc.id.clone();
    server.propose(&caller.doing(&format!("port {port} of {id}")), Command::AuditOnly).await?;
    let connected = timeout(
        server.timings.forward_connect_deadline,
        target.connect(&*server.backend.drivers().containers, port),
    )
    .await;
    let session = connected.map_err(Into::into).flatten().map_err(|error: io::Error| {
        ApiError::new(Code::Conflict, format!("{id} doesn't accept connections on port {port}"))
            .because(error.to_string())
            .hint(format!("`mill logs {id}` may say why its program doesn't listen"))
    })?;
    Ok(upgrade.on_upgrade(move |socket| async move {
        relay(&server, caller, socket, (id, session), false).await;
        drop(permit);
    }))
}

/// The place at which the alloc's own node reaches a port.
enum ForwardTarget {
    OnNode(SocketAddr),
    /// A container with its own network namespace, and its address there.
    Inside(ContainerName, Option<Ipv4Addr>),
}

impl ForwardTarget {
    /// Within a namespace the loopback addresses come first, as with `kubectl port-forward`: admin pages often listen only there.
    async fn connect(self, containers: &dyn Containers, port: u16) -> io::Result<ExecSession> {
        let (name, own) = match self {
            Self::OnNode(address) => return ExecSession::connect(address).await,
            Self::Inside(name, own) => (name, own),
        };
        let namespace = containers.open_network(&name).await.map_err(io::Error::other)?;
        let first = ExecSession::connect_within(&namespace, (Ipv4Addr::LOCALHOST, port).into()).await;
        let Err(refusal) = first else { return first };
        for address in own.map(IpAddr::V4).into_iter().chain([Ipv6Addr::LOCALHOST.into()]) {
            if let Ok(session) = ExecSession::connect_within(&namespace, (address, port).into()).await {
                return Ok(session);
            }
        }
        Err(refusal)
    }
}

/// An alloc that shares its node's network has only its own ports.
fn target(cluster: &Cluster, alloc: &Alloc, number: u16) -> Answer<ForwardTarget> {
    let container = cluster.runnables.get(&alloc.version.hash).map(Runnable::container);
    if container.is_some_and(|it| it.options.network.mode.has_own_namespace()) {
        let name = ContainerName { alloc: alloc.id.clone(), incarnation: alloc.status.incarnation };
        return Ok(ForwardTarget::Inside(name, unmapped_address(cluster, alloc)));
    }
    let on_host = container.into_iter().flat_map(ContainerSpec::host_ports);
    let on_host: Vec<_> = on_host.map(|port| MappedPort::new(port.clone(), port.number)).collect();
    let ports =
        || alloc.status.ports.iter().chain(&on_host).filter(|port| port.declared.protocol == Protocol::Tcp);
    let port = ports().find(|port| port.declared.number.get() == number);
    let Some((port, node)) = port.zip(cluster.nodes.get(&alloc.node)) else {
        let known: Vec<String> = ports().map(|port| port.declared.number.to_string()).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(ApiError::new(Code::NotFound, format!("{} has no TCP port {number}", alloc.id))
            .because(format!("it has {known}"))
            .hint(format!("`port {number}` in its config declares it")));
    };
    Ok(ForwardTarget::OnNode(port.reached_at(node.address())))
}
