//! Writes the part of a golden log in which one entry changes a project.

use mill_model::RunAction;
use mill_model::compose::ProjectOrigin;
use mill_model::spec::NodeMount;

use super::*;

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
}

fn deploy(kind: DeployKind, target: ProjectSpec) -> NewDeploy {
    NewDeploy {
        project: target.name.clone(),
        kind,
        target: Arc::new(target),
        replace: false,
        by: "ann".to_owned(),
        deployer_projects: None,
        watch: None,
        grace: None,
        commit: None,
    }
}

fn finish(author: &mut Author, project: &ProjectName) {
    let deploy = author.cluster.active_deploy(project).unwrap().id;
    author.writes(4, Command::AdvanceStep { deploy, name: name(0), state: StepState::Done, reason: None });
    author.writes(4, Command::EndDeploy(deploy));
}
