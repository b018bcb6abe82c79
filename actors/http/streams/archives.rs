//! Copies files into and out of containers over WebSockets (`mill_api::archives`).

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::Request;
use axum::extract::ws::{Message, WebSocket};
use axum::response::Response;
use mill_api::archives::{self, ArchiveTold, CopyQuery, PROTOCOL};
use mill_api::{ApiError, Code};
use mill_drivers_storage::tree::{self, Ownership, TreeWriter, Walk, archive};
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::{Alloc, Cluster, Command};
use mill_model::{Bytes, ContainerName};
use tokio::time::timeout;

use super::exec::{accept, close_with};
use super::{exited_files, replica};
use crate::caller::Caller;
use crate::resources::data_origins;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(archives::COPY, copy);
}

async fn copy(
    Call { server, caller, cluster, head }: Call,
    name: String,
    query: CopyQuery,
) -> Answer<Response> {
    let request = Request::from_parts(head, axum::body::Body::empty());
    let (alloc, is_running) = match replica::only(&server, &cluster, &name) {
        Err(error) if error.code == Code::Conflict && !query.upload => {
            (replica::exited(&server, &cluster, &name).ok_or(error)?, false)
        }
        running => (running?, true),
    };
    caller.may_deploy(&alloc.workload.project)?;
    data_origins::check_access(&cluster, &caller, &alloc.workload.project)?;
    if server.is_elsewhere(&cluster, alloc) && !caller.is_passed_on {
        return server.pass_on(&caller, alloc.node, request).await;
    }
    let (upgrade, permit) = accept(&server, request, PROTOCOL).await?;
    let container = ContainerName { alloc: alloc.id.clone(), incarnation: alloc.status.incarnation };
    let direction = if query.upload { "to" } else { "from" };
    server.propose(&caller.doing(&format!("{direction} {}", query.path)), Command::AuditOnly).await?;
    let alloc = std::sync::Arc::clone(alloc);
    Ok(upgrade.on_upgrade(async move |mut socket| {
        let work = async {
            if is_running {
                copy_files(&server, &mut socket, &container, query).await
            } else {
                copy_from_exited(&server, &mut socket, &cluster, &alloc, &query).await
            }
        };
        let explain = |error: io::Error| {
            let code = if error.kind() == io::ErrorKind::NotFound { Code::NotFound } else { Code::Conflict };
            let hint = if is_running {
                format!(
                    "paths begin at the container's `/`; `mill exec {} -- ls -l PATH` shows what is there",
                    alloc.id
                )
            } else {
                "paths begin at the container's `/`; copy each volume on its own, or start the service"
                    .to_owned()
            };
            ApiError::new(code, format!("the files can't be copied {direction} {}", alloc.id))
                .because(error.to_string())
                .hint(hint)
        };
        let copied = while_allowed(&server, caller, work).await.and_then(|copied| copied.map_err(explain));
        finish(&server, socket, copied).await;
        drop(permit);
    }))
}

async fn copy_files(
    server: &Server,
    socket: &mut WebSocket,
    container: &ContainerName,
    query: CopyQuery,
) -> io::Result<u64> {
    let root = server
        .backend
        .drivers()
        .containers
        .open_root(container)
        .await
        .map_err(|error| io::Error::other(error_chain(&error)))?;
    let path = Path::new("/").join(&query.path);
    if !query.upload {
        return send(socket, off_thread(move || tree::source(&root, &path)).await??).await;
    }
    let (directory, rename) = off_thread(move || tree::destination(&root, &path, query.contents)).await??;
    let owner = directory.metadata()?;
    let ownership = if query.keep_owners {
        Ownership::Exact
    } else {
        Ownership::Given { uid: owner.uid(), gid: owner.gid() }
    };
    let done = AtomicU64::new(0);
    receive(server, socket, (TreeWriter::new(directory, ownership).keeping_root(), rename), &done).await?;
    Ok(done.into_inner())
}

async fn copy_from_exited(
    server: &Server,
    socket: &mut WebSocket,
    cluster: &Cluster,
    alloc: &Alloc,
    query: &CopyQuery,
) -> io::Result<u64> {
    let (walk, _mounted) =
        exited_files::source(server, cluster, alloc, Path::new("/").join(&query.path)).await?;
    send(socket, walk).await
}

/// Sends a tree as an archive, and returns its length.
pub(super) async fn send(socket: &mut WebSocket, walk: Walk) -> io::Result<u64> {
    let mut parts = archive::pack(walk);
    let mut bytes = 0;
    while let Some(part) = parts.recv().await.transpose()? {
        bytes += part.len() as u64;
        socket.send(Message::Binary(part)).await.map_err(io::Error::other)?;
    }
    Ok(bytes)
}

/// Unpacks what the client sends. A client that leaves, or is silent, cuts the archive off.
pub(super) async fn receive(
    server: &Server,
    socket: &mut WebSocket,
    (writer, rename): (TreeWriter, Option<std::path::PathBuf>),
    done: &AtomicU64,
) -> io::Result<TreeWriter> {
    let (parts, unpacked) = archive::unpack(writer, rename);
    let pass_on = async move {
        while let Ok(Some(Ok(message))) = timeout(server.timings.api_silence, socket.recv()).await {
            match message {
                Message::Binary(part) => {
                    done.fetch_add(part.len() as u64, Ordering::Relaxed);
                    drop(parts.send(part).await);
                }
                Message::Ping(_) | Message::Pong(_) => {}
                Message::Text(_) | Message::Close(_) => break,
            }
        }
        drop(parts);
        std::future::pending().await
    };
    tokio::select! {
        unpacked = unpacked => unpacked,
        never = pass_on => never,
    }
}

/// Ends work when the daemon stops, or the caller's token does.
pub(super) async fn while_allowed<T>(
    server: &Server,
    caller: Caller,
    work: impl Future<Output = T>,
) -> Answer<T> {
    tokio::select! {
        done = work => Ok(done),
        error = super::access_ends(caller, server.clone()) => Err(error),
        () = server.leaving.cancelled() => Err(ApiError::new(Code::Unavailable, "the daemon is stopping").hint("try again when it is back")),
    }
}

pub(super) async fn finish(server: &Server, mut socket: WebSocket, bytes: Answer<u64>) {
    let told = bytes.map_or_else(
        |error| ArchiveTold::Failed { error },
        |bytes| ArchiveTold::Done { bytes: Bytes(bytes) },
    );
    close_with(&mut socket, told, server.timings.log_tail_deadline).await;
}
