//! Writes the part of a golden log that has kept layers, anonymous volumes and an origin.

use mill_model::Commit;
use mill_model::adoption::{AdoptedContainer, AdoptedVolume, Adoption, AdoptionStage, ComposeSource};
use mill_model::choices::DeployChoices;
use mill_model::compose::{Domain, Preview, ProjectOrigin};
use mill_model::maintenance::Maintenance;
use mill_model::spec::AnonymousVolume;

use super::*;

/// A service is restarted with its layer. Then an update gives it an anonymous volume, and neither it nor its rollback succeeds.
pub(super) fn passes_data_on(author: &mut Author) {
    let project: ProjectName = "my-app".parse().unwrap();
    let workload = Workload { project: project.clone(), name: name(0) };
    let mut plain = ServiceSpec::new(name(0), "r.test/app:v1".parse().unwrap());
    plain.container.resources = Resources::default();
    plain.container.options.keep_writes = true;
    let mut with_volume = plain.clone();
    with_volume.container.options.anonymous_volumes =
        vec![AnonymousVolume { path: "/data".to_owned(), copy: true, size: None }];
    for (id, spec, kind) in [
        ("kept-2222", plain.clone(), DeployKind::Deploy),
        ("kept-3333", plain, DeployKind::Restart { service: name(0) }),
        ("kept-4444", with_volume, DeployKind::Deploy),
    ] {
        let fails = spec.container.has_anonymous_volumes();
        let deploy = author.cluster.next_deploy;
        let advance = |state, reason| Command::AdvanceStep { deploy, name: name(0), state, reason };
        let target = Arc::new(ProjectSpec { name: project.clone(), services: vec![spec], tasks: vec![] });
        author.writes(
            4,
            Command::BeginDeploy(NewDeploy {
                commit: Some(Box::new(Commit {
                    id: "3f9c2ab".to_owned(),
                    message: "Keep the data".to_owned(),
                    author: "ann".to_owned(),
                    is_dirty: fails,
                })),
                ..NewDeploy::new(kind, target, "ann")
            }),
        );
        author.writes(4, advance(StepState::Rolling, None));
        stop_replica(author, &workload);
        let version = author.cluster.deploys[&deploy].steps[&name(0)].to.unwrap().version;
        let new = NewAlloc {
            id: id.parse().unwrap(),
            workload: workload.clone(),
            index: 0,
            version,
            node: NodeId(1),
            deploy,
        };
        author.writes(4, Command::PlaceAllocs(vec![new]));
        if fails {
            let reason = StepReason::RollbackFailed {
                cause: Box::new(StepReason::Cancelled),
                failure: Some(Failure::Vanished),
            };
            author.writes(4, advance(StepState::RollingBack, None));
            author.writes(4, advance(StepState::RolledBack, Some(reason)));
        } else {
            author.writes(4, advance(StepState::Done, None));
        }
        author.writes(4, Command::EndDeploy(deploy));
    }
    let last = author.cluster.allocs_of(&workload).last().unwrap();
    assert_eq!(last.seeded_from, "kept-3333".parse().ok());
    records_a_preview(author, project);
}

fn records_a_preview(author: &mut Author, project: ProjectName) {
    let origin = ProjectOrigin {
        env_file: Some(mill_model::compose::EnvFileRecord {
            paths: vec!["/srv/.env".to_owned()],
            defined: ["KEY".to_owned()].into(),
            removed: ["TOKEN".to_owned()].into(),
        }),
        choices: Some(DeployChoices {
            closed_ports: ["db:5432".parse().unwrap()].into(),
            open_ports: ["web:80".parse().unwrap()].into(),
            skips_override: true,
            skips_env_file: true,
        }),
        reserved_hosts: ["staging.shop.test".to_owned()].into(),
        own_volumes: Some(["data".parse().unwrap()].into()),
        link_targets: Some(["/etc/keys/site.key".to_owned()].into()),
        application: Some("notes".parse().unwrap()),
        clean_task: Some(name(1)),
        images: [("web".parse().unwrap(), "r.test/web:v1".parse().unwrap())].into(),
        domains: vec![Domain { host: "app.test".to_owned(), service: name(0), port: 3000.try_into().ok() }],
        preview: Some(Preview {
            like: "staging".to_owned(),
            lifetime: Some(std::time::Duration::from_secs(3600)),
            expires_at: Some(Timestamp(3_600_004)),
            kept_volumes: ["data".parse().unwrap()].into(),
        }),
        name: "my_app".to_owned(),
        directory: "/srv/my_app".to_owned(),
        services: [name(0)].into(),
        volumes: [("Keep_Me".to_owned(), "data".parse().unwrap())].into(),
    };
    records_an_adoption(author, &project);
    let mut pulled = origin.images.clone();
    pulled.insert(name(1), "r.test/tool:v1".parse().unwrap());
    author.writes(4, Command::RecordPulls(project.clone(), pulled));
    author.writes(4, Command::SetOrigin(project.clone(), origin));
    assert_eq!(author.cluster.pulled_images(&project).len(), 1);
    let secret = "my-app/mill.variables".parse().unwrap();
    author.writes(4, Command::UpdateSecret { secret, sealed: vec![1], by: "ann".to_owned(), if_version: 7 });
    let allow_networks = vec!["192.0.2.0/24".parse().unwrap()];
    let page =
        Maintenance { message: Some("Back soon".to_owned()), page: Some("<p>".to_owned()), allow_networks };
    author.writes(4, Command::SetMaintenance(project.clone(), Some(Arc::new(page))));
    author.writes(4, Command::ExpireProject(project));
    author.writes(
        4,
        Command::PurgeProject {
            project: "brief".parse().unwrap(),
            by: "ann".to_owned(),
            keeps_secrets: false,
        },
    );
}

fn stop_replica(author: &mut Author, workload: &Workload) {
    let Some(id) = author.cluster.allocs_of(workload).last().map(|alloc| alloc.id.clone()) else { return };
    author.writes(4, Command::StopAllocs { allocs: vec![id.clone()], reason: StopReason::Replaced });
    let ended = AllocStatus { id, revision: 1, phase: Phase::Stopped, ports: vec![], ..status(0) };
    author.writes(4, Command::ReportAllocs { node: NodeId(1), statuses: vec![ended] });
}

pub(super) fn deletes_its_variables(author: &mut Author) {
    let (secret, by) = (|| "my-app/mill.variables".parse().unwrap(), || "laptop".to_owned());
    author.writes(4, Command::SetSecret { secret: secret(), sealed: vec![7; 8], by: by() });
    author.writes(4, Command::DeleteSecret { secret: secret(), by: by() });
}

fn records_an_adoption(author: &mut Author, project: &ProjectName) {
    let text = || "/srv/a".to_owned();
    let source = ComposeSource {
        name: "my_app".to_owned(),
        directory: text(),
        files: vec![text()],
        env_files: vec![text()],
        services: ["web".to_owned()].into(),
        docker_socket: Some("drop-service".to_owned()),
        variables: ["TAG".to_owned()].into(),
        digests: [format!("sha256:{}", "ab".repeat(32)).parse().unwrap()].into(),
    };
    let replica = Some(mill_model::volume::ReplicaPath { service: name(0), slot: 1, path: text() });
    let container = AdoptedContainer {
        id: "4b1d".to_owned(),
        name: "my_app-web-1".to_owned(),
        service: "web".to_owned(),
        restart: "always".to_owned(),
        was_running: true,
        started_at: "2026-01-01T00:00:00Z".to_owned(),
        last_start: Some("2026-01-02T00:00:00Z".to_owned()),
        start_order: 2,
        ports: [80].into(),
    };
    let other: ProjectName = "edge".parse().unwrap();
    let adoption = Adoption {
        node: "node-1".parse().unwrap(),
        stage: AdoptionStage::Adopted,
        neighbours: [other.clone()].into(),
        source,
        images: [(name(0), "r.test/app:v1".parse().unwrap())].into(),
        volumes: [(
            "data".parse().unwrap(),
            AdoptedVolume { docker_name: "my_app_data".to_owned(), replica },
        )]
        .into(),
        shared_volumes: [("static".to_owned(), text())].into(),
        paths: [text()].into(),
        networks: ["proxy".to_owned()].into(),
        containers: vec![container],
        deploy: Some(DeployId(1)),
    };
    author
        .writes(4, Command::SetAdoptions([(project.clone(), Some(adoption.clone())), (other, None)].into()));
    assert_eq!(author.cluster.adoptions[project], adoption);
}
