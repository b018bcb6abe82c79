//! Writes the part of a golden log in which one entry changes a project.

use std::collections::BTreeMap;

use mill_model::compose::ProjectOrigin;
use mill_model::grant::Grant;
use mill_model::names::VolumeName;
use mill_model::node::parse_label;
use mill_model::route::{ForwardAuth, Route};
use mill_model::spec::AnonymousVolume;
use mill_model::spec::{NodeMount, OneOff};
use mill_model::volume::ReplicaPath;
use mill_model::{Bytes, RunAction};

use super::*;
use crate::DataCommand;
use crate::anonymous::VolumeOwner;
use crate::data_origin::DataOrigin;
use crate::transfer::{Transfer, TransferKind, TransferState, TransferStep};

/// A deploy brings a secret and an origin, and an outdated one is refused. Its service is stopped and started until
/// the history is full, and its removal leaves a record of storage. A purge keeps a secret.
pub(super) fn changes_a_project(author: &mut Author) {
    let project: ProjectName = "whole".parse().unwrap();
    let secret: SecretId = "whole/key".parse().unwrap();
    let mut service = ServiceSpec::new(name(0), "r.test/app:v1".parse().unwrap());
    service.container.options.mounts = vec![NodeMount::new("/srv/rows.db", "/rows.db", false)];
    service.container.pins = vec![Pin { secret: secret.clone(), version: 9 }];
    let target = ProjectSpec { name: project.clone(), services: vec![service], tasks: vec![] };
    let change = ProjectChange {
        deploy: deploy(DeployKind::Deploy, target),
        base_revision: Some(DeployId(0)),
        kept: [name(1)].into(),
        secrets: vec![(secret.clone(), vec![7; 8])],
        origin: Some(ProjectOrigin { name: "whole".to_owned(), ..ProjectOrigin::default() }),
    };
    for _ in 0..2 {
        author.writes(4, Command::ApplyProject(Box::new(change.clone())));
    }
    finish(author, &project);
    let pins = &author.cluster.projects[&project].services[&name(0)].spec.container.pins;
    assert_eq!((pins[0].version, author.cluster.secret(&secret).unwrap().latest), (1, 1));

    for action in [RunAction::Restart, RunAction::Start, RunAction::Stop]
        .into_iter()
        .cycle()
        .take(limits::HISTORY_KEPT + 1)
    {
        let kind = DeployKind::RunState { action, services: [name(0)].into() };
        author.writes(4, Command::BeginDeploy(deploy(kind, author.cluster.projects[&project].spec())));
        finish(author, &project);
    }
    assert!(author.cluster.projects[&project].services[&name(0)].is_stopped);

    let nothing = ProjectSpec { name: project.clone(), services: vec![], tasks: vec![] };
    author.writes(4, Command::BeginDeploy(deploy(DeployKind::Remove, nothing)));
    finish(author, &project);
    assert_eq!(author.cluster.storage[&project].users.services.len(), 1);

    let secret: SecretId = "saved/key".parse().unwrap();
    let by = "ann".to_owned();
    author.writes(4, Command::SetSecret { secret: secret.clone(), sealed: vec![7; 8], by: by.clone() });
    author.writes(4, Command::PurgeProject { project: "saved".parse().unwrap(), by, keeps_secrets: true });
    assert!(author.cluster.secret(&secret).is_some());
    undoes_a_purge(author);
    restores_with_origins(author);
    limits_a_preview(author);
    creates_without_starting(author);
}

/// A service and the task that it needs are stored, and the task runs once as a one-off container.
fn creates_without_starting(author: &mut Author) {
    let project: ProjectName = "created".parse().unwrap();
    let task = TaskSpec::new(name(1), "r.test/app:v1".parse().unwrap());
    let service = ServiceSpec {
        depends_on: vec![name(1)],
        optional_dependencies: vec![name(1)],
        restarts_with: vec![name(1)],
        ..ServiceSpec::new(name(0), task.container.image.clone())
    };
    let target = ProjectSpec { name: project.clone(), services: vec![service], tasks: vec![task.clone()] };
    let actions = [name(0), name(1)].map(|name| (name, RunAction::Stop)).into();
    author.writes(4, Command::BeginDeploy(deploy(DeployKind::Up { actions }, target)));
    let deploy = author.cluster.active_deploy(&project).unwrap().id;
    author.writes(4, Command::AdvanceStep { deploy, name: name(1), state: StepState::Done, reason: None });
    finish(author, &project);
    assert!(author.cluster.projects[&project].tasks[&name(1)].is_pending);

    let spec = Arc::new(TaskSpec {
        one_off: Some(OneOff { service: name(0), kept: true }),
        optional_dependencies: vec![name(0)],
        ..task
    });
    author.writes(
        4,
        Command::SpawnTask { id: AllocId::derive(&name(1), 27), project, spec, by: "ann".to_owned() },
    );
}

/// A token with a grant deploys a preview, and one more replica is over its budget.
fn limits_a_preview(author: &mut Author) {
    let grant = Grant {
        hosts: Some(["pr-*.shop.test".parse().unwrap()].into()),
        images: Some(["r.test".parse().unwrap()].into()),
        shared_secrets: Some([].into()),
        node_labels: [parse_label("pool=previews").unwrap()].into(),
        max_lifetime: Some(limits::DURATION_MAX),
        cpu: Some(limits::BUDGETED_CPU),
        memory: Some(limits::BUDGETED_MEMORY),
        pids: Some(limits::BUDGETED_PIDS),
        storage: Some(Bytes(1 << 40)),
    };
    let token = NewToken {
        name: "granted".parse().unwrap(),
        role: Role::Deployer(Projects::Only(["granted-*".parse().unwrap()].into())),
        grant: Arc::new(grant),
        hash: [24; 32],
        expires_at: None,
        uses: None,
        by: "ann".to_owned(),
    };
    author.writes(4, Command::CreateToken(token));

    let project: ProjectName = "granted-1".parse().unwrap();
    let mut service = ServiceSpec::new(name(0), "r.test/app:v1".parse().unwrap());
    service.container.options.preview = true;
    service.routes = vec![Route::new("pr-1.shop.test", "/", 80.try_into().unwrap())];
    service.routes[0].rules.forward_auth =
        ForwardAuth::new("http://auth.sso:4180/check?a", vec!["remote-user".to_owned()]);
    service.container.options.anonymous_volumes =
        vec![AnonymousVolume { path: "/data".to_owned(), copy: true, size: Some(limits::BUDGETED_VOLUME) }];
    for replicas in [1, 2] {
        let target = ProjectSpec {
            name: project.clone(),
            services: vec![ServiceSpec { replicas, ..service.clone() }],
            tasks: vec![],
        };
        let by = crate::Author {
            token: "granted".to_owned(),
            from: "192.0.2.1".to_owned(),
            what: "POST /v1/deploys".to_owned(),
        };
        let command = Box::new(Command::BeginDeploy(deploy(DeployKind::Deploy, target)));
        author.writes(4, Command::Audited { author: by, once: None, command });
    }
    assert_eq!(author.cluster.open_deploys(&project).count(), 1);
    finish(author, &project);
}

/// A purge hides a secret beside deleted volumes. It is restored, and hidden again.
fn undoes_a_purge(author: &mut Author) {
    let project: ProjectName = "undone".parse().unwrap();
    let volumes = ["a", "b"].map(|name| (name.parse().unwrap(), None));
    import(author, &project, volumes.into(), BTreeMap::new());
    let place = ReplicaPath { service: "db".parse().unwrap(), slot: 1, path: "/data".to_owned() };
    author.writes(4, DataCommand::AssignVolume("undone/b".parse().unwrap(), place).into());
    let secret: SecretId = "undone/key".parse().unwrap();
    let by = "ann".to_owned();
    author.writes(4, Command::SetSecret { secret: secret.clone(), sealed: vec![7; 8], by: by.clone() });

    let purge = Command::PurgeProject { project: project.clone(), by, keeps_secrets: false };
    let settings = DataCommand::RestoreProject(project.clone()).into();
    for command in [purge.clone(), DataCommand::RestoreSecrets(project.clone()).into(), settings, purge] {
        author.writes(4, command);
    }
    let first: VolumeId = "undone/a".parse().unwrap();
    let at = author.cluster.deletions[&first].at;
    author.writes(4, DataCommand::ForgetDeletion(first, at).into());
    assert!(
        author.cluster.secret(&secret).is_none() && !author.cluster.purged_secret_times(&project).is_empty()
    );
}

/// A volume gets earlier data with its replica's path, and then a copy from another project.
fn restores_with_origins(author: &mut Author) {
    let id: VolumeId = "returned/data".parse().unwrap();
    let owner =
        Some(VolumeOwner { service: name(0), slot: 2, path: "/data".to_owned(), used_at: Timestamp(2) });
    let own = DataOrigin { created_at: Some(Timestamp(1)), owner, ..DataOrigin::default() };
    let copy =
        DataOrigin { copied_from: "whole".parse().ok(), clean_task: Some(name(1)), ..DataOrigin::default() };
    for origin in [own.clone(), copy] {
        import(author, &id.project, [(id.name.clone(), None)].into(), [(id.name.clone(), origin)].into());
    }
    assert_eq!(author.cluster.former_origin(&id, Timestamp(u64::MAX)), Some(&own));
    assert_eq!(author.cluster.uncleaned_sources(&id.project).count(), 1);
}

/// A deploy that renews the volumes of a service deletes its old one. It advances the time.
pub(super) fn renews_a_volume(author: &mut Author) {
    let id: VolumeId = "renewed/old".parse().unwrap();
    import(author, &id.project, [(id.name.clone(), None)].into(), BTreeMap::new());
    let place = ReplicaPath { service: name(0), slot: 0, path: "/data".to_owned() };
    author.writes(4, DataCommand::AssignVolume(id.clone(), place).into());

    let service = ServiceSpec::new(name(0), "r.test/app:v1".parse().unwrap());
    let target = ProjectSpec { name: id.project.clone(), services: vec![service], tasks: vec![] };
    let backups = [(id.name.clone(), "ab".repeat(32))].into();
    let new = NewDeploy {
        renewed: [name(0)].into(),
        backups,
        awaited_backups: ["data".parse().unwrap()].into(),
        ..deploy(DeployKind::Deploy, target)
    };
    author.writes(author.cluster.time.0 + 1, Command::BeginDeploy(new));
    finish(author, &id.project);
    assert!(author.cluster.volumes[&id].is_deleted);
}

fn import(
    author: &mut Author,
    project: &ProjectName,
    volumes: BTreeMap<VolumeName, Option<Bytes>>,
    origins: BTreeMap<VolumeName, DataOrigin>,
) {
    let id = author.cluster.next_transfer(author.cluster.time);
    let transfer = Transfer {
        clean_task: None,
        origins,
        id,
        project: project.clone(),
        volumes,
        to: NodeId(1),
        kind: TransferKind::Import,
        state: TransferState::Copying,
        bytes: Bytes(0),
        standby: None,
        is_switch: false,
    };
    author.writes(4, DataCommand::BeginTransfer(transfer).into());
    for step in [TransferStep::Copied(Bytes(0)), TransferStep::Pause] {
        author.writes(4, DataCommand::AdvanceTransfer(id, step).into());
    }
    let complete = TransferStep::Complete { paused_at: Some(author.cluster.time), bytes: Bytes(0) };
    author.writes(4, DataCommand::AdvanceTransfer(id, complete).into());
}

fn deploy(kind: DeployKind, target: ProjectSpec) -> NewDeploy {
    NewDeploy::new(kind, Arc::new(target), "ann")
}

pub(super) fn finish(author: &mut Author, project: &ProjectName) {
    let deploy = author.cluster.active_deploy(project).unwrap().id;
    author.writes(4, Command::AdvanceStep { deploy, name: name(0), state: StepState::Done, reason: None });
    author.writes(4, Command::EndDeploy(deploy));
}
