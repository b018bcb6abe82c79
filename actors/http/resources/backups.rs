//! Sets and shows the backup store, lists its backups, and takes requests for new ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_api::backups::{self, Store, StoreRequest, StoredBackup};
use mill_api::endpoint::EmptyAnswer;
use mill_api::secrets::Value;
use mill_api::{ApiError, Code};
use mill_control::backups::{series, state_due};
use mill_drivers::backup_file::StateKey;
use mill_drivers::seal::Seal as _;
use mill_drivers::store::{
    self, Location, S3Login, Snapshot, StoreAccess, StoreError, StoreTask, Stores as _,
};
use mill_drivers::{error_chain, off_thread};
use mill_fsm::backup::BackupStore;
use mill_fsm::level::TRANSFERS;
use mill_fsm::{Cluster, DataCommand, DataRefusal};
use mill_model::{SecretBox, VolumeId};
use mill_views::transfers::backup_status;
use tokio::time::timeout;

use super::transfers::refused;
use crate::backups::store::OpenStore;
use crate::http::backend::Backend;
use crate::http::refusal::not_proposed;
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;
use crate::raft::ProposeError;

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router
        .serve(backups::LIST, list)
        .serve(backups::REQUEST, request)
        .serve(backups::STORE, show)
        .serve(backups::SET_STORE, set)
        .serve(backups::REMOVE_STORE, remove);
}

async fn list<B: Backend>(call: Call<B>) -> Answer<Vec<StoredBackup>> {
    let (all, own) = visible(&call).await?;
    let latest = latest(&all, &own);
    let describe = |it: &Snapshot| StoredBackup {
        id: it.id.clone(),
        volume: it.label.volume.clone(),
        series: it.label.series.clone(),
        at: it.at,
        bytes: it.bytes,
        latest: latest.get(&it.label.volume.as_ref()) == Some(&it),
    };
    Ok(all.iter().map(describe).collect())
}

/// The backup that a restore of a volume reads: the one that is named, which may be another volume's, or its latest.
pub(super) async fn choose<B: Backend>(
    call: &Call<B>,
    id: &VolumeId,
    named: Option<&str>,
) -> Answer<Snapshot> {
    let (all, own) = visible(call).await?;
    let found =
        named.map_or_else(|| latest(&all, &own).get(&Some(id)).copied(), |named| store::find(&all, named));
    let Some((found, volume)) = found.and_then(|found| Some((found, found.label.volume.as_ref()?))) else {
        let what = named
            .map_or_else(|| format!("of `{id}`"), |named| format!("of a volume that `{named:.64}` names"));
        return Err(ApiError::new(Code::NotFound, format!("the store has no backup {what}"))
            .hint("`mill volume backups` lists them"));
    };
    call.caller.may_deploy(&volume.project)?;
    Ok(found.clone())
}

/// The newest backup of each subject. The cluster's own come first: others may be those of a rehearsal.
fn latest<'a>(all: &'a [Snapshot], own: &str) -> BTreeMap<Option<&'a VolumeId>, &'a Snapshot> {
    let ours = all.iter().filter(|it| it.label.series == own);
    let mut latest = BTreeMap::new();
    latest.extend(all.iter().chain(ours).map(|it| (it.label.volume.as_ref(), it)));
    latest
}

/// The snapshots that the caller may see, and the cluster's series.
async fn visible<B: Backend>(Call { server, caller, .. }: &Call<B>) -> Answer<(Vec<Snapshot>, String)> {
    let cluster = server.cluster();
    cluster.backup_store.as_ref().ok_or_else(|| refused(&DataRefusal::NoStore))?;
    let store = OpenStore::of(&cluster, server.backend.stores(), server.backend.seal())
        .map_err(|error| unusable(server, &error))?;
    let list = async {
        let _turn = server.caches.store_turn.lock().await;
        store.run(StoreTask::List, Arc::default()).await
    };
    let mut all = in_time(server, server.timings.store_question_deadline, list).await?.snapshots;
    all.retain(|it| {
        it.label
            .volume
            .as_ref()
            .map_or(caller.role.only().is_none(), |volume| caller.role.sees(&volume.project))
    });
    Ok((all, store.series))
}

async fn request<B: Backend>(
    Call { server, caller, cluster, .. }: Call<B>,
    id: VolumeId,
) -> Answer<EmptyAnswer> {
    let is_away = |volume: &&mill_fsm::volume::Volume| {
        !cluster.nodes.contains_key(&volume.node) || server.down().contains(&volume.node)
    };
    if let Some(volume) = cluster.volumes.get(&id).filter(is_away) {
        return Err(ApiError::new(
            Code::Conflict,
            format!("`{id}` is on {}, which is away", volume.node_name),
        )
        .hint(format!("`mill volume backups {id}` lists its earlier backups")));
    }
    server.propose(&caller.answering(&EmptyAnswer {}), DataCommand::RequestBackup(id).into()).await?;
    Ok(EmptyAnswer {})
}

async fn show<B: Backend>(Call { server, cluster, .. }: Call<B>) -> Answer<Store> {
    describe(&server, &cluster, false)
}

fn describe<B: Backend>(server: &Server<B>, cluster: &Cluster, created: bool) -> Answer<Store> {
    let store = cluster
        .backup_store
        .as_ref()
        .ok_or_else(|| ApiError { code: Code::NotFound, ..refused(&DataRefusal::NoStore) })?;
    let next_at = state_due(cluster, &server.timings).map(|due| due.max(server.now()));
    Ok(Store {
        location: store.location.clone(),
        series: store.series.clone(),
        created,
        state: backup_status(&store.state_backups, next_at),
    })
}

async fn set<B: Backend>(
    Call { server, caller, cluster, .. }: Call<B>,
    request: StoreRequest,
) -> Answer<Store> {
    if cluster.level < TRANSFERS {
        return Err(not_proposed(ProposeError::Level { needs: TRANSFERS, level: cluster.level }));
    }
    let (mut access, passphrase) = read(request)?;
    let task = StoreTask::Open { passphrase: passphrase.expose().clone(), may_create: true };
    let open =
        server.backend.stores().run(store::StoreRequest { access: access.clone(), task }, Arc::default());
    let opened = in_time(&server, server.timings.api_write_deadline / 2, open).await?;
    let crashed = |error: &dyn std::error::Error| {
        ApiError::new(Code::Crashed, "the store's key can't be encrypted").because(error_chain(error))
    };
    let state_key =
        off_thread(move || StateKey::new(&passphrase)).await.flatten().map_err(|error| crashed(&error))?;
    (access.key, access.state_key) = (opened.key, Some(state_key));
    let json = SecretBox::new(serde_json::to_vec(&access).map_err(|error| crashed(&error))?);
    let series = cluster
        .backup_store
        .as_ref()
        .map_or_else(|| series(&cluster.id, server.now()), |store| store.series.clone());
    let command = || {
        let sealed =
            server.backend.seal().seal(BackupStore::LABEL, &json).map_err(|error| crashed(&error))?.into();
        let (location, series) = (access.location.clone(), series.clone());
        Ok(DataCommand::SetStore(Some(BackupStore {
            location,
            series,
            sealed,
            has_old_key: false,
            state_backups: Default::default(),
        }))
        .into())
    };
    server.propose_sealed(&caller.doing(&access.location), command).await?;
    let cluster = server
        .readable(|cluster| cluster.backup_store.as_ref().is_some_and(|it| it.location == access.location))
        .await?;
    describe(&server, &cluster, opened.is_new)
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

async fn remove<B: Backend>(Call { server, caller, .. }: Call<B>) -> Answer<EmptyAnswer> {
    server
        .write(&caller.answering(&EmptyAnswer {}), DataCommand::SetStore(None).into(), |cluster, _| {
            cluster.backup_store.is_none()
        })
        .await?;
    Ok(EmptyAnswer {})
}

async fn in_time<B: Backend, T>(
    server: &Server<B>,
    within: std::time::Duration,
    work: impl Future<Output = Result<T, StoreError>>,
) -> Answer<T> {
    let answer =
        timeout(within, work).await.unwrap_or(Err(StoreError::Stalled { seconds: within.as_secs() }));
    answer.map_err(|error| unusable(server, &error))
}

fn unusable<B: Backend>(server: &Server<B>, error: &StoreError) -> ApiError {
    let hint = match error {
        StoreError::Passphrase => "type it again, or name a place that has no repository yet",
        StoreError::Missing { .. } => "a directory must be mounted on every node",
        StoreError::Stalled { .. } | StoreError::Failed { .. } => {
            "every node must reach it: `mill backup store set --help` says how"
        }
    };
    ApiError::new(Code::Conflict, format!("{} can't use the backup store", server.node_name()))
        .because(error.to_string())
        .hint(hint)
}
