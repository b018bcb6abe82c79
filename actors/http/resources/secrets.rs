//! Secrets: set, listed, looked at, rolled, deleted. A shared one and a project's have routes of their own, and the
//! same handlers.
//!
//! A value is sealed here, before it goes anywhere; it is opened by one route, which is for nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_actors::raft::ProposeError;
use mill_api::deploys::Deploy;
use mill_api::plan::{Warning, WarningCode};
use mill_api::secrets::{
    self, Rolled, Secret, SecretHistory, SecretSet, SecretUse, SetRequest, Value, ValueQuery, Version,
};
use mill_api::{ApiError, Code};
use mill_drivers_pki::seal::{Seal, SealError};
use mill_drivers_system::error_chain;
use mill_fsm::{
    Author, Cluster, Command, CommandOutput, DeployKind, Outcome, Project, Rejected, SecretVersion,
};
use mill_model::{ContainerSpec, Pin, ProjectSpec, SecretId, SecretName, Workload, WorkloadName};
use mill_secrets::{SecretIndex, ValueError};
use mill_views::deploys::by;

use super::deploys::apply::{DeployIntent, begin};
use crate::caller::Caller;
use crate::refusal::not_proposed;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(secrets::LIST, list)
        .serve(secrets::SET, set)
        .serve(secrets::SET_SHARED, set)
        .serve(secrets::HISTORY, history)
        .serve(secrets::HISTORY_SHARED, history)
        .serve(secrets::DELETE, delete)
        .serve(secrets::DELETE_SHARED, delete)
        .serve(secrets::VALUE, value)
        .serve(secrets::VALUE_SHARED, value)
        .serve(secrets::ROLL, roll)
        .serve(secrets::ROLL_SHARED, roll);
}

/// The secrets that there are, in their newest versions.
pub(super) fn shelf(cluster: &Cluster) -> SecretIndex {
    cluster.secrets().map(|(id, secret)| (id.clone(), secret.latest)).collect()
}

/// Bytes of the secrets that a project's containers are made with. One that can't be opened now is left out: whether a
/// container can start with it shows when it starts.
pub(super) fn sizes(cluster: &Cluster, spec: &ProjectSpec, seal: &dyn Seal) -> BTreeMap<String, usize> {
    let index = shelf(cluster);
    let of_services = spec.services.iter().flat_map(mill_secrets::names_of_service);
    let names: BTreeSet<SecretName> =
        of_services.chain(spec.tasks.iter().flat_map(mill_secrets::names_of_task)).collect();
    let size = |name: &SecretName| {
        let pin = index.find(&spec.name, name)?;
        let value = seal.open(&pin.secret.to_string(), &cluster.sealed(&pin)?.sealed).ok()?;
        Some((name.to_string(), value.expose().len()))
    };
    names.iter().filter_map(size).collect()
}

async fn list(Call { cluster, .. }: Call) -> Answer<Vec<Secret>> {
    let uses = uses(&cluster);
    Ok(cluster.secrets().filter_map(|(id, _)| describe(&cluster, id, &uses)).collect())
}

async fn set(
    Call { server, caller, .. }: Call,
    id: SecretId,
    SetRequest { value, if_version }: SetRequest,
) -> Answer<SecretSet> {
    mill_secrets::check(value.bytes().expose()).map_err(|error| unfit(&id, error))?;
    let (_, cluster) = store(&server, &caller, &id, &value, if_version).await?;
    let cluster = cluster.visible_to(&caller.role);
    let secret = describe(&cluster, &id, &uses(&cluster)).ok_or_else(|| none(&cluster, &id))?;
    let value = value.bytes().expose();
    let warnings = newline(value).into_iter().chain(encoding(value)).collect();
    Ok(SecretSet { secret, warnings })
}

/// Gives a secret a new version. Returns that, and a state that shows it.
pub(super) async fn store(
    server: &Server,
    caller: &Caller,
    id: &SecretId,
    value: &Value,
    if_version: Option<u32>,
) -> Result<(u32, Arc<Cluster>), ApiError> {
    // A secret that a purge hides from the caller gets a new version, as if it hadn't existed.
    let hidden = server.cluster().secret(id).map(|secret| secret.latest);
    let is_new = if_version == Some(0) && hidden.is_some() && server.cluster_for(caller).secret(id).is_none();
    let if_version = if is_new { hidden } else { if_version };

    let command = || {
        let sealed = seal_value(&*server.backend.drivers().seal, id, value)?;
        let (secret, by) = (id.clone(), caller.name.clone());
        Ok(match if_version {
            Some(if_version) => Command::UpdateSecret { secret, sealed, by, if_version },
            None => Command::SetSecret { secret, sealed, by },
        })
    };
    let CommandOutput::SecretVersion(version) = server.propose_sealed(caller, command).await? else {
        return Err(ApiError::new(Code::Crashed, "the secret was set and has no version")
            .hint("this is a bug in Mill: please report it"));
    };
    let there = |cluster: &Arc<Cluster>| cluster.secret(id).is_some_and(|s| s.latest >= version);
    Ok((version, server.reaches(there).await))
}

pub(super) fn seal_value(seal: &dyn Seal, id: &SecretId, value: &Value) -> Result<Vec<u8>, ApiError> {
    seal.seal(&id.to_string(), value.bytes()).map_err(|error| locked(id, &error))
}

async fn history(Call { cluster, .. }: Call, id: SecretId) -> Answer<SecretHistory> {
    versions(&cluster, &id).ok_or_else(|| none(&cluster, &id))
}

/// A secret and its versions; `None`: there is none.
pub(super) fn versions(cluster: &Cluster, id: &SecretId) -> Option<SecretHistory> {
    let secret = describe(cluster, id, &uses(cluster))?;
    let kept = cluster.secret(id).map(|secret| &secret.versions);
    let versions = kept.into_iter().flatten().rev().map(|(number, version)| {
        let pin = Pin { secret: id.clone(), version: *number };
        Version {
            version: *number,
            set_at: version.at,
            by: by(&version.by),
            used_by: running_with(cluster, &pin),
            deploys: cluster.projects.values().flat_map(|project| brings(project, &pin)).collect(),
        }
    });
    Some(SecretHistory { versions: versions.collect(), secret })
}

/// The one answer that holds a value.
async fn value(
    Call { server, caller, cluster, .. }: Call,
    id: SecretId,
    ValueQuery { version }: ValueQuery,
) -> Answer<Value> {
    let secret = cluster.secret(&id);
    let latest = secret.map(|secret| secret.latest);
    let number = version.or(latest).ok_or_else(|| none(&cluster, &id))?;
    // The newest value is visible if the project runs with it again.
    let is_visible = |kept: &&SecretVersion| {
        Some(number) == latest || id.scope.project().is_none_or(|it| server.may_recover(&caller, it, kept.at))
    };
    let retained = cluster.retained_secrets.get(&Pin { secret: id.clone(), version: number });
    let kept = secret.and_then(|secret| secret.versions.get(&number)).or(retained.map(|it| &it.version));
    let kept = kept.filter(is_visible).ok_or_else(|| {
        if secret.is_none() {
            return none(&cluster, &id);
        }
        ApiError::new(Code::NotFound, format!("the secret `{id}` has no version {number}"))
            .because("that version never existed, is no longer kept, or is from before a purge")
            .hint(format!("`mill secret history {id}` lists the available versions"))
    })?;
    let opened = server.backend.drivers().seal.open(&id.to_string(), &kept.sealed);
    let opened = opened.map_err(|error| locked(&id, &error))?;
    record_read(&server, &caller.doing(&format!("version {number}")), &id).await?;
    Ok(Value::new(opened))
}

/// Records in the audit log that the caller reads a secret's value. Over the network, no value can be read without
/// this record. Root on a node could open the value with the node's keys anyway, and may need it to repair the
/// cluster. In that case the node's own log is enough.
async fn record_read(server: &Server, caller: &Caller, id: &SecretId) -> Result<(), ApiError> {
    let Err(refused) = server.propose(caller, Command::AuditOnly).await else { return Ok(()) };
    let why = refused.reason.as_deref().unwrap_or(&refused.message);
    if caller.is_local() {
        let Author { token, from, what } = caller.author();
        tracing::warn!(target: "audit", token, from, what, why, "secret read without a record in the audit log");
        return Ok(());
    }
    Err(ApiError::new(refused.code, format!("the value of `{id}` isn't shown"))
        .because(format!("the audit log can't record who reads it: {why}"))
        .hint("try again in a moment; as root on a node, `mill secret get` answers without the record"))
}

async fn delete(Call { server, caller, cluster: before, .. }: Call, id: SecretId) -> Answer<Secret> {
    let secret = describe(&before, &id, &uses(&before)).ok_or_else(|| none(&before, &id))?;
    let command = Command::DeleteSecret { secret: id.clone(), by: caller.name.clone() };
    server.propose(&caller.answering(&secret), command).await?;
    server.reaches(|cluster| cluster.secret(&id).is_none()).await;
    Ok(secret)
}

/// A deploy for each project that uses it. One that can't be begun keeps no other from being begun.
async fn roll(Call { server, caller, cluster, .. }: Call, id: SecretId) -> Answer<Rolled> {
    if cluster.secret(&id).is_none() {
        return Err(none(&cluster, &id));
    }
    let shelf = shelf(&cluster);
    let mut rolled = Rolled { deploys: vec![], refused: vec![] };
    for project in cluster.projects.values().filter(|project| id.scope.is_open_to(&project.name)) {
        let caller = caller.for_part(project.name.as_str());
        if let Some(deploy) = rolled_before(&server, &caller) {
            rolled.deploys.push(deploy);
            continue;
        }
        let mut target = project.spec();
        if mill_secrets::users(&target, &id, &shelf).is_empty() {
            continue;
        }
        let open = cluster.deploys.values().find(|d| d.project == project.name && d.outcome.is_none());
        if let Some(open) = open {
            let rejected = Rejected::DeployUnderWay(open.id);
            rolled.refused.push(not_proposed(ProposeError::Rejected(rejected)));
            continue;
        }
        if mill_secrets::roll(&mut target, &id, &shelf).is_empty() {
            continue;
        }
        let kind = DeployKind::Roll { secret: id.clone() };
        let wanted = DeployIntent::new(kind, Arc::new(target));
        match begin(&server, caller, wanted).await {
            Ok(deploy) => rolled.deploys.push(deploy),
            Err(error) => rolled.refused.push(error),
        }
    }
    Ok(rolled)
}

/// The deploy that the same request has begun before.
fn rolled_before(server: &Server, caller: &Caller) -> Option<Deploy> {
    let cluster = server.cluster();
    let CommandOutput::Deploy(id) = &cluster.done_before(caller.once.as_ref()?).ok()??.done else {
        return None;
    };
    cluster.deploys.get(id).map(|deploy| mill_views::deploys::deploy(&cluster, deploy))
}

/// Returns the uses of each secret: in configs that name it, and in workloads that run.
fn uses(cluster: &Cluster) -> BTreeMap<SecretId, Vec<SecretUse>> {
    let shelf = shelf(cluster);
    let mut uses: BTreeMap<SecretId, Vec<SecretUse>> = BTreeMap::new();
    for project in cluster.projects.values() {
        let services = project.services.values().map(|service| {
            (&service.spec.name, mill_secrets::names_of_service(&service.spec), &service.spec.container)
        });
        let tasks = project
            .tasks
            .values()
            .map(|task| (&task.spec.name, mill_secrets::names_of_task(&task.spec), &task.spec.container));
        for (name, named, container) in services.chain(tasks) {
            for (secret, version) in used(project, &named, container, &shelf) {
                let workload = Workload { project: project.name.clone(), name: WorkloadName::clone(name) };
                uses.entry(secret).or_default().push(SecretUse { workload, version });
            }
        }
    }
    uses
}

/// The secrets of one service or task: those that its next deploy leads to, and those that it runs with.
fn used(
    project: &Project,
    named: &BTreeSet<SecretName>,
    container: &ContainerSpec,
    shelf: &SecretIndex,
) -> BTreeMap<SecretId, Option<u32>> {
    let next = named.iter().filter_map(|name| shelf.find(&project.name, name));
    let mut used: BTreeMap<SecretId, Option<u32>> = next.map(|pin| (pin.secret, None)).collect();
    used.extend(container.pins.iter().map(|pin| (pin.secret.clone(), Some(pin.version))));
    used
}

fn describe(cluster: &Cluster, id: &SecretId, uses: &BTreeMap<SecretId, Vec<SecretUse>>) -> Option<Secret> {
    let secret = cluster.secret(id)?;
    let newest = secret.versions.get(&secret.latest)?;
    Some(Secret {
        secret: id.clone(),
        version: secret.latest,
        set_at: newest.at,
        by: by(&newest.by),
        used_by: uses.get(id).cloned().unwrap_or_default(),
    })
}

fn running_with(cluster: &Cluster, pin: &Pin) -> Vec<Workload> {
    let of_project = |project: &Project| -> Vec<Workload> {
        let services = project.services.iter().map(|(name, service)| (name, &service.spec.container));
        let tasks = project.tasks.iter().map(|(name, task)| (name, &task.spec.container));
        let with = services.chain(tasks).filter(|(_, container)| container.pins.contains(pin));
        with.map(|(name, _)| Workload { project: project.name.clone(), name: name.clone() }).collect()
    };
    cluster.projects.values().flat_map(of_project).collect()
}

/// Deploys of a project's history that can bring it back.
fn brings(project: &Project, pin: &Pin) -> Vec<mill_model::DeployId> {
    let good = project.history.iter().filter(|past| past.outcome == Outcome::Succeeded);
    good.filter(|past| past.target.pins().any(|named| named == pin)).map(|past| past.deploy).collect()
}

/// A newline at the end of one line is rarely meant: `echo` writes it.
fn newline(value: &[u8]) -> Option<Warning> {
    let (last, rest) = value.split_last()?;
    (*last == b'\n' && !rest.is_empty() && !rest.contains(&b'\n')).then(|| Warning {
        code: WarningCode::SecretValue,
        diagnostic: None,
        message: "the value ends with a newline, which is part of it now".to_owned(),
        hint: Some("`printf %s … | mill secret set NAME -` adds no newline".to_owned()),
    })
}

/// Few programs expect what PowerShell's `>` and editors on Windows write. The value stays as it is: it may be binary.
fn encoding(value: &[u8]) -> Option<Warning> {
    let what = match value {
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => "the value is UTF-16",
        [0xEF, 0xBB, 0xBF, ..] => "the value begins with a byte order mark, which is part of it now",
        _ => return None,
    };
    let hint = "if it is text: save the file as UTF-8 without a mark, and set it again";
    Some(Warning {
        code: WarningCode::SecretValue,
        diagnostic: None,
        message: what.to_owned(),
        hint: Some(hint.to_owned()),
    })
}

fn none(cluster: &Cluster, id: &SecretId) -> ApiError {
    let error = ApiError::new(Code::NotFound, format!("there is no secret `{id}`"));
    let elsewhere: Vec<String> = cluster
        .secrets()
        .filter(|(known, _)| known.name == id.name)
        .map(|(known, _)| format!("`{known}`"))
        .collect();
    match elsewhere.as_slice() {
        [] => error.hint("`mill secret list` lists the secrets"),
        some => error.hint(format!("there is {}", some.join(", "))),
    }
}

pub(super) fn unfit(id: &SecretId, error: ValueError) -> ApiError {
    let (code, hint) = match error {
        ValueError::Empty => (Code::BadRequest, "check that the pipe or file isn't empty"),
        ValueError::TooLong { .. } => (Code::TooLarge, "put larger files in an image or a volume"),
    };
    ApiError::new(code, format!("the secret `{id}` can't be set")).because(error.to_string()).hint(hint)
}

/// The key is missing or mustn't be used, or the sealed value is damaged.
fn locked(id: &SecretId, error: &SealError) -> ApiError {
    if matches!(error, SealError::Sealed) {
        return ApiError::new(Code::Conflict, format!("the secret `{id}` can't be decrypted"))
            .because("this node is sealed")
            .hint("run `mill unseal` with shares of the root key");
    }
    let hint = match error.is_about_key() {
        true => "see `mill doctor` and the daemon's log on the node for details",
        false => "set it again",
    };
    ApiError::new(Code::Crashed, format!("the secret `{id}` can't be encrypted or decrypted"))
        .because(error_chain(error))
        .hint(hint)
}
