//! Carries a connection to a container's port over a WebSocket, with the messages of a program that is run there.

use std::net::SocketAddr;

use axum::extract::Request;
use axum::response::Response;
use mill_api::exec::{self, ForwardQuery, PROTOCOL};
use mill_api::{ApiError, Code};
use mill_control::services::{endpoints, unmapped_address};
use mill_drivers::containers::ExecSession;
use mill_fsm::{Alloc, Cluster, Command};
use mill_model::ports::Protocol;
use tokio::time::timeout;

use super::exec::{accept, relay};
use super::replica;
use crate::backend::Backend;
use crate::http::router::{Answer, Call, Router};

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(exec::FORWARD, open);
}

async fn open<B: Backend>(
    Call { server, caller, cluster, head }: Call<B>,
    name: String,
    ForwardQuery { port }: ForwardQuery,
) -> Answer<Response> {
    let request = Request::from_parts(head, axum::body::Body::empty());
    let alloc = replica::any(&server, &cluster, &name, caller.is_passed_on)?;
    caller.may_deploy(&alloc.workload.project)?;
    let address = address(&cluster, alloc, port)?;
    if server.is_elsewhere(&cluster, alloc) && !caller.is_passed_on {
        return server.pass_on(&caller, alloc.node, request).await;
    }
    let (upgrade, permit) = accept(&server, request, PROTOCOL).await?;
    let id = alloc.id.clone();
    server.propose(&caller.doing(&format!("port {port} of {id}")), Command::AuditOnly).await?;
    let connected = timeout(server.timings.forward_connect_deadline, ExecSession::connect(address)).await;
    let session = connected.map_err(Into::into).flatten().map_err(|error: std::io::Error| {
        ApiError::new(Code::Conflict, format!("{id} takes no connection at port {port}"))
            .because(error.to_string())
            .hint(format!("`mill logs {id}` may say why its program doesn't listen"))
    })?;
    Ok(upgrade.on_upgrade(move |socket| async move {
        relay(&server, caller, socket, (id, session), false).await;
        drop(permit);
    }))
}

/// The address at which the alloc's own node reaches a port. In mapped mode only the alloc's own ports have one, though it shares
/// the node's network.
fn address(cluster: &Cluster, alloc: &Alloc, number: u16) -> Answer<SocketAddr> {
    if let Some(address) = alloc.address {
        return Ok((address, number).into());
    }
    if let Some(node) = cluster.nodes.get(&alloc.node).filter(|_| unmapped_address(cluster, alloc).is_some())
    {
        let declared = endpoints(cluster, alloc);
        // The node's other ports aren't the alloc's.
        if declared.iter().any(|(port, _)| port.protocol == Protocol::Tcp && port.number.get() == number) {
            return Ok((node.address(), number).into());
        }
    }
    let ports = || alloc.status.ports.iter().filter(|port| port.declared.protocol == Protocol::Tcp);
    let port = ports().find(|port| port.declared.number.get() == number);
    let Some((port, node)) = port.zip(cluster.nodes.get(&alloc.node)) else {
        let known: Vec<String> = ports().map(|port| port.declared.number.to_string()).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(ApiError::new(Code::NotFound, format!("{} has no TCP port {number}", alloc.id))
            .because(format!("it has {known}"))
            .hint(format!("`port {number}` in its config declares it")));
    };
    Ok(port.seen.unwrap_or(SocketAddr::new(node.address(), port.mapped.get())))
}
