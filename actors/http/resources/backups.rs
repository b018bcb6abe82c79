//! Sets and shows the backup store, lists its backups, and takes requests for new ones.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use mill_actors::backups::store::OpenStore;
use mill_actors::raft::ProposeError;
use mill_api::backups::{self, BackupQuery, ProjectBackups, Store, StoreRequest, StoredBackup};
use mill_api::endpoint::EmptyAnswer;
use mill_api::secrets::Value;
use mill_api::{ApiError, ClientError, Code};
use mill_control::backups::{History, Trouble, is_wanted, series, set_of, state_due, troubles};
use mill_drivers_storage::store::{
    self, CLIENT_RETRY_TIME, Location, S3Login, StoreAccess, StoreError, StoreTask,
};
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::backup::{BackupStore, StoreStatus};
use mill_fsm::level::{BACKUP_SETS, TRANSFERS};
use mill_fsm::{Cluster, DataCommand, DataRefusal};
use mill_local::backup_file::StateKey;
use mill_model::backup::{Snapshot, Subject, find};
use mill_model::text::short_id;
use mill_model::{ProjectName, SecretBox, Timestamp, VolumeId};
use mill_views::transfers::backup_status;
use tokio::time::timeout;

use super::backup_schedule;
use super::transfers::refused;
use crate::caller::Caller;
use crate::refusal::not_proposed;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(backups::LIST, list)
        .serve(backups::OF_PROJECT, list_project)
        .serve(backups::REQUEST, request)
        .serve(backups::CANCEL, cancel)
        .serve(backups::DISMISS, dismiss)
        .serve(backups::STORE, show)
        .serve(backups::VERIFY_STATE, verify_state)
        .serve(backups::SET_STORE, set)
        .serve(backups::REMOVE_STORE, remove);
}

async fn list(call: Call) -> Answer<Vec<StoredBackup>> {
    let all = visible(&call.server, &call.caller).await?;
    let cluster = call.server.cluster();
    Ok(describe_all(&History::new(&cluster, &all), &Vec::from_iter(&all)))
}

async fn list_project(call: Call, project: ProjectName, query: BackupQuery) -> Answer<ProjectBackups> {
    let all = visible(&call.server, &call.caller).await?;
    let cluster = call.server.cluster();
    let history = History::new(&cluster, &all);
    let found = history.of_project(&project, query.at);
    Ok(ProjectBackups {
        backups: describe_all(&history, &found.chosen),
        left_out: describe_all(&history, &found.left_out),
        displaced: found.displaced,
    })
}

async fn verify_state(Call { server, caller, cluster, .. }: Call) -> Answer<StoredBackup> {
    let all = visible(&server, &caller).await?;
    let history = History::new(&cluster, &all);
    let latest = history.latest_state().and_then(|state| describe_all(&history, &[state]).pop());
    let latest = latest.ok_or_else(|| {
        ApiError::new(Code::Conflict, "the store has no backup of the cluster's state")
            .hint("`mill backup store show` says why")
    })?;

    let drivers = server.backend.drivers();
    let mut store = OpenStore::of(&cluster, &drivers.stores, &*drivers.seal)
        .map_err(|error| unusable(&server, &error))?;
    store.retry_time = CLIENT_RETRY_TIME;
    let task = StoreTask::Restore { id: latest.id.clone(), directory: None, size: None };
    store.run(task, Arc::default()).await.map_err(|error| {
        let backup = short_id(&latest.id);
        ApiError::new(Code::Conflict, format!("the backup {backup} of the cluster's state can't be restored"))
            .because(error_chain(&error))
            .hint("run `mill backup store set` with the same location, which saves the state again; then repeat this command")
    })?;
    Ok(latest)
}

fn describe_all(history: &History<'_>, snapshots: &[&Snapshot]) -> Vec<StoredBackup> {
    let latest: BTreeSet<&str> = history.all_latest().map(|it| it.id.as_str()).collect();
    let describe = |it: &&Snapshot| StoredBackup {
        id: it.id.clone(),
        volume: it.volume().map(|volume| volume.id.clone()),
        series: it.series.clone(),
        at: it.at,
        bytes: it.bytes,
        latest: latest.contains(it.id.as_str()),
        with: it.volume().into_iter().flat_map(|volume| volume.with.clone()).collect(),
    };
    snapshots.iter().map(describe).collect()
}

/// Returns the backup that a restore of a volume reads: the one that is named, which may be another volume's, or its latest. If
/// `together` is set, the others of its instant follow.
pub(super) async fn choose(
    call: &Call,
    id: &VolumeId,
    named: Option<&str>,
    together: bool,
) -> Answer<Vec<Snapshot>> {
    let all = visible(&call.server, &call.caller).await?;
    let cluster = call.server.cluster();
    let history = History::new(&cluster, &all);
    let found = named.map_or_else(|| history.latest(id), |named| find(&all, named));
    let Some((found, volume)) = found.and_then(|found| Some((found, found.volume()?))) else {
        let what =
            named.map_or_else(|| format!("of `{id}`"), |named| format!("of a volume matching `{named:.64}`"));
        return Err(ApiError::new(Code::NotFound, format!("the store has no backup {what}")).hint(
            call.server.with_purge_hint(&call.caller, &id.project, "`mill volume backups` lists them"),
        ));
    };
    call.caller.may_deploy(&volume.id.project)?;
    if !together || volume.id != *id {
        return Ok(vec![found.clone()]);
    }
    let set = history.set(found).ok_or_else(|| {
        let backup = short_id(&found.id);
        ApiError::new(
            Code::NotFound,
            format!("the store lacks a volume that was saved with the backup {backup}"),
        )
        .hint(format!("choose another backup, or run `mill volume restore {id} --from {backup} --only`"))
    })?;
    Ok(set.into_iter().cloned().collect())
}

/// Returns true if the store has a backup of one of a project's volumes, or if that is unknown.
pub(super) async fn may_exist(call: &Call, project: &ProjectName) -> bool {
    if call.server.cluster().backup_store.is_none() {
        return false;
    }
    match list_in_time(&call.server).await {
        Ok(all) => all.iter().filter_map(Snapshot::volume).any(|volume| volume.id.project == *project),
        Err(_) => true,
    }
}

/// The snapshots of volumes and of the state that the caller may see.
pub(crate) async fn visible(server: &Server, caller: &Caller) -> Answer<Vec<Snapshot>> {
    let mut all = list_in_time(server).await?;
    all.retain(|snapshot| match &snapshot.subject {
        Subject::Volume(volume) => server.may_recover(caller, &volume.id.project, snapshot.at),
        Subject::State { .. } => caller.role.only().is_none(),
        Subject::Image { .. } => false,
    });
    Ok(all)
}

async fn list_in_time(server: &Server) -> Answer<Vec<Snapshot>> {
    timeout(server.timings.store_question_deadline, list_store(server)).await.map_err(|_| {
        ApiError::new(Code::Deadline, format!("{} is still reading the list of backups", server.node_name()))
            .because("a node's first listing fetches a file for each backup")
            .hint("try again; the listing continues in the background")
    })?
}

/// Lists the store in a task that outlives the request for as long as it fills the node's cache.
async fn list_store(server: &Server) -> Answer<Vec<Snapshot>> {
    let cluster = server.cluster();
    cluster.backup_store.as_ref().ok_or_else(|| refused(&DataRefusal::NoStore))?;
    let mut store =
        OpenStore::of(&cluster, &server.backend.drivers().stores, &*server.backend.drivers().seal)
            .map_err(|error| unusable(server, &error))?;
    store.retry_time = CLIENT_RETRY_TIME;
    let turn = Arc::clone(&server.caches.store_turn).lock_owned().await;
    // It ends before the request's deadline, so that a client gets the cause.
    let patience = server.timings.store_question_deadline * 9 / 10;
    let listing = tokio::spawn(async move {
        let _turn = turn;
        let fetched = Arc::new(AtomicU64::new(0));
        let mut list = pin!(store.run(StoreTask::List, Arc::clone(&fetched)));
        loop {
            let before = fetched.load(Ordering::Relaxed);
            match timeout(patience, &mut list).await {
                Ok(listed) => return listed,
                Err(_) if fetched.load(Ordering::Relaxed) > before => {}
                Err(_) => return Err(StoreError::Stalled { seconds: patience.as_secs() }),
            }
        }
    });
    let listed = listing.await.map_err(StoreError::failed).flatten();
    Ok(listed.map_err(|error| unusable(server, &error))?.snapshots)
}

async fn request(Call { server, caller, cluster, .. }: Call, id: VolumeId) -> Answer<EmptyAnswer> {
    let is_away = |volume: &&mill_fsm::volume::Volume| {
        !cluster.nodes.contains_key(&volume.node) || server.down().contains(&volume.node)
    };
    if let Some(volume) = cluster.volumes.get(&id).filter(is_away) {
        return Err(ApiError::new(
            Code::Conflict,
            format!("`{id}` is on {}, which is unavailable", volume.node_name),
        )
        .hint(format!("`mill volume backups {id}` lists its earlier backups")));
    }
    server.propose(&caller.answering(&EmptyAnswer {}), DataCommand::RequestBackup(id).into()).await?;
    Ok(EmptyAnswer {})
}

async fn cancel(Call { server, caller, cluster, .. }: Call, id: VolumeId) -> Answer<EmptyAnswer> {
    // The volume may be a companion of one that is due.
    let own = cluster.volumes.keys().filter(|other| other.project == id.project);
    let mut wanted: Vec<&VolumeId> = own
        .filter(|other| is_wanted(&cluster, other, server.now()) && set_of(&cluster, other).contains(&id))
        .collect();
    let last = wanted.pop().filter(|_| cluster.backup_store.is_some()).ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("no backup of `{id}` is running or due"))
            .hint("`mill volume list` shows the running ones")
    })?;
    for other in wanted {
        server
            .propose(&caller.for_part(other.name.as_str()), DataCommand::CancelBackup(other.clone()).into())
            .await?;
    }
    server
        .propose(&caller.answering(&EmptyAnswer {}), DataCommand::CancelBackup(last.clone()).into())
        .await?;
    Ok(EmptyAnswer {})
}

async fn dismiss(Call { server, caller, cluster, .. }: Call, id: VolumeId) -> Answer<EmptyAnswer> {
    let problems = troubles(&cluster, server.now(), &server.timings);
    if !problems.iter().any(|(it, _)| matches!(it, Trouble::Shrunk(of) | Trouble::Stopped(of) if *of == id)) {
        return Err(ApiError::new(
            Code::NotFound,
            format!("the backups of `{id}` have neither shrunk nor stopped"),
        )
        .hint("`mill status` lists the problems"));
    }
    let command = DataCommand::DismissBackupProblems(id.clone()).into();
    let is_dismissed = |cluster: &Cluster, _: &_| {
        cluster.backup_watches.get(&id).is_none_or(|it| it.shrinks.is_empty() && it.interval_days.is_none())
    };
    server.write(&caller.answering(&EmptyAnswer {}), command, is_dismissed).await?;
    Ok(EmptyAnswer {})
}

async fn show(Call { server, cluster, .. }: Call) -> Answer<Store> {
    describe(&server, &cluster, false)
}

pub(super) fn describe(server: &Server, cluster: &Cluster, created: bool) -> Answer<Store> {
    let store = cluster
        .backup_store
        .as_ref()
        .ok_or_else(|| ApiError { code: Code::NotFound, ..refused(&DataRefusal::NoStore) })?;
    let next_at = state_due(cluster, server.now(), &server.timings).map(|due| due.max(server.now()));
    let mut problems = troubles(cluster, server.now(), &server.timings);
    problems.retain(|(subject, _)| {
        !matches!(subject, Trouble::Volume(_) | Trouble::Shrunk(_) | Trouble::Stopped(_) | Trouble::State)
    });
    Ok(Store {
        problems: problems.into_iter().map(|(_, problem)| problem).collect(),
        location: store.location.clone(),
        series: store.series.clone(),
        created,
        recovery: mill_views::backups::recovery(cluster),
        verified_at: Some(store.status.verified.at).filter(|at| *at > Timestamp(0)),
        schedule: (cluster.level >= BACKUP_SETS).then(|| backup_schedule::describe(&store.schedule)),
        state: backup_status(&store.state_backups, next_at),
    })
}

async fn set(Call { server, caller, cluster, .. }: Call, request: StoreRequest) -> Answer<Store> {
    if cluster.level < TRANSFERS {
        return Err(not_proposed(ProposeError::Level { needs: TRANSFERS, level: cluster.level }));
    }
    let (mut access, passphrase) = read(request)?;
    // With it, a repository that has lost its key files gets a new one.
    let present = OpenStore::of(&cluster, &server.backend.drivers().stores, &*server.backend.drivers().seal);
    let present = present.ok().map(|store| store.access);
    access.other_store_until = match &present {
        Some(present) if present.location == access.location => present.other_store_until,
        // Only a store makes the cluster retain secrets.
        None if cluster.retained_secrets.is_empty() => cluster.store_removed_at,
        _ => Some(cluster.time),
    };
    access.key = present.map(|present| present.key).unwrap_or_default();
    let task = StoreTask::Open { passphrase: passphrase.expose().clone(), may_create: !cluster.is_rehearsal };
    let opening = StoreAccess { is_read_only: cluster.is_rehearsal, ..access.clone() };
    let request = store::StoreRequest { access: opening, task, retry_time: CLIENT_RETRY_TIME };
    let open = server.backend.drivers().stores.run(request, Arc::default());
    let within = server.timings.api_write_deadline / 2;
    let opened = timeout(within, open).await.map_err(|_| not_opened(&server, within))?;
    let opened = opened.map_err(|error| unusable(&server, &error))?;
    let crashed = |error: &dyn std::error::Error| {
        ApiError::new(Code::Crashed, "the store's key can't be encrypted").because(error_chain(error))
    };
    let state_key =
        off_thread(move || StateKey::new(&passphrase)).await.flatten().map_err(|error| crashed(&error))?;
    access.key = opened.key;
    access.key_file = opened.key_file;
    access.state_key = Some(state_key);
    let json = SecretBox::new(serde_json::to_vec(&access).map_err(|error| crashed(&error))?);
    let store = successor(&cluster, &access.location, server.now());
    let command = || {
        let sealed = server
            .backend
            .drivers()
            .seal
            .seal(BackupStore::LABEL, &json)
            .map_err(|error| crashed(&error))?
            .into();
        Ok(DataCommand::SetStore(Some(Box::new(BackupStore { sealed, ..store.clone() }))).into())
    };
    server.propose_sealed(&caller.doing(&access.location), command).await?;
    let cluster = server
        .readable(|cluster| cluster.backup_store.as_ref().is_some_and(|it| it.location == access.location))
        .await?;
    let mut store = describe(&server, &cluster, opened.is_new)?;
    if matches!(access.location.parse(), Ok(Location::Directory(_))) {
        store.problems.extend(unshared(&server, &cluster).await);
    }
    Ok(store)
}

/// Names the nodes that don't find the repository. The directory is then likely on one node's disk, and is lost with that node.
async fn unshared(server: &Server, cluster: &Cluster) -> Option<String> {
    let mut questions = vec![];
    for (id, node) in cluster.nodes.iter().filter(|(_, node)| node.facts.name != server.node_name()) {
        let Ok(api) = server.api_of(*id) else { continue };
        questions.push(async move {
            let answer =
                timeout(server.timings.ask_deadline, api.consistent().call(backups::LIST, &(), &())).await;
            matches!(answer, Ok(Err(ClientError::Refused(error))) if error.code == Code::Conflict)
                .then_some(node.facts.name.as_str())
        });
    }
    let names: Vec<&str> = join_all(questions).await.into_iter().flatten().collect();
    (!names.is_empty()).then(|| format!("{} can't use this repository. If it is on the disk of {}, the backups are lost with that node: mount one shared directory on every node, or use SFTP or S3", names.join(", "), server.node_name()))
}

/// Returns the cluster's store at this location, without its credentials. Setting a troubled store again has it pruned at once.
fn successor(cluster: &Cluster, location: &str, now: Timestamp) -> BackupStore {
    let present = cluster.backup_store.as_ref();
    let is_troubled = |status: &StoreStatus| status.saved.damage.is_some() || status.pruned.failure.is_some();
    let mut status = StoreStatus::default();
    status.pruned.at = match present.filter(|store| store.location == location) {
        Some(store) if is_troubled(&store.status) => Timestamp(0),
        Some(store) => store.status.pruned.at,
        None if cluster.level >= BACKUP_SETS => now,
        None => Timestamp(0),
    };
    if let Some(store) = present.filter(|store| store.location == location) {
        status.verified = store.status.verified.clone();
    }
    BackupStore {
        location: location.to_owned(),
        series: present.map_or_else(|| series(&cluster.id, now), |store| store.series.clone()),
        sealed: Arc::default(),
        has_old_key: false,
        state_backups: Default::default(),
        former_series: present.map(|store| store.former_series.clone()).unwrap_or_default(),
        status,
        schedule: match present {
            Some(store) if store.location == location => store.schedule.clone(),
            Some(store) => backup_schedule::with_floor(cluster, store.schedule.clone()),
            None => backup_schedule::initial(cluster, now),
        },
    }
}

fn read(StoreRequest { location, passphrase, s3 }: StoreRequest) -> Answer<(StoreAccess, SecretBox<String>)> {
    let wrong = |why: String| {
        ApiError::new(Code::BadRequest, "the store can't be used")
            .because(why)
            .hint("`mill backup store set --help` has examples")
    };
    let text = |value: &Value| {
        let text = str::from_utf8(value.bytes().expose()).ok().filter(|text| !text.is_empty());
        text.map(str::to_owned).ok_or_else(|| wrong("a passphrase or key is empty, or isn't text".to_owned()))
    };
    if matches!(
        location.parse().map_err(|error: store::LocationError| wrong(error.to_string()))?,
        Location::S3 { .. }
    ) != s3.is_some()
    {
        return Err(wrong("a bucket needs an access key, and no other store takes one".to_owned()));
    }
    let s3 = s3
        .map(|key| {
            Ok::<_, ApiError>(S3Login { secret: text(&key.secret)?, key_id: key.id, region: key.region })
        })
        .transpose()?;
    Ok((StoreAccess { location, s3, ..StoreAccess::default() }, SecretBox::new(text(&passphrase)?)))
}

async fn remove(Call { server, caller, .. }: Call) -> Answer<EmptyAnswer> {
    server
        .write(&caller.answering(&EmptyAnswer {}), DataCommand::SetStore(None).into(), |cluster, _| {
            cluster.backup_store.is_none()
        })
        .await?;
    Ok(EmptyAnswer {})
}

fn not_opened(server: &Server, within: Duration) -> ApiError {
    let message = format!("{} couldn't open the backup store in {} s", server.node_name(), within.as_secs());
    ApiError::new(Code::Conflict, message)
        .because("the store doesn't answer, or the node is too busy to derive the key from the passphrase")
        .hint("check that the node reaches the store, and run the command again")
}

fn unusable(server: &Server, error: &StoreError) -> ApiError {
    let hint = match error {
        StoreError::Passphrase => "enter it again, or choose a location that has no repository yet",
        StoreError::Missing { .. } if error.is_missing_directory() => backups::SHARE_DIRECTORY,
        StoreError::Missing { .. } => {
            "put the repository back, or select a location with `mill backup store set LOCATION`"
        }
        StoreError::NoKeyFile => "restore the repository's `keys` directory, or choose another location",
        StoreError::AppendOnly
        | StoreError::Full { .. }
        | StoreError::Stalled { .. }
        | StoreError::Failed { .. } => "every node must reach it: `mill backup store set --help` says how",
    };
    ApiError::new(Code::Conflict, format!("{} can't use the backup store", server.node_name()))
        .because(error.to_string())
        .hint(hint)
}
