//! Tests that a rehearsal runs on a project's backups, leaves the project alone, and leaves nothing behind.

use std::fs;

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_network::probes::Answer;
use mill_drivers_runtime::containers::{Launch, Script};
use mill_drivers_system::clock::Clock as _;
use mill_model::limits::BUDGETED_MEMORY;
use mill_model::{Bytes, Phase, ProjectName, RoleName, Workload};
use serde_json::json;
use tempfile::TempDir;

use super::backups::set_store;
use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::points_in_time::{has_rows, rows};
use super::standbys::problem;
use super::{ms, pass, secs, until};

const FILE: &str = "services:
  db:
    image: registry.test/db:v1
    restart: always
    ports: ['5432:5432']
    environment: [DB_PASSWORD]
    volumes: ['data:/data', /queue, './uploads:/uploads']
    networks: [default, edge]
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate: {image: registry.test/migrate:v1}
networks: {edge: {external: true}}
volumes: {data: {}}";

struct Project {
    node: TestNode,
    root: Client,
    _store: TempDir,
}

impl Project {
    /// Its volume has `today`, and its backup `last night`.
    async fn backed_up() -> Self {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        node.fakes.containers.script("migrate", Script { ends: Some((ms(100), 0)), ..Script::default() });
        node.fakes.containers.script("crash", Script { ends: Some((ms(100), 1)), ..Script::default() });
        let root = Client::on_node(&node);
        root.write("compose.yaml", FILE);
        root.write(".env", "DB_PASSWORD=first-password");
        root.write("uploads/photo", "photo");
        root.expect("up --yes", Exit::Ok).await;

        let unsaved = root.expect("up --rehearse", Exit::Refused).await;
        assert!(unsaved.contains("has no backup"), "{unsaved}");
        fs::write(rows(&node, "notes/data"), "last night").unwrap();
        root.expect("backup now", Exit::Ok).await;
        fs::write(rows(&node, "notes/data"), "today").unwrap();
        Self { node, root, _store: store }
    }

    /// Waits until the copy's database runs.
    async fn copy(&self) -> Launch {
        until("the copy runs", async || {
            let running = self.node.fakes.containers.running();
            let mut launches = self.node.fakes.containers.started().into_iter();
            let found =
                launches.find(|it| it.options.sealed && !it.mounts.is_empty() && running.contains(&it.name));
            found.ok_or_else(|| "it doesn't".to_owned())
        })
        .await
    }

    async fn has_no_copy(&self) {
        until("nothing of the copy is left", async || {
            let cluster = self.node.cluster();
            let is_copy = |project: &ProjectName| project.rehearsed().is_some();
            let left = [
                cluster.has_copy(&"notes".parse().unwrap()),
                cluster.deletions.keys().any(|id| is_copy(&id.project)),
                cluster.stored_versions().any(|(id, ..)| id.scope.project().is_some_and(is_copy)),
            ];
            if left == [false; 3] { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
    }
}

#[test]
fn copy_has_the_backups_and_the_new_secrets_and_production_has_neither() {
    run_test(async || {
        let project = Project::backed_up().await;
        let name: ProjectName = "notes".parse().unwrap();
        let before = project.node.cluster();
        project.root.write(".env", "DB_PASSWORD=second-password");
        let inspect = async {
            let copy = project.copy().await;
            let file = |path, name| {
                let mount = copy.mounts.iter().find(|it| it.path == path).unwrap();
                assert!(!mount.source.starts_with(project.root.path("")), "{path} is production's");
                fs::read_to_string(mount.source.join(name)).unwrap()
            };
            assert_eq!([file("/data", "rows"), file("/uploads", "photo")], ["last night", "photo"]);
            assert!(copy.env.contains(&("DB_PASSWORD".to_owned(), "second-password".to_owned())));
            assert!(copy.options.network.joins.iter().all(|it| it.internal && !it.shared));

            let cluster = project.node.cluster();
            assert_eq!(
                cluster.volumes.len(),
                2 * before.volumes.len(),
                "the anonymous volume is restored too"
            );
            assert_eq!(cluster.claimed_services().filter(|(_, spec)| spec.is_public()).count(), 1);
            project
                .root
                .write("open.kdl", r#"project "notes-mill-rehearsal"; service "web" { image "web:1"; }"#);
            for line in ["deploy -f open.kdl --yes", "run -p notes-mill-rehearsal registry.test/migrate:v1"] {
                let refused = project.root.run(line).await.text;
                assert!(refused.contains("sealed copy"), "{refused}");
            }
        };
        let (report, ()) = tokio::join!(project.root.expect("up --rehearse", Exit::Ok), inspect);
        assert!(report.contains("the rehearsal of notes has passed"), "{report}");

        project.has_no_copy().await;
        let after = project.node.cluster();
        assert_eq!(after.projects[&name], before.projects[&name]);
        assert!(after.secrets().eq(before.secrets()));
        has_rows(&project.node, "notes/data", "today").await;
    });
}

#[test]
fn failed_task_and_crashing_service_fail_the_rehearsal_without_a_problem() {
    run_test(async || {
        let project = Project::backed_up().await;
        for image in ["registry.test/migrate:v1", "registry.test/db:v1"] {
            project.root.write("compose.yaml", &FILE.replace(image, "registry.test/crash:v1"));
            let error = project.root.expect("up --rehearse", Exit::Failed).await;
            assert!(error.contains("the rehearsal of notes has failed"), "{error}");
            project.has_no_copy().await;
            project.root.expect("status", Exit::Ok).await;
        }
    });
}

#[test]
fn copy_that_would_leave_the_data_behind_or_reach_its_node_is_refused() {
    run_test(async || {
        let project = Project::backed_up().await;
        for (file, reason) in [
            (FILE.replace("'data:", "'new:").replace("{data:", "{new:"), "without its present data"),
            (FILE.replace("restart: always", "privileged: true"), "`db` is privileged"),
            (FILE.replace("restart: always", "cap_add: [SYS_ADMIN]"), "SYS_ADMIN"),
            (
                FILE.replace("restart: always", "deploy: {placement: {constraints: [node.labels.gpu==yes]}}"),
                "can't be",
            ),
        ] {
            project.root.write("compose.yaml", &file);
            let error = project.root.expect("up --rehearse", Exit::Refused).await;
            assert!(error.contains(reason), "{error}");
        }
    });
}

#[test]
fn copy_of_an_abandoned_rehearsal_is_hidden_from_other_tokens_and_deleted() {
    run_test(async || {
        let project = Project::backed_up().await;
        let token = CreateToken {
            project_patterns: ["notes-*".parse().unwrap()].into(),
            ..CreateToken::new(RoleName::Deployer)
        };
        let stranger = Client::remote(&project.node, &token).await;
        tokio::select! {
            output = project.root.run("up --rehearse") => panic!("{}", output.text),
            _ = project.copy() => {}
        }
        stranger.expect("secret get notes-mill-rehearsal/DB_PASSWORD", Exit::Refused).await;
        assert!(!stranger.expect("volume list", Exit::Ok).await.contains("rehearsal"));
        pass(secs(80)).await;
        project.has_no_copy().await;
    });
}

#[test]
fn verification_starts_the_project_from_its_backups_and_reports_a_failure() {
    run_test(async || {
        let project = Project::backed_up().await;
        project.root.expect("compose stop", Exit::Ok).await;
        project.root.expect("backup schedule --rehearse notes", Exit::Ok).await;
        project.copy().await;
        project.root.expect("compose start db", Exit::Ok).await;
        until("the status has the start", async || {
            let status = project.root.expect("status", Exit::Ok).await;
            if status.contains("notes last started from its backups") { Ok(()) } else { Err(status) }
        })
        .await;
        project.has_no_copy().await;
        let started = project.node.fakes.containers.started();
        let migrations =
            started.iter().filter(|it| it.options.sealed && it.image.to_string().contains("migrate"));
        assert_eq!(migrations.count(), 0, "the data has had its migration");

        project.node.fakes.containers.script("db", Script { ends: Some((ms(100), 1)), ..Script::default() });
        project.root.expect("backup schedule --rehearse none", Exit::Ok).await;
        project.root.expect("backup schedule --rehearse notes", Exit::Ok).await;
        pass(secs(60)).await;
        let found = problem(&project.node.api(), "backup_start").await;
        assert!(found.contains("`db`"), "{found}");
    });
}

#[test]
fn writable_directory_with_code_that_its_backup_lacks_is_refused() {
    run_test(async || {
        let project = Project::backed_up().await;
        project.root.write("uploads/002.sql", "drop table users");
        // The node's clock is paused, and may be ahead of the file system's.
        let file = fs::File::options().write(true).open(project.root.path("uploads/002.sql")).unwrap();
        file.set_modified(std::time::SystemTime::now() + secs(3600)).unwrap();

        let error = project.root.expect("up --rehearse", Exit::Refused).await;
        assert!(error.contains("002.sql") && error.contains("add `:ro`"), "{error}");
    });
}

#[test]
fn task_runs_again_if_its_work_is_in_no_backup() {
    let empty_volume = FILE
        .replace("migrate:v1}", "migrate:v1, volumes: ['static:/static']}")
        .replace("'data:/data',", "'data:/data', 'static:/static',")
        .replace("{data: {}}", "{data: {}, static: {x-mill: {backup: {schedule: never}}}}");
    let broker = FILE.replace(
        "migrate:v1}",
        "migrate:v1, depends_on: [broker]}
  broker: {image: registry.test/broker:v1, restart: always}",
    );
    for file in [empty_volume, broker] {
        run_test(async || {
            let project = Project::backed_up().await;
            project.root.write("compose.yaml", &file);
            for line in ["up --yes", "backup now", "backup schedule --rehearse notes"] {
                project.root.expect(line, Exit::Ok).await;
            }
            project.copy().await;
            let started = project.node.fakes.containers.started();
            assert!(started.iter().any(|it| it.options.sealed && it.image.to_string().contains("migrate")));
        });
    }
}

#[test]
fn service_that_no_longer_listens_fails_and_a_purge_takes_the_copy_along() {
    run_test(async || {
        let project = Project::backed_up().await;
        let db = Workload { project: "notes".parse().unwrap(), name: "db".parse().unwrap() };
        let address = project.node.cluster().allocs_of(&db).find_map(|it| it.address).unwrap();
        project.node.fakes.probes.answer((address, 5432).into(), Some(Answer::Well));
        until("production's database listens", async || {
            let phases: Vec<Phase> =
                project.node.cluster().allocs_of(&db).map(|it| it.status.phase).collect();
            if phases == [Phase::Healthy] { Ok(()) } else { Err(format!("{phases:?}")) }
        })
        .await;

        tokio::select! {
            output = project.root.run("up --rehearse") => panic!("{}", output.text),
            () = pass(secs(50)) => {}
        }
        let name: ProjectName = "notes".parse().unwrap();
        assert_eq!(project.node.cluster().rehearsals[&name].end, None);

        until("the project is purged", async || {
            let output = project.root.run("down --purge --yes").await;
            if output.exit == Exit::Ok { Ok(()) } else { Err(output.text) }
        })
        .await;
        assert!(!project.node.cluster().has_copy(&name));
    });
}

#[test]
fn copy_takes_nothing_of_a_tokens_budget_and_is_stopped_before_the_disk_is_full() {
    run_test(async || {
        let project = Project::backed_up().await;
        let request =
            json!({"role": "deployer", "projects": ["notes"], "grant": {"memory": 3 * BUDGETED_MEMORY.0}});
        let ci = Client::remote(&project.node, &serde_json::from_value(request).unwrap()).await;
        let meanwhile = async {
            project.copy().await;
            ci.expect("run -p notes registry.test/migrate:v1", Exit::Ok).await;
            project.node.fakes.volumes.set_room(Bytes(0));
        };
        let (error, ()) = tokio::join!(project.root.expect("up --rehearse", Exit::Failed), meanwhile);
        assert!(error.contains("is nearly full, so the copy was stopped"), "{error}");
        project.has_no_copy().await;
        assert_eq!(project.node.fakes.containers.running().len(), 1, "production's database runs");
    });
}

#[test]
fn verification_fails_if_another_project_has_the_name_of_the_copy() {
    run_test(async || {
        let project = Project::backed_up().await;
        project
            .root
            .write("other.kdl", r#"project "notes-mill-rehearsal"; service "web" { image "web:1"; }"#);
        project.root.expect("deploy -f other.kdl", Exit::Ok).await;
        project.root.expect("backup schedule --rehearse notes", Exit::Ok).await;
        let found = problem(&project.node.api(), "backup_start").await;
        assert!(found.contains("notes-mill-rehearsal"), "{found}");
    });
}

#[test]
fn slow_migration_on_which_nothing_depends_is_awaited() {
    run_test(async || {
        let project = Project::backed_up().await;
        project
            .node
            .fakes
            .containers
            .script("slow", Script { ends: Some((secs(90), 1)), ..Script::default() });
        let file = |image| {
            FILE.replace("\nnetworks:", &format!("\n  fill: {{image: registry.test/{image}:v1}}\nnetworks:"))
        };
        for is_deployed in [false, true] {
            if is_deployed {
                project.root.write("compose.yaml", &file("migrate"));
                project.root.expect("up", Exit::Ok).await;
            }
            project.root.write("compose.yaml", &file("slow"));
            let error = project.root.expect("up --rehearse", Exit::Failed).await;
            assert!(error.contains("fill"), "{error}");
            project.has_no_copy().await;
        }
    });
}

#[test]
fn backup_of_data_that_a_restore_has_discarded_is_refused() {
    run_test(async || {
        let project = Project::backed_up().await;
        pass(secs(10)).await;
        let restore = format!("volume restore --all --at {} --yes", project.node.fakes.clock.now());
        pass(secs(10)).await;
        for line in ["backup now", "volume restore --all --yes", "up --rehearse", &restore] {
            project.root.expect(line, Exit::Ok).await;
        }
        let error = project.root.expect("up --rehearse", Exit::Refused).await;
        assert!(error.contains("has got other data since its last backup"), "{error}");
    });
}

#[test]
fn new_image_gets_the_deadline_of_its_update() {
    run_test(async || {
        let project = Project::backed_up().await;
        let file = FILE.replace("db:v1", "db:v2\n    x-mill: {update: {deadline: 15s}}");
        project.root.write("compose.yaml", &file);
        project.root.expect("up --rehearse", Exit::Failed).await;
        let end = project.node.cluster().rehearsals.values().next().unwrap().end.clone().unwrap();
        assert!(end.failure.as_ref().is_some_and(|reason| reason.contains("after 15")), "{end:?}");
    });
}
