//! Begins, shows and cancels transfers of volumes.

use std::error::Error as _;

use mill_api::transfers::{self, Transfer, TransferKind, TransferQuery, TransferRequest};
use mill_api::{ApiError, Code};
use mill_control::leader::transfers::{
    VolumeGroup, choose_node, follower_veto, group_of, new_transfer, pass_over,
};
use mill_control::leader::{DownNodes, undeployed_veto};
use mill_fsm::transfer::{self as stored, TransferKind as Kind, TransferStep};
use mill_fsm::volume::Volume;
use mill_fsm::volume_kind::Operation;
use mill_fsm::{Cluster, DataCommand, DataRefusal, Rejected};
use mill_model::backup::{SavedVolume, Snapshot};
use mill_model::limits::{BUDGETED_VOLUME, SCRATCH_BYTES_MIN, TRANSFERS_MAX};
use mill_model::{Bytes, NodeId, Role, VolumeId};
use mill_views::standbys::failover_hint;
use tokio::time::timeout;

use super::{backup_secrets, backups, data_origins, replaced_budget};
use crate::lookup;
use crate::refusal::rejected_write;
use crate::router::{Answer, Call, Router};

/// Active transfers in the projects of one project-scoped token. It leaves room for other projects.
const SCOPED_TRANSFERS_MAX: usize = TRANSFERS_MAX / 4;

/// Slots that no project-scoped token gets, so that drains and an admin's restores can always begin.
const RESERVED_TRANSFERS: usize = TRANSFERS_MAX / 4;

pub(crate) fn serve(router: &mut Router) {
    router.serve(transfers::BEGIN, begin).serve(transfers::GET, get).serve(transfers::CANCEL, cancel);
}

#[expect(clippy::too_many_lines, reason = "a table, in which each refusal stands once")]
pub(crate) fn refused(refusal: &DataRefusal) -> ApiError {
    let (code, hint) = match refusal {
        DataRefusal::InTransfer(id) => {
            (Code::Conflict, format!("wait for it to finish, or `mill volume cancel {id}`"))
        }
        DataRefusal::TooManyTransfers => (Code::Overloaded, "wait for a transfer to finish".to_owned()),
        DataRefusal::Overtaken => {
            (Code::Conflict, "check `mill volume list`, and try again if needed".to_owned())
        }
        DataRefusal::NoProvider => {
            (Code::Conflict, "as an admin, run `mill provider set digitalocean`, or `hetzner`".to_owned())
        }
        DataRefusal::CloudNotMounted(_) => {
            (Code::Conflict, "start its service, and try again when `mill why` names no volume".to_owned())
        }
        DataRefusal::ProviderUsed(id) => (Code::Conflict, format!("run `mill volume delete {id}` first")),
        DataRefusal::OtherKind { volume, is_cloud: false } => (
            Code::Conflict,
            format!(
                "if it only holds a restored backup: `mill volume delete {volume}`, deploy, and restore again. Otherwise deploy the cloud \
                 volume under another name first, and then fill it with `mill volume backup {volume}` and `mill volume restore NEW --from BACKUP`"
            ),
        ),
        DataRefusal::OtherKind { volume, is_cloud: true } => (
            Code::Conflict,
            format!(
                "give the new one another name. `mill volume backup {volume}` and `mill volume restore NEW --from BACKUP` bring the data"
            ),
        ),
        DataRefusal::NameTaken(id) => (
            Code::Conflict,
            format!("choose another name, or delete the old one with `mill volume delete {id}`"),
        ),
        DataRefusal::Unsupported { volume, refusal, .. } => (Code::Conflict, refusal.remedy(volume)),
        DataRefusal::FormerDirectory(id) => (
            Code::Conflict,
            format!(
                "deploy the project first, after `mill volume reset {id}` if the directory is missing. `mill volume restore {}/NEW --from BACKUP` restores into a new volume, and `--only` leaves other volumes out",
                id.project
            ),
        ),
        DataRefusal::Rehearsal => (
            Code::Conflict,
            "for a real restore, stop the daemon, run `mill clean --data`, and restore without `--rehearse`"
                .to_owned(),
        ),
        DataRefusal::OnlyStandby(id) => (
            Code::Conflict,
            format!("`mill volume failover {id}` uses the copy, and `mill volume reset {id}` discards it"),
        ),
        DataRefusal::OnlyMirror(id) => (
            Code::Conflict,
            format!("`mill volume failover {id}` uses the mirror, and `mill volume reset {id}` gives it up"),
        ),
        DataRefusal::MirrorInTheWay(_) => (
            Code::Conflict,
            "move it without `--size`, once `mill volume list` shows all mirrors of the project".to_owned(),
        ),
        DataRefusal::Missing(id) => (
            Code::Conflict,
            format!(
                "mount its disk first. If the data is lost, use `mill volume failover {id}` or `mill volume restore {id}`"
            ),
        ),
        DataRefusal::Uncleaned(_) => {
            (Code::Conflict, "deploy the environment, which runs its `clean-task`".to_owned())
        }
        DataRefusal::CopyExists(_) => (
            Code::Overloaded,
            "repeat the command when the rehearsal has ended, and its copy is deleted".to_owned(),
        ),
        DataRefusal::SealedCopy(_) => {
            (Code::Conflict, "run the command for the project that it copies".to_owned())
        }
        DataRefusal::NoStore => {
            (Code::Conflict, "as an admin, run `mill backup store set LOCATION`".to_owned())
        }
    };
    let error = ApiError::new(code, refusal.to_string()).hint(hint);
    match refusal.source() {
        Some(cause) => error.because(cause.to_string()),
        None => error,
    }
}

async fn begin(call: Call, id: VolumeId, request: TransferRequest) -> Answer<Transfer> {
    let Call { server, caller, .. } = &call;
    check_request(&call, &id, &request)?;
    let named = request.backup.as_deref();
    let mut set = match request.kind {
        TransferKind::Restore => backups::choose(&call, &id, named, request.together).await?,
        TransferKind::Verify => backups::choose(&call, &id, named, false).await?,
        TransferKind::Move | TransferKind::Import => vec![],
    };
    set.retain(|it| it.volume().is_none_or(|it| it.id == id || !request.except.contains(&it.id.name)));
    let _quota = match caller.role.only() {
        Some(_) => Some(server.caches.transfer_quota.lock().await),
        None => None,
    };
    let cluster = server.cluster();
    let asked =
        request.node.as_ref().map(|name| lookup::node(&cluster, name)).transpose()?.map(|node| node.facts.id);
    let known = cluster.volumes.get(&id);
    let (mut volumes, kind) = match (request.kind, set.split_first()) {
        (TransferKind::Move, _) => {
            let known = known.filter(|volume| !volume.is_deleted);
            let known = known.ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(id.clone())))?;
            let volumes = moved_volumes(&call, (&id, known), asked, request.size)?;
            (volumes, Kind::Move { from: known.node, is_for_drain: false })
        }
        (kind, Some((backup, others))) => {
            let mut volumes = companions(&cluster, &id, others);
            let saved_size = backup.volume().and_then(|saved| saved.size);
            volumes.insert(id.name.clone(), size_of(&cluster, &id).unwrap_or(saved_size));
            let backup = backup.id.clone();
            (
                volumes,
                if kind == TransferKind::Verify { Kind::Verify { backup } } else { Kind::Restore { backup } },
            )
        }
        (_, None) => ([(id.name.clone(), size_of(&cluster, &id).flatten())].into(), Kind::Import),
    };
    volumes.entry(id.name.clone()).and_modify(|size| *size = request.size.or(*size));
    let is_budgeted = caller.grant.storage.is_some()
        && matches!(request.kind, TransferKind::Import | TransferKind::Restore);
    if is_budgeted {
        add_sizes(&mut volumes, &set);
    }
    if let Some(active) = cluster.transfer_of(&id).filter(|_| request.kind != TransferKind::Verify) {
        return if is_repetition(active, &kind, (&id, request.size), asked) {
            Ok(show(&call, active).await)
        } else {
            Err(refused(&DataRefusal::InTransfer(id)))
        };
    }
    check_quota(&cluster, &caller.role)?;
    let to = target(&call, &cluster, (&id, &volumes), &kind, asked)?;
    let mut transfer =
        new_transfer(cluster.next_transfer(server.now()), (id.project.clone(), volumes), to, kind);
    transfer.clean_task = request.clean_task;
    if request.kind == TransferKind::Restore {
        data_origins::add_to_restore(&cluster, &mut transfer, &id, &set);
    }
    if request.displaces {
        data_origins::mark_as_newest(&mut transfer);
    }
    data_origins::check_copy(&cluster, &transfer)?;
    if is_budgeted {
        replaced_budget::check_transfer(&call, &transfer).await?;
    }
    submit(&call, request.kind, &transfer, set.first()).await
}

async fn submit(
    call: &Call,
    kind: TransferKind,
    transfer: &stored::Transfer,
    backup: Option<&Snapshot>,
) -> Answer<Transfer> {
    let Call { server, caller, .. } = call;
    // The secrets come first, so that an interruption can't leave the data without them.
    let secrets = match backup {
        Some(backup) if kind == TransferKind::Restore => {
            backup_secrets::restore(call, &transfer.project, backup).await?
        }
        _ => vec![],
    };

    let node = server.view(&server.cluster()).node_name(transfer.to);
    let doing = caller.doing(&format!("{kind:?} on {node}").to_lowercase());
    let command = DataCommand::BeginTransfer(transfer.clone()).into();
    server.write(&doing, command, |cluster, _| cluster.transfers.contains_key(&transfer.id)).await?;
    Ok(Transfer { secrets, ..show(call, transfer).await })
}

/// Returns true if a request asks for the active transfer. A client that was interrupted then follows it again.
fn is_repetition(
    active: &stored::Transfer,
    kind: &Kind,
    (id, size): (&VolumeId, Option<Bytes>),
    node: Option<NodeId>,
) -> bool {
    active.kind == *kind
        && *kind != Kind::Import
        && node.is_none_or(|node| node == active.to)
        && size.is_none_or(|size| active.volumes.get(&id.name) == Some(&Some(size)))
}

/// Returns the volumes that a move copies. Within a node that is only the one whose size changes.
fn moved_volumes(
    call: &Call,
    (id, volume): (&VolumeId, &Volume),
    to: Option<NodeId>,
    size: Option<Bytes>,
) -> Answer<VolumeGroup> {
    if to != Some(volume.node) {
        return Ok(group_of(&call.server.cluster(), id));
    }
    if size.is_none() || size == volume.size {
        return Err(ApiError::new(Code::Conflict, format!("`{id}` is on {} already", volume.node_name))
            .hint("`mill nodes` lists the others"));
    }
    Ok([(id.name.clone(), size)].into())
}

/// Returns the volumes of these backups with their sizes. One that was deleted stays so, unless the restored volume was too.
fn companions(cluster: &Cluster, restored: &VolumeId, backups: &[Snapshot]) -> VolumeGroup {
    let is_gone = size_of(cluster, restored).is_none();
    let with_size = |saved: &SavedVolume| {
        let size = size_of(cluster, &saved.id).or_else(|| is_gone.then_some(saved.size))?;
        Some((saved.id.name.clone(), size))
    };
    backups.iter().filter_map(Snapshot::volume).filter_map(with_size).collect()
}

/// Gives a size to each volume that has none, for a token with a storage budget. Restored data gets room to double.
fn add_sizes(volumes: &mut VolumeGroup, backups: &[Snapshot]) {
    let largest = backups.iter().map(|backup| backup.bytes.0).max().unwrap_or_default();
    let units = largest.saturating_mul(2).div_ceil(BUDGETED_VOLUME.0).max(1);
    for size in volumes.values_mut() {
        size.get_or_insert(Bytes(units.saturating_mul(BUDGETED_VOLUME.0)));
    }
}

fn check_quota(cluster: &Cluster, role: &Role) -> Answer<()> {
    if role.only().is_none() {
        return Ok(());
    }
    let own = cluster.active_transfers().filter(|transfer| role.sees(&transfer.project)).count();
    let reason = if own >= SCOPED_TRANSFERS_MAX {
        format!(
            "its projects have {own} active transfers, and a project-scoped token may have {SCOPED_TRANSFERS_MAX}"
        )
    } else if cluster.active_transfers().count() >= TRANSFERS_MAX - RESERVED_TRANSFERS {
        "the cluster's remaining transfer slots are reserved for tokens for all projects".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::Overloaded, "this token can't begin another volume transfer now")
        .because(reason)
        .hint("wait until a transfer ends; `mill volume list` shows them"))
}

fn check_request(call: &Call, id: &VolumeId, request: &TransferRequest) -> Answer<()> {
    if let Some(size) = request.size.filter(|size| size.0 < SCRATCH_BYTES_MIN) {
        let least = Bytes(SCRATCH_BYTES_MIN);
        return Err(ApiError::new(Code::BadRequest, format!("a volume of {size} is too small"))
            .hint(format!("give it at least {least}")));
    }
    if request.only_new && call.server.cluster().volumes.get(id).is_some_and(|volume| !volume.is_deleted) {
        return Err(ApiError::new(Code::Conflict, format!("the volume `{id}` exists"))
            .hint("it is unchanged; `mill volume import` replaces its files"));
    }
    check_kind(&call.cluster, id, request).map_err(|refusal| refused(&refusal))
}

/// Refuses a request that the volume's kind doesn't support, before the backup store is read or secrets are restored.
fn check_kind(cluster: &Cluster, id: &VolumeId, request: &TransferRequest) -> Result<(), DataRefusal> {
    let operation = match request.kind {
        TransferKind::Move => Operation::MoveByCopy,
        TransferKind::Restore => Operation::Restore,
        TransferKind::Import => Operation::Import,
        TransferKind::Verify => return Ok(()),
    };
    cluster.check_operation(id, operation)?;
    if request.size.is_some() {
        cluster.check_operation(id, Operation::Resize)?;
    }
    cluster.check_cloud_mounted(id)
}

/// The size that a volume has, else the one that its config gives it. `None` if there is neither volume nor config.
fn size_of(cluster: &Cluster, id: &VolumeId) -> Option<Option<Bytes>> {
    let spec = cluster.projects.get(&id.project).map(mill_fsm::Project::spec);
    let mut mounts = spec.iter().flat_map(|spec| spec.containers()).flat_map(|it| it.persistent_volumes());
    let configured = mounts.find(|mount| mount.name == id.name).map(|mount| mount.size());
    cluster.volumes.get(id).map(|volume| volume.size).max(configured)
}

fn target(
    call: &Call,
    cluster: &Cluster,
    (id, volumes): (&VolumeId, &VolumeGroup),
    kind: &Kind,
    asked: Option<NodeId>,
) -> Answer<NodeId> {
    let (down, view) = (call.server.down(), call.server.view(cluster));
    let node_of = |id: &VolumeId| {
        cluster.volumes.get(id).map(|volume| volume.node).filter(|node| cluster.nodes.contains_key(node))
    };
    let tied = cluster.tied_volumes(id);
    let mut beside = volumes.keys().chain(&tied);
    let home = node_of(id).or_else(|| beside.find_map(|name| node_of(&VolumeId::new(&id.project, name))));
    let conflict = |message: String, hint: String| Err(ApiError::new(Code::Conflict, message).hint(hint));
    match (kind, home.map(|node| (node, view.node_name(node)))) {
        (Kind::Verify { .. }, _) => {
            let here = lookup::node(cluster, &call.server.node_name())?.facts.id;
            Ok(asked.or(home.filter(|node| !down.contains(node))).unwrap_or(here))
        }
        (_, Some((node, name))) if down.contains(&node) => conflict(
            format!("`{id}` belongs on {name}, which is down"),
            failover_hint(cluster, id).unwrap_or_else(|| {
                format!(
                    "if {name} is permanently gone: `mill remove {name}`, then `mill volume restore {id}`"
                )
            }),
        ),
        (Kind::Move { from, .. }, _) if !cluster.nodes.contains_key(from) => conflict(
            format!("the node of `{id}` has left the cluster"),
            failover_hint(cluster, id)
                .unwrap_or_else(|| format!("`mill volume restore {id}` restores its last backup")),
        ),
        (Kind::Move { from, .. }, _) if asked == Some(*from) => Ok(*from),
        (Kind::Restore { .. } | Kind::Import, Some((node, name))) => {
            match asked.is_none_or(|asked| asked == node) {
                true => Ok(node),
                false => conflict(
                    format!("`{id}` belongs on {name}"),
                    "leave the node out; `mill volume move` takes it elsewhere later".to_owned(),
                ),
            }
        }
        _ => {
            let is_granted =
                |node| cluster.nodes.get(&node).is_some_and(|it| call.caller.grant.allows_node(&it.labels));
            let veto = |node| {
                pass_over(Some(node) == home || asked.is_some_and(|asked| asked != node))
                    .or_else(|| {
                        (!is_granted(node)).then(|| "lacks a label that the token requires".to_owned())
                    })
                    .or_else(|| {
                        follower_veto(cluster, (&id.project, volumes), node)
                            .filter(|_| matches!(kind, Kind::Move { .. }))
                    })
            };
            let preferred =
                earlier_nodes(cluster, id).filter(|_| matches!(kind, Kind::Restore { .. } | Kind::Import));
            choose_preferring(cluster, &down, (id, volumes), preferred, veto)
        }
    }
}

/// Lists the nodes for a volume that is restored or imported: the one that had it, to which its service may be pinned, and those with the
/// project's other data.
fn earlier_nodes<'a>(cluster: &'a Cluster, id: &'a VolumeId) -> impl Iterator<Item = NodeId> {
    let others = cluster.volumes.iter().filter(|(other, it)| other.project == id.project && !it.is_deleted);
    cluster.deletions.get(id).map(|it| it.node).into_iter().chain(others.map(|(_, it)| it.node))
}

fn choose_preferring(
    cluster: &Cluster,
    down: &DownNodes,
    (id, volumes): (&VolumeId, &VolumeGroup),
    preferred: impl Iterator<Item = NodeId>,
    veto: impl Fn(NodeId) -> Option<String>,
) -> Answer<NodeId> {
    let group = (&id.project, volumes);
    let preferred: Vec<NodeId> = preferred.collect();
    let choose = |veto: &dyn Fn(NodeId) -> Option<String>| {
        let only = |wanted: &NodeId| {
            choose_node(cluster, down, group, |node| pass_over(node != *wanted).or_else(|| veto(node))).ok()
        };
        preferred.iter().find_map(only).map_or_else(|| choose_node(cluster, down, group, veto), Ok)
    };

    // The last config of a project that is down is only a guess at its next one.
    let for_last_config = choose(&|node| veto(node).or_else(|| undeployed_veto(cluster, group, node)));
    for_last_config.or_else(|_| choose(&veto)).map_err(|reasons| {
        ApiError::new(Code::Unplaceable, format!("no node is available for `{id}`"))
            .because(reasons)
            .hint("`mill nodes` shows what is free")
    })
}

async fn get(call: Call, id: VolumeId, query: TransferQuery) -> Answer<Transfer> {
    let mut own = call.cluster.transfers.values().rev().filter(|it| it.has(&id));
    let transfer = own.find(|it| query.id.is_none_or(|wanted| wanted == it.id)).ok_or_else(|| none(&id))?;
    let secrets = match &transfer.kind {
        Kind::Restore { backup } if query.secrets => backup_secrets::list(&call, &id.project, backup).await?,
        _ => vec![],
    };
    Ok(Transfer { secrets, ..show(&call, transfer).await })
}

async fn cancel(call: Call, id: VolumeId) -> Answer<Transfer> {
    let any = || call.cluster.active_transfers().find(|it| it.has(&id));
    let transfer =
        call.cluster.transfer_of(&id).or_else(any).ok_or_else(|| nothing_to_cancel(&call.cluster, &id))?;
    if let Kind::Move { from, is_for_drain: true } = transfer.kind {
        let node = call.server.view(&call.cluster).node_name(from);
        return Err(ApiError::new(Code::Conflict, format!("`{id}` is moved because {node} is drained"))
            .hint(format!("`mill resume {node}` cancels both the drain and the move")));
    }
    let told = Transfer { state: transfers::TransferState::Cancelled, ..show(&call, transfer).await };
    let has_ended =
        |cluster: &Cluster, _: &_| cluster.transfers.get(&transfer.id).is_none_or(|it| !it.is_active());
    call.server
        .write(
            &call.caller.answering(&told),
            DataCommand::AdvanceTransfer(transfer.id, TransferStep::Cancel).into(),
            has_ended,
        )
        .await?;
    Ok(told)
}

/// The user may have missed the end of a transfer, and needs to know whether the data has changed.
fn nothing_to_cancel(cluster: &Cluster, id: &VolumeId) -> ApiError {
    let error = ApiError::new(Code::NotFound, format!("no move, restore or import of `{id}` is running"));
    let last = cluster.transfers.values().rfind(|it| it.has(id));
    match last.map(|it| (&it.kind, &it.state)) {
        Some((Kind::Restore { .. } | Kind::Import, stored::TransferState::Done { at, .. })) => error
            .because(format!("the last one has replaced the data at {at}"))
            .hint(format!("for a day after that, `mill volume revert {id}` brings the earlier data back")),
        _ => error.hint("`mill volume list` shows where each volume is"),
    }
}

fn none(id: &VolumeId) -> ApiError {
    ApiError::new(Code::NotFound, format!("there is no such transfer of `{id}`"))
        .hint("`mill volume list` shows where each volume is")
}

/// A transfer with the progress and the failures that only its node knows.
async fn show(Call { server, caller, .. }: &Call, transfer: &stored::Transfer) -> Transfer {
    let mut told = mill_views::transfers::transfer(&server.view(&server.cluster()), transfer);
    if !transfer.is_active() {
        return told;
    }
    // A move to a standby copy is the old node's work.
    let worker = server
        .cluster()
        .transfers
        .get(&transfer.id)
        .and_then(|it| it.standby.and(it.from()))
        .unwrap_or(transfer.to);
    if server.view(&server.cluster()).node_name(worker) == server.node_name() || caller.is_passed_on {
        let progress = server.backend.volume_progress();
        let trouble =
            progress.transfer_trouble(transfer.id).map(|it| format!("{} retries: {}", told.to, it.error));
        told.bytes = progress.transfer_bytes(transfer.id).unwrap_or(told.bytes);
        told.reason = told.reason.or(trouble);
        return told;
    }
    let ask = async {
        let api = server.api_of(worker).ok()?;
        let query = TransferQuery::of(transfer.id);
        api.call(transfers::GET, &transfer.volume_ids().next()?, &query).await.ok()
    };
    if let Ok(Some(there)) = timeout(server.timings.remote_query_timeout, ask).await {
        told.bytes = there.bytes;
        told.reason = told.reason.or(there.reason);
    }
    told
}
