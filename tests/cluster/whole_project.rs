//! Tests that reverts and restores bring a whole project back, and that a deploy asks if only a part has returned.

use std::fs;
use std::path::PathBuf;

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_drivers_telemetry::logs::{Logs as _, Stream, StreamName};
use mill_model::limits::REPLACED_KEPT_FOR;
use mill_model::{ContainerName, RoleName};
use tempfile::TempDir;

use super::backups::set_store;
use super::client::{Client, compose_nodes, only_node, run_test};
use super::machine::TestNode;
use super::{ms, pass, secs, until};

const COMPOSE: &str = "services:
  db: {image: registry.test/db:v1, restart: always, volumes: ['data:/data']}
  queue: {image: registry.test/queue:v1, restart: always, volumes: [/queue]}
  web: {image: registry.test/web:v1, restart: always, volumes: ['./uploads:/uploads']}
volumes: {data: {}}";

const PATHS: [&str; 3] = ["/data", "/queue", "/uploads"];

struct Project {
    node: TestNode,
    other_nodes: Vec<TestNode>,
    laptop: Client,
    store: TempDir,
}

impl Project {
    /// Deploys a named volume, an anonymous one and a copied directory, and writes `first` to each.
    async fn deployed() -> Self {
        let project = Self::on(vec![only_node().await]).await;
        project.run(&["up"]).await;
        project.write("first");
        project
    }

    async fn on_two_nodes() -> Self {
        Self::on(compose_nodes(2).await).await
    }

    async fn on(mut nodes: Vec<TestNode>) -> Self {
        let node = nodes.remove(0);
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let laptop = Client::remote(&node, &CreateToken::new(RoleName::Admin)).await;
        laptop.write("compose.yaml", COMPOSE);
        laptop.write("uploads/rows", "developer");
        Self { node, other_nodes: nodes, laptop, store }
    }

    fn nodes_of_volumes(&self) -> Vec<String> {
        self.node.cluster().volumes.values().map(|volume| volume.node_name.to_string()).collect()
    }

    async fn run(&self, lines: &[&str]) {
        for line in lines {
            self.laptop.expect(line, Exit::Ok).await;
        }
    }

    fn edit(&self, from: &str, to: &str) {
        self.laptop.write("compose.yaml", &COMPOSE.replace(from, to));
    }

    fn file(&self, path: &str) -> Option<PathBuf> {
        let launches = [&self.node].into_iter().chain(&self.other_nodes).flat_map(|node| {
            let running = node.fakes.containers.running();
            node.fakes.containers.started().into_iter().filter(move |it| running.contains(&it.name))
        });
        launches.flat_map(|it| it.mounts).find(|it| it.path == path).map(|it| it.source.join("rows"))
    }

    fn write(&self, text: &str) {
        for path in PATHS {
            fs::write(self.file(path).unwrap(), text).unwrap();
        }
    }

    /// Waits until the containers have these rows at [`PATHS`].
    async fn has(&self, expected: [&str; 3]) {
        until("the containers have their rows", async || {
            let found =
                PATHS.map(|path| self.file(path).map(|it| fs::read_to_string(it).unwrap_or_default()));
            if found == expected.map(|it| Some(it.to_owned())) { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }

    async fn pass_a_day(&mut self) {
        self.node.kill().await;
        self.node.fakes.clock.jump_forward(REPLACED_KEPT_FOR);
        self.node.start().await;
        until("the deletions have expired", async || {
            let left = self.node.cluster().deletions.len();
            self.node.api().projects().await.map_err(|error| error.to_string())?;
            if left == 0 { Ok(()) } else { Err(left.to_string()) }
        })
        .await;
        self.laptop = Client::remote(&self.node, &CreateToken::new(RoleName::Admin)).await;
        self.laptop.write("compose.yaml", COMPOSE);
        self.laptop.write("uploads/rows", "developer");
    }

    async fn is_refused_for(&self, paths: &[&str]) {
        let text = self.laptop.expect("up", Exit::Refused).await;
        for path in PATHS {
            assert_eq!(
                text.contains(&format!("{path} would start without its data")),
                paths.contains(&path),
                "{text}"
            );
        }
    }
}

#[test]
fn hinted_revert_brings_all_volumes_back_also_after_a_fresh_start() {
    run_test(async || {
        let project = Project::deployed().await;
        let text = project.laptop.expect("down --purge --yes", Exit::Ok).await;
        assert!(text.contains("`mill volume revert --all -p notes`"), "{text}");
        project.run(&["up"]).await;
        project.has(["", "", "developer"]).await;

        project.run(&["volume revert --all -p notes --yes"]).await;
        project.has(["first"; 3]).await;
        project.laptop.expect("volume revert --all --yes", Exit::Failed).await;
    });
}

#[test]
fn deploy_after_a_partial_revert_needs_consent() {
    run_test(async || {
        let project = Project::deployed().await;
        project.run(&["down --volumes --yes"]).await;
        let text = project.laptop.expect("volume revert anon-queue-queue-1 --yes", Exit::Ok).await;
        assert!(text.contains("not reverted: notes/data;"), "{text}");
        project.is_refused_for(&["/data"]).await;

        assert!(project.laptop.expect("compose run -d db", Exit::Failed).await.contains("without its data"));
        project.run(&["up --yes", "up"]).await;
        project.has(["", "first", "first"]).await;
    });
}

#[test]
fn deploy_after_a_partial_restore_needs_consent_and_the_rest_can_be_restored() {
    run_test(async || {
        let mut project = Project::deployed().await;
        project.run(&["backup now", "down --purge --yes"]).await;
        project.pass_a_day().await;
        project.run(&["volume restore data"]).await;
        project.is_refused_for(&["/queue", "/uploads"]).await;

        project.run(&["up db", "volume restore --all --yes", "up"]).await;
        project.has(["first"; 3]).await;

        // The recovery is over, so this starts fresh. The copy of a directory outlives `down --volumes`.
        project.run(&["down --volumes --yes", "up"]).await;
        project.has(["", "", "first"]).await;
    });
}

#[test]
fn restore_of_a_project_brings_the_deleted_member_of_a_set_to_the_node_of_the_others() {
    run_test(async || {
        let project = Project::on_two_nodes().await;
        let compose = "services:
  web: {image: registry.test/web:v1, volumes: ['./uploads:/uploads', 'media:/media'], x-mill: {node: node-2}}
volumes: {media: {}}";
        project.laptop.write("compose.yaml", compose);
        project.run(&["up", "backup now", "down --volumes --yes", "volume restore --all --yes"]).await;
        assert_eq!(project.nodes_of_volumes(), ["node-2"; 2]);

        project.run(&["down --purge --yes", "volume restore --all --yes"]).await;
        assert_eq!(project.nodes_of_volumes(), ["node-2"; 2]);
    });
}

#[test]
fn revert_of_a_project_moves_its_new_volumes_to_the_deleted_data() {
    run_test(async || {
        let project = Project::on_two_nodes().await;
        project.run(&["up"]).await;
        project.write("first");
        let homes = project.nodes_of_volumes();
        let other = if homes[1] == "node-1" { "node-2" } else { "node-1" };

        project
            .run(&[
                "down --volumes --yes",
                "up",
                &format!("volume move data {other}"),
                "volume revert --all --yes",
            ])
            .await;
        assert_eq!(project.nodes_of_volumes(), homes);
        project.has(["first"; 3]).await;
    });
}

#[test]
fn restore_never_chooses_a_backup_of_the_data_that_a_revert_has_undone() {
    run_test(async || {
        let project = Project::deployed().await;
        project.run(&["volume backup data", "down --volumes --yes", "up"]).await;
        project.write("second");
        project.run(&["backup now", "volume revert --all --yes"]).await;
        project.write("third");

        project.run(&["volume restore data --yes"]).await;
        project.laptop.expect("volume restore anon-queue-queue-1 --yes", Exit::Failed).await;
        project.has(["first", "third", "third"]).await;
    });
}

#[test]
fn renewal_of_anonymous_volumes_is_rolled_back_with_its_deploy_and_can_be_reverted() {
    run_test(async || {
        let project = Project::deployed().await;
        project
            .node
            .fakes
            .containers
            .script("crash", Script { ends: Some((ms(100), 1)), ..Script::default() });
        for (from, to) in [("queue:v1", "crash:v1"), ("db:v1,", "crash:v1, depends_on: [queue],")] {
            project.edit(from, to);
            project.laptop.expect("compose up -d -V", Exit::Failed).await;
            project.has(["first"; 3]).await;
        }

        project.edit("", "");
        project.run(&["compose up -d -V"]).await;
        project.has(["first", "", "first"]).await;
        let cluster = project.node.cluster();
        assert_eq!(cluster.volumes.values().filter(|volume| !volume.is_deleted).count(), 3);

        project.run(&["volume revert --all --yes"]).await;
        project.has(["first"; 3]).await;
    });
}

#[test]
fn new_image_of_a_service_with_data_comes_after_a_backup_that_the_history_names() {
    run_test(async || {
        let project = Project::deployed().await;
        project.edit("db:v1", "db:v2");
        assert!(!project.laptop.expect("up", Exit::Ok).await.contains("backing up"), "it has no schedule");

        project.run(&["backup schedule nightly", "down"]).await;
        project.edit("db:v1", "db:v3");
        let plan = project.laptop.expect("plan", Exit::Ok).await;
        assert_eq!(
            (plan.matches("back up the").count(), plan.contains("back up the volume data")),
            (1, true)
        );
        project.run(&["up"]).await;
        project.write("converted");

        let history = project.laptop.expect("history", Exit::Ok).await;
        let (_, backup) = history.split_once("data=").unwrap();
        project.run(&[&format!("volume restore data --yes --from {backup:.8}")]).await;
        project.has(["first", "converted", "converted"]).await;
    });
}

#[test]
fn failed_backup_before_a_new_image_stops_a_terminal_and_warns_a_script() {
    run_test(async || {
        let mut project = Project::deployed().await;
        project.run(&["backup schedule nightly"]).await;
        fs::remove_dir_all(project.store.path()).unwrap();
        project.edit("db:v1", "db:v2");

        let running = project.node.fakes.containers.running();
        for (answer, exit) in [(Some(""), Exit::Refused), (None, Exit::Ok)] {
            assert_eq!(project.node.fakes.containers.running(), running);
            project.laptop.answer = answer;
            assert!(project.laptop.expect("up", exit).await.contains("notes/data, which wasn't backed up"));
        }
        assert!(!project.laptop.expect("history", Exit::Ok).await.contains("data="));
    });
}

async fn new_tenant(node: &TestNode) -> Client {
    let token = serde_json::json!({"role": "deployer", "projects": ["notes"]});
    let tenant = Client::remote(node, &serde_json::from_value(token).unwrap()).await;
    tenant.write("compose.yaml", &COMPOSE.replace("'./uploads:/uploads'", ""));
    tenant
}

#[test]
fn purged_data_is_only_for_an_admin_or_an_older_token() {
    run_test(async || {
        let project = Project::deployed().await;
        let key = "notes/key".parse().unwrap();
        project.node.api().set_secret(&key, b"original".to_vec().into()).await.unwrap();
        let older = new_tenant(&project.node).await;
        project.run(&["volume backup data", "down --purge --yes"]).await;

        let newer = new_tenant(&project.node).await;
        newer.run("volume replaced notes/data --delete --yes").await;
        newer
            .write("key.kdl", r#"service "web" { image "registry.test/web:v1"; secret "key" path="/key"; }"#);
        for line in [
            "volume revert notes/data --yes",
            "volume restore notes/data --yes",
            "secret get notes/key",
            "deploy -f key.kdl",
        ] {
            assert_ne!(newer.run(line).await.exit, Exit::Ok, "{line}");
        }
        // It can undo its own purge, which gives it nothing from before the first.
        for line in ["up --yes", "down --purge --yes", "volume revert notes/data --yes"] {
            newer.expect(line, Exit::Ok).await;
        }
        assert_ne!(newer.run("secret get notes/key").await.exit, Exit::Ok);
        project.node.api().set_secret(&key, b"new".to_vec().into()).await.unwrap();

        for (tenant, is_older) in [(&newer, false), (&older, true)] {
            assert_eq!(tenant.run("volume replaced").await.text.contains("uploads"), is_older);
            assert_eq!(tenant.run("volume backups").await.text.contains("notes/data"), is_older);
            assert_eq!(
                tenant.run("secret get notes/key --version 1").await.text.contains("original"),
                is_older
            );
        }
    });
}

#[test]
fn log_from_before_a_purge_is_only_for_an_older_token() {
    run_test(async || {
        let project = Project::deployed().await;
        let node = &project.node;
        let older = new_tenant(node).await;
        node.logs.set_now(node.cluster().time);
        project.run(&["down --purge --yes"]).await;
        let newer = new_tenant(node).await;
        newer.expect("up --yes", Exit::Ok).await;

        // A node that was down during the purge retires such a log only now.
        let ContainerName { alloc, incarnation } = node.fakes.containers.running().pop_first().unwrap();
        node.logs
            .write(&StreamName { alloc: alloc.clone(), incarnation, stream: Stream::Stdout }, "private\n");
        pass(secs(1)).await;
        node.logs.retire(&alloc).await.unwrap();
        let retained = node.logs.retained(None).await.unwrap().pop().unwrap();

        for (tenant, is_older) in [(&newer, false), (&older, true)] {
            let text = tenant.run(&format!("logs {retained}")).await.text;
            assert_eq!(text.contains("private"), is_older, "{text}");
        }
    });
}
