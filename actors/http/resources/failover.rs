//! Previews and begins the failover of volumes to their standby copies or mirrors, or confirms that there was none.

use mill_api::standbys::{CONFIRM, FAIL_OVER, FailoverPreview, PREVIEW};
use mill_api::transfers::Transfer;
use mill_api::volumes::Volume;
use mill_api::{ApiError, Code};
use mill_control::leader::disks::is_away;
use mill_control::leader::standbys::can_take_over;
use mill_control::leader::transfers::{VolumeGroup, ids_of, new_transfer};
use mill_drivers_storage::volumes::{VolumeError, Volumes};
use mill_drivers_system::error_chain;
use mill_fsm::mirror::{Mirror, MirrorPhase};
use mill_fsm::presence::Presence;
use mill_fsm::transfer::TransferKind;
use mill_fsm::volume_kind::{Operation, Refusal};
use mill_fsm::{Cluster, DataCommand, DataRefusal, Rejected};
use mill_model::mirror::MirrorCopy;
use mill_model::outage::Reachability;
use mill_model::{NodeId, Phase, Timestamp, VolumeId};
use mill_views::View;
use mill_views::mirrors::salvage_hint;
use mill_views::transfers::transfer as describe;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::transfers::refused;
use crate::caller::Caller;
use crate::refusal::rejected_write;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

/// A failover that is possible now.
struct Failover {
    volumes: VolumeGroup,
    from: NodeId,
    to: NodeId,
    synced_at: Timestamp,
}

pub(crate) fn serve(router: &mut Router) {
    router.serve(PREVIEW, preview).serve(FAIL_OVER, begin).serve(CONFIRM, confirm);
}

async fn preview(Call { server, caller, .. }: Call, id: VolumeId) -> Answer<FailoverPreview> {
    let cluster = server.cluster();
    let view = server.view(&cluster);
    let Failover { volumes, from, to, synced_at } = check(&view, &id)?;
    check_images(&server, &caller, &id, to).await?;
    let may_still_run = view.outages.get(&from).is_some_and(|outage| outage.machine == Reachability::Up);
    let ids: Vec<VolumeId> = ids_of((&id.project, &volumes)).collect();
    let users = ids.iter().flat_map(|id| cluster.volume_users(id));
    let lost_at = users
        .map(|(user, _)| &user.status)
        .map(|it| if it.phase == Phase::Lost { it.since } else { server.now() })
        .max();
    Ok(FailoverPreview {
        from: cluster
            .volumes
            .get(&id)
            .map_or_else(|| view.node_name(from), |volume| volume.node_name.clone()),
        to: view.node_name(to),
        synced_at,
        lost_ms: lost_at.unwrap_or_else(|| server.now()).0.saturating_sub(synced_at.0),
        may_still_run,
        undoes_restore: ids.iter().any(|id| cluster.is_standby_before_restore(id)),
        volumes: volumes.into_keys().collect(),
    })
}

async fn begin(Call { server, caller, .. }: Call, id: VolumeId) -> Answer<Transfer> {
    let begun = Instant::now();
    loop {
        let cluster = server.cluster();
        // A client that was interrupted follows it again.
        if let Some(active) = cluster.transfer_of(&id).filter(|it| it.is_failover()) {
            return Ok(describe(&server.view(&cluster), active));
        }
        let Failover { volumes, from, to, .. } = check(&server.view(&cluster), &id)?;
        check_images(&server, &caller, &id, to).await?;
        let (group, kind) = ((id.project.clone(), volumes), TransferKind::Failover { from });
        let transfer = new_transfer(cluster.next_transfer(server.now()), group, to, kind);
        match server.submit(&caller, DataCommand::BeginTransfer(transfer.clone()).into()).await? {
            // The new standby copy after another volume's failover may have taken this id.
            Err(Rejected::Data(DataRefusal::Overtaken)) if begun.elapsed() < server.timings.ask_deadline => {
                sleep(server.timings.actor_delay(1)).await;
            }
            Err(rejected) => return Err(rejected_write(&rejected)),
            Ok(_) => {
                let cluster = server.readable(|cluster| cluster.transfers.contains_key(&transfer.id)).await?;
                return Ok(describe(&server.view(&cluster), &transfer));
            }
        }
    }
}

/// Asks the node that would take a mirror over whether it has the images. The state only knows that it had them once.
async fn check_images(server: &Server, caller: &Caller, id: &VolumeId, to: NodeId) -> Answer<()> {
    let cluster = server.cluster();
    let Some(mirror) = cluster.mirror_of(id).filter(|mirror| mirror.has(id)) else { return Ok(()) };
    let here = server.node_name();
    if cluster.nodes.get(&to).is_some_and(|node| node.facts.name != here) {
        let api = server.api_for(to, caller.passed_on())?;
        return api.call(PREVIEW, id, &()).await.map(drop).map_err(|error| server.refusal_of(to, error));
    }

    for volume in mirror.volume_ids() {
        let copy = cluster.mirror_copy(mirror, volume, to);
        let state = server.backend.drivers().volumes.inspect_copy(&copy).await;
        if !state.is_ok_and(|state| state.files.is_some_and(|files| files.size.is_some())) {
            return Err(ApiError::new(Code::Conflict, format!("`{id}` can't fail over"))
                .because(format!("{here} doesn't find its copy of {}", copy.volume))
                .hint(format!(
                    "mount the volume disk of {here}, or start the volume's own node. If both are lost, remove that node and run `mill volume restore {id}`"
                )));
        }
    }
    Ok(())
}

async fn confirm(Call { server, caller, cluster, .. }: Call, id: VolumeId) -> Answer<Volume> {
    let volume = super::volumes::describe(&server.view(&cluster), &id)?;
    let here = server.node_name();
    if volume.node != here || volume.node_removed {
        return Err(ApiError::new(Code::Conflict, format!("`{id}` can't be confirmed on {here}"))
            .because(format!("it is on {}", volume.node))
            .hint("run the command on the volume's node"));
    }

    // Without a leader there is no audit log.
    warn!(volume = %id, by = caller.name, "an operator has confirmed a volume's data on this node");
    for (member, known, _) in cluster.standby_group(&id) {
        if let Some(number) = cluster.last_sync(member).filter(|_| known.presence == Presence::Outdated) {
            let marked = server.backend.drivers().volumes.mark_sync(member, known.stamp(), number).await;
            marked.map_err(|error| {
                ApiError::new(Code::Conflict, format!("`{member}` can't be confirmed"))
                    .because(error_chain(&error))
            })?;
        }
    }
    if let Some(mirror) = cluster.mirror_of(&id) {
        confirm_mirror(&*server.backend.drivers().volumes, &cluster, mirror).await.map_err(|error| {
            ApiError::new(Code::Conflict, format!("`{id}` can't be confirmed")).because(error_chain(&error))
        })?;
    }
    server.backend.confirmations().confirm(&cluster, &id);
    Ok(volume)
}

/// Accepts the primary's copies although they were restored from a snapshot.
async fn confirm_mirror(
    volumes: &dyn Volumes,
    cluster: &Cluster,
    mirror: &Mirror,
) -> Result<(), VolumeError> {
    let epoch = mirror.pair.primary_epoch;
    let copies: Vec<MirrorCopy> =
        mirror.volume_ids().map(|id| cluster.mirror_copy(mirror, id, mirror.pair.primary)).collect();
    for copy in copies {
        let files = volumes.inspect_copy(&copy).await?.files;
        if files.is_some_and(|files| mirror.epoch_of_mark(&copy.volume.name, files.epoch) < epoch) {
            volumes.close_copy(&copy, Some(epoch)).await?;
        }
    }
    Ok(())
}

/// A mirror needs a person only if its secondary can't vouch for its copy.
fn check_mirror(view: &View<'_>, id: &VolumeId, mirror: &Mirror) -> Answer<Failover> {
    let cluster = view.cluster;
    let from = mirror.pair.primary;
    let home =
        cluster.volumes.get(id).map_or_else(|| view.node_name(from), |volume| volume.node_name.clone());
    let refuse = |reason: String, hint: String| {
        Err(ApiError::new(Code::Conflict, format!("`{id}` can't fail over")).because(reason).hint(hint))
    };
    let is_troubled = mirror.primary_report.trouble.is_some() || mirror.pair.phase == MirrorPhase::Ahead;
    if !is_away(cluster, &view.down, from) && !is_troubled {
        return refuse(
            format!("it is on {home}, which is up"),
            format!("`mill volume move {id}` loses no data"),
        );
    }
    let old_copy = mirror.old_copy();
    let Some(to) = (if mirror.is_in_sync() { mirror.pair.secondary } else { old_copy.map(|it| it.node) })
    else {
        let hint = salvage_hint(cluster, id).unwrap_or_else(|| {
            format!("start {home} again. If its disk is lost: `mill remove {home}`, then `mill volume restore {id}`")
        });
        return refuse("the copies of its project's mirror weren't all complete".to_owned(), hint);
    };
    let node = view.node_name(to);
    if view.down.contains(&to) {
        return refuse(format!("its mirror is on {node}, which is down"), format!("start {node} again"));
    }
    let Some(synced_at) = old_copy.map(|it| it.complete_at) else {
        return refuse(
            format!("{node} takes over automatically"),
            "wait half a minute, and check `mill status`".to_owned(),
        );
    };
    if let Some(other) = cluster.unmirrored_neighbour(mirror) {
        let hint = format!(
            "start {home} again. If its disk is lost: `mill remove {home}`, fail over, then `mill volume restore {other}`"
        );
        return refuse(format!("its services also need {other}, which has no copy on {node}"), hint);
    }

    let mut volumes = VolumeGroup::new();
    volumes
        .extend(mirror.volume_ids().filter_map(|id| Some((id.name.clone(), cluster.volumes.get(&id)?.size))));
    Ok(Failover { volumes, from, to, synced_at })
}

fn check(view: &View<'_>, id: &VolumeId) -> Answer<Failover> {
    let cluster = view.cluster;
    let volume =
        cluster.volumes.get(id).ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(id.clone())))?;
    let home = &volume.node_name;
    let refuse = |reason: String, hint: String| {
        Err(ApiError::new(Code::Conflict, format!("`{id}` can't fail over")).because(reason).hint(hint))
    };
    match cluster.check_operation(id, Operation::FailOver) {
        // The best advice for a volume without a copy depends on the state of its node.
        Ok(()) | Err(DataRefusal::Unsupported { refusal: Refusal::NoSecondCopy, .. }) => {}
        Err(refusal) => return Err(refused(&refusal)),
    }

    if let Some(mirror) = cluster.mirror_of(id).filter(|mirror| mirror.has(id)) {
        return check_mirror(view, id, mirror);
    }
    let group = cluster.standby_group(id);
    let is_up = !is_away(cluster, &view.down, volume.node);
    if is_up && !volume.is_missing() && !group.iter().any(|(_, other, _)| other.is_missing()) {
        let hint =
            format!("`mill volume move {id}` loses no data. If its disk is broken, shut {home} down first");
        return refuse(format!("it is on {home}, which is up"), hint);
    }
    let restore = if is_up {
        format!("mount its disk on {home}. If the data is lost: `mill volume restore {id}`")
    } else {
        format!(
            "start {home} again. If its disk is lost: `mill remove {home}`, then `mill volume restore {id}`"
        )
    };
    let Some(standby) = &volume.standby else { return refuse("it has no standby copy".to_owned(), restore) };
    let node = view.node_name(standby.node);
    if standby.synced.is_none() {
        return refuse(format!("its first sync to {node} wasn't complete"), restore);
    }
    if view.down.contains(&standby.node) {
        return refuse(
            format!("its standby copy is on {node}, which is down"),
            format!("start {node} again"),
        );
    }
    let synced = || group.iter().filter_map(|(id, volume, it)| Some((&id.name, volume.size, it.synced?.at)));
    let volumes: VolumeGroup = synced().map(|(name, size, _)| (name.clone(), size)).collect();
    let is_left = |other: &VolumeId| {
        let known = cluster.volumes.get(other).filter(|it| cluster.nodes.contains_key(&it.node));
        !volumes.contains_key(&other.name) && known.is_some_and(|it| it.node != standby.node)
    };
    if let Some(other) =
        cluster.tied_volumes(id).iter().map(|name| VolumeId::new(&id.project, name)).find(is_left)
    {
        let hint = format!(
            "start {home} again. If its disk is lost: `mill remove {home}`, fail over, then `mill volume restore {other}`"
        );
        return refuse(format!("its services also need {other}, which has no copy on {node}"), hint);
    }
    can_take_over(cluster, &view.down, (&id.project, &volumes), standby.node).map_err(|reason| {
        ApiError::new(Code::Unplaceable, format!("`{id}` can't fail over to {node}"))
            .because(reason)
            .hint(format!("stop other services on {node}, or `mill resume {node}` if it is drained; `mill nodes` shows what is free"))
    })?;
    let synced_at = synced().map(|(.., at)| at).min().unwrap_or_default();
    Ok(Failover { volumes, from: volume.node, to: standby.node, synced_at })
}
