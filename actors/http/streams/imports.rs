//! Fills the new copy of an imported volume, from a client's archive or from a directory of the node.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::Request;
use axum::extract::ws::{Message, WebSocket};
use axum::response::Response;
use mill_actors::backups::store::{check_fits, check_replaceable};
use mill_actors::raft::ProposeError;
use mill_api::adoption::{self, MirrorPass, MirrorQuery};
use mill_api::archives::{ArchiveTold, PROTOCOL};
use mill_api::transfers::{self, UploadQuery};
use mill_api::{ApiError, Code};
use mill_drivers_storage::tree::sync::{Original, TreeCopy};
use mill_drivers_storage::tree::{self, Attributes, Entry, Kind, Ownership, TreeWriter};
use mill_drivers_storage::volumes::NewCopy;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::level::ADOPTIONS;
use mill_fsm::transfer::{Transfer, TransferKind, TransferState, TransferStep};
use mill_fsm::{Cluster, DataCommand};
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_model::{Bytes, Timestamp, VolumeId};
use mill_volume::new_copy;

use super::archives::{finish, receive, while_allowed};
use super::exec::accept;
use crate::refusal::not_proposed;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

enum ImportSource {
    Archive(UploadQuery),
    Directory(PathBuf),
}

pub(crate) fn serve(router: &mut Router) {
    router.serve(transfers::UPLOAD, upload).serve(adoption::MIRROR, copy_directory);
}

async fn upload(call: Call, id: VolumeId, query: UploadQuery) -> Answer<Response> {
    fill(call, id, ImportSource::Archive(query)).await
}

async fn copy_directory(call: Call, id: VolumeId, query: MirrorQuery) -> Answer<Response> {
    if call.cluster.level < ADOPTIONS {
        return Err(not_proposed(ProposeError::Level { needs: ADOPTIONS, level: call.cluster.level }));
    }
    fill(call, id, ImportSource::Directory(query.path.into())).await
}

async fn fill(
    Call { server, caller, head, .. }: Call,
    id: VolumeId,
    source: ImportSource,
) -> Answer<Response> {
    let request = Request::from_parts(head, axum::body::Body::empty());
    let import = |cluster: &Cluster| {
        cluster
            .transfer_of(&id)
            .filter(|it| it.kind == TransferKind::Import && it.state == TransferState::Copying)
            .cloned()
    };
    let unawaited = || {
        ApiError::new(Code::Conflict, format!("no import of `{id}` waits for its files"))
            .hint("`mill volume import` begins one")
    };
    let cluster = if caller.is_passed_on {
        server.reaches(|cluster| import(cluster).is_some()).await
    } else {
        server.cluster()
    };
    let transfer = import(&cluster).ok_or_else(unawaited)?;
    if cluster.node_named(&server.node_name()).is_none_or(|here| here.facts.id != transfer.to) {
        return server.pass_on(&caller, transfer.to, request).await;
    }
    let (upgrade, permit) = accept(&server, request, PROTOCOL).await?;
    let done = server.backend.volume_progress().begin_transfer(transfer.id).ok_or_else(unawaited)?;
    Ok(upgrade.on_upgrade(async move |mut socket| {
        let mut published = server.published.cluster.subscribe();
        let is_over = published
            .wait_for(|cluster| cluster.transfers.get(&transfer.id).is_none_or(|it| !it.is_active()));
        let work = async {
            tokio::select! {
                staged = stage(&server, &mut socket, (&transfer, &id), source, &done) => staged,
                () = async { drop(is_over.await) } => Err(io::Error::other("it was cancelled")),
            }
        };
        let staged = while_allowed(&server, caller.clone(), work).await.and_then(|staged| {
            staged.map_err(|error| {
                ApiError::new(Code::Conflict, format!("{id} wasn't imported"))
                    .because(error.to_string())
                    .hint("the volume is unchanged")
            })
        });
        let bytes = done.load(Ordering::Relaxed);
        let step = match &staged {
            Ok(()) => TransferStep::Copied(Bytes(bytes)),
            Err(error) => TransferStep::Fail(cut(
                error.reason.clone().unwrap_or_else(|| error.message.clone()),
                VOLUME_REASON_CHARS_MAX,
            )),
        };
        let written = server.propose(&caller, DataCommand::AdvanceTransfer(transfer.id, step).into()).await;
        finish(&server, socket, staged.and(written).map(|_| bytes)).await;
        drop(permit);
    }))
}

async fn stage(
    server: &Server,
    socket: &mut WebSocket,
    (transfer, id): (&Transfer, &VolumeId),
    source: ImportSource,
    done: &AtomicU64,
) -> io::Result<()> {
    check_replaceable(&server.cluster(), id).await?;
    let copy = new_copy(&server.cluster(), transfer, id);
    let directory = server
        .backend
        .drivers()
        .volumes
        .stage(id, copy)
        .await
        .map_err(|error| io::Error::other(error_chain(&error)))?;
    let query = match source {
        ImportSource::Archive(query) => query,
        ImportSource::Directory(path) if !path.is_absolute() || directory.starts_with(&path) => {
            return Err(io::Error::other(
                "the source must be an absolute path that doesn't contain the volume",
            ));
        }
        ImportSource::Directory(path) => {
            let original = Original::at(&path).map_err(tree::at(&path))?;
            let target = TreeCopy::new(&directory, copy.size)?;
            Box::pin(DirectoryCopy { original, target }.run(server, socket, done)).await?;
            return check_fits(&server.cluster(), id, directory).await;
        }
    };

    let ownership =
        query.uid.map_or(Ownership::Exact, |uid| Ownership::Given { uid, gid: query.gid.unwrap_or(uid) });
    let mut writer = TreeWriter::for_volume(&directory, copy.size, ownership)?;
    let attributes = default_top(server, id, copy).await;
    writer.create(&Entry { path: Default::default(), kind: Kind::Directory, attributes })?;
    let writer = receive(server, socket, (writer, None), done).await?;
    check_fits(&server.cluster(), id, directory.clone()).await?;
    let replaces_data = copy.replaces.is_some();
    let finish = move || {
        if replaces_data || !query.allow_empty {
            check_not_empty(&directory, replaces_data)?;
        }
        writer.sync()
    };
    off_thread(finish).await?
}

/// Returns the attributes of the volume's root for an archive that has no entry for it, such as that of `tar -c *`. The present
/// owner and mode stay, so that a service without root can still write.
async fn default_top(server: &Server, id: &VolumeId, copy: NewCopy) -> Attributes {
    let directory = server.cluster().volumes.get(id).and_then(|volume| volume.directory.clone());
    let present = async {
        let stamp = copy.replaces?;
        match directory {
            Some(directory) => tokio::fs::metadata(directory).await.ok(),
            None => {
                let volume = server.backend.drivers().volumes.open(id, stamp).await.ok()?;
                tokio::fs::metadata(&volume.path).await.ok()
            }
        }
    };
    let (mode, uid, gid) = present.await.map_or((0o755, 0, 0), |it| (it.mode() & 0o7777, it.uid(), it.gid()));
    Attributes { mode, uid, gid, modified: ((copy.stamp.0 / 1000).cast_signed(), 0), extended: vec![] }
}

/// A `tar` that fails still writes a valid, empty archive. Directories alone may start a new volume, but don't replace data.
fn check_not_empty(directory: &Path, replaces_data: bool) -> io::Result<()> {
    for found in tree::Walk::new(std::fs::File::open(directory)?, Default::default()).skip(1) {
        if found?.entry.kind != Kind::Directory || !replaces_data {
            return Ok(());
        }
    }
    Err(io::Error::other("the source has no files: check its path, or the command that wrote the archive"))
}

/// A directory and its copy.
struct DirectoryCopy {
    original: Original,
    target: TreeCopy,
}

impl DirectoryCopy {
    /// Makes the passes that the client asks for.
    async fn run(mut self, server: &Server, socket: &mut WebSocket, done: &AtomicU64) -> io::Result<()> {
        loop {
            let pass = next_pass(socket).await?;
            self = tokio::select! {
                copy = self.pass(server.now(), pass, done) => copy?,
                early = next_pass(socket) => return early.and(Err(io::Error::other("a pass was still running"))),
            };
            if pass == MirrorPass::Last {
                return Ok(());
            }
            let told = ArchiveTold::Done { bytes: Bytes(done.load(Ordering::Relaxed)) };
            socket.send(Message::text(serde_json::to_string(&told)?)).await.map_err(io::Error::other)?;
        }
    }

    /// Each pass ends on disk, so that the last one has little to write.
    async fn pass(mut self, now: Timestamp, pass: MirrorPass, done: &AtomicU64) -> io::Result<Self> {
        self = off_thread(move || self.original.begin_pass(now, pass == MirrorPass::Last).map(|()| self))
            .await??;
        loop {
            let batch = move || self.original.copy_batch(&mut self.target).map(|progress| (self, progress));
            let (copy, progress) = off_thread(batch).await??;
            done.fetch_add(progress.bytes, Ordering::Relaxed);
            if progress.ends_pass {
                return off_thread(move || copy.target.sync().map(|()| copy)).await?;
            }
            self = copy;
        }
    }
}

async fn next_pass(socket: &mut WebSocket) -> io::Result<MirrorPass> {
    loop {
        match socket.recv().await {
            Some(Ok(Message::Text(text))) => return Ok(serde_json::from_str(&text)?),
            Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
            _ => return Err(io::Error::other("the client has disconnected")),
        }
    }
}
