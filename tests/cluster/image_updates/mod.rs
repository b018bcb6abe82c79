//! Tests the scheduled checks of tags, and the deploys of newer images.

mod data_paths;
mod together;

use std::fs;
use std::time::Duration;

use mill_cli::Exit;
use mill_drivers_runtime::containers::{ExecOutcome, Script};
use mill_drivers_runtime::images::{ImageConfig, PullError, architecture};
use mill_drivers_system::clock::Clock as _;
use mill_fsm::image_update::UpdateStage;
use mill_model::{Digest, ImageRef};

use super::backups::set_store;
use super::client::{Client, compose_nodes, only_node, run_test};
use super::machine::TestNode;
use super::standbys::problem;
use super::{ms, pass, secs, until};

pub(super) const DEPLOY: &str = "x-mill: {auto-update: {deploy: {schedule: '*/5 * * * *'}}}";

pub(super) const HEALTHCHECK: &str = "healthcheck: {test: [CMD, ok], interval: 1s, retries: 1}";

struct Project {
    node: TestNode,
    root: Client,
}

impl Project {
    /// `APP` stands for the image that gets updates, and `DEPLOY` for the setting.
    async fn deployed(services: &str) -> Self {
        let node = only_node().await;
        jump_to_next_check(&node);
        Self::deployed_on(node, services).await
    }

    async fn deployed_on(node: TestNode, services: &str) -> Self {
        let root = Client::on_node(&node);
        node.fakes.images.set_tag(&tag(), digest('a'));
        node.fakes.containers.script("migrate", Script { ends: Some((ms(100), 0)), ..Script::default() });
        let services = services.replace("APP", &format!("image: {}", tag())).replace("DEPLOY", DEPLOY);
        let services = services.replace("HEALTHCHECK", HEALTHCHECK);
        root.write("compose.yaml", &format!("services:\n{services}\nvolumes: {{data: {{}}}}"));
        root.expect("up", Exit::Ok).await;
        pass(secs(2)).await;
        Self { node, root }
    }

    /// Moves the tag, and waits for the next check with its deploy.
    async fn release(&self, digit: char) {
        self.node.fakes.images.set_tag(&tag(), digest(digit));
        self.check().await;
    }

    async fn check(&self) {
        run_check(&self.node).await;
    }

    /// Returns the first digit of each container's digest, for those with the tag.
    fn digests(&self) -> String {
        let spec = self.node.cluster().projects.values().next().unwrap().spec();
        let images = spec.containers().map(|it| &it.image).filter(|image| image.unpinned() == tag());
        images.map(|image| format!("{:.1}", image.digest.as_ref().unwrap().hex())).collect()
    }

    fn declare_volume(&self, digit: char, path: &str) {
        let volumes = Some([(path.to_owned(), serde_json::json!({}))].into());
        let config = ImageConfig { volumes, ..ImageConfig::default() };
        self.node.fakes.images.set_config(&tag().pinned(digest(digit)), config);
    }

    async fn reports(&self, kind: &str, text: &str) {
        let found = problem(&self.node.api(), kind).await;
        assert!(found.contains(text), "{found}");
    }
}

/// Waits for the next check, and for its deploy.
pub(super) async fn run_check(node: &TestNode) {
    jump_to_next_check(node);
    pass(secs(5)).await;
    until("the update has ended", async || {
        let cluster = node.cluster();
        let pending = cluster.volumes.values().filter(|it| it.backups.requested_at.is_some()).count();
        pass(secs(2)).await;
        let open = node.cluster().active_deploys().len();
        if pending + open == 0 { Ok(()) } else { Err(format!("{pending} backups, {open} deploys")) }
    })
    .await;
}

/// The clock starts at the real time. After this, no check comes between the steps of a test.
pub(super) fn jump_to_next_check(node: &TestNode) {
    let interval = 5 * 60 * 1000;
    node.fakes.clock.jump_forward(ms(interval - node.fakes.clock.now().0 % interval));
}

pub(super) fn unhealthy() -> Script {
    Script { exec: ExecOutcome { code: 1, output: String::new() }, ..Script::default() }
}

fn tag() -> ImageRef {
    "registry.test/app:v1".parse().unwrap()
}

fn digest(digit: char) -> Digest {
    format!("sha256:{}", String::from(digit).repeat(64)).parse().unwrap()
}

#[test]
fn newer_image_is_reported_until_a_user_deploys_it() {
    run_test(async || {
        let project = Project::deployed("  web: {APP, x-mill: {auto-update: notify}}").await;
        project.node.fakes.images.set_tag(&tag(), digest('b'));
        for _ in 0..48 {
            project.node.fakes.clock.jump_forward(Duration::from_mins(30));
            pass(secs(2)).await;
        }
        project.reports("image_update", "notes/web: registry.test/app:v1 is now bbbb").await;
        assert_eq!(project.digests(), "a");

        project.root.expect("up --pull always", Exit::Ok).await;
        assert!(!project.root.run("status").await.text.contains("newer image"));
    });
}

#[test]
fn update_needs_a_backup_and_takes_the_migration_along() {
    run_test(async || {
        let project = Project::deployed(
            "  web: {APP, DEPLOY, volumes: ['data:/data'], depends_on: [db]}
  db: {image: registry.test/db:v1, volumes: [/db]}
  idle: {image: registry.test/idle:v1}
  migrate: {APP, x-mill: {task: true, on-deploy: false}}",
        )
        .await;
        project.root.expect("stop idle", Exit::Ok).await;

        let lost = tempfile::tempdir().unwrap();
        set_store(&project.node.api(), &lost).await;
        project.root.expect("backup schedule nightly", Exit::Ok).await;
        fs::remove_dir_all(lost.path()).unwrap();
        project.release('b').await;
        project.reports("image_update", "isn't deployed: the backup of").await;
        assert_eq!(project.digests(), "aa");

        let store = tempfile::tempdir().unwrap();
        set_store(&project.node.api(), &store).await;
        project.release('b').await;
        assert_eq!(project.digests(), "bb");
        assert_eq!(project.node.fakes.containers.running().len(), 2);
        let history = project.root.expect("history", Exit::Ok).await;
        assert!(["auto-update", "data=", "anon-db"].iter().all(|it| history.contains(it)), "{history}");

        project.root.expect("compose up -d web", Exit::Ok).await;
        assert_eq!(project.digests(), "bb");
    });
}

#[test]
fn digest_that_failed_or_was_rolled_back_is_not_tried_again() {
    run_test(async || {
        let project = Project::deployed(
            "  web: {APP, DEPLOY, restart: always}\n  migrate: {APP, x-mill: {task: true, on-deploy: false}}",
        )
        .await;
        let containers = &project.node.fakes.containers;
        containers.script("app", Script { ends: Some((ms(100), 1)), ..Script::default() });
        project.release('b').await;
        project.reports("deploy_failed", "web").await;
        project.reports("image_update", "rolled back").await;

        containers.script("app", Script::default());
        for line in ["compose up -d web", "compose up -d --force-recreate web"] {
            project.root.expect(line, Exit::Ok).await;
        }
        project.release('b').await;
        project.reports("image_update", "has tried it already").await;
        assert!(project.digests().starts_with('a'));

        project.root.expect("down", Exit::Ok).await;
        let output = project.root.expect("up", Exit::Ok).await;
        assert!(output.contains("has tried it already") && output.contains("--pull always"), "{output}");
        assert!(project.digests().starts_with('a'));

        project.release('c').await;
        assert_eq!(project.digests(), "cc");
        project.root.expect("rollback", Exit::Ok).await;
        project.release('c').await;
        assert!(project.digests().starts_with('a'));

        let file = fs::read_to_string(project.root.path("compose.yaml")).unwrap();
        project.root.write("compose.yaml", &file.replace(&format!("{DEPLOY}, "), ""));
        project.root.expect("compose up -d", Exit::Ok).await;
        assert!(project.digests().starts_with('a'));
    });
}

#[test]
fn compose_up_during_an_update_keeps_the_new_image() {
    run_test(async || {
        let project = Project::deployed("  web: {APP, DEPLOY}").await;
        project.node.fakes.images.set_tag(&tag(), digest('b'));
        jump_to_next_check(&project.node);
        until("the update has begun", async || {
            if project.node.cluster().active_deploys().is_empty() { Err(String::new()) } else { Ok(()) }
        })
        .await;

        project.root.expect("compose up -d", Exit::Ok).await;
        assert_eq!(project.digests(), "b");
    });
}

#[test]
fn new_leader_continues_an_update() {
    run_test(async || {
        let mut others = compose_nodes(3).await;
        for node in &others {
            jump_to_next_check(node);
            node.fakes.images.set_tag(&tag(), digest('a'));
        }
        let services = "  web: {APP, DEPLOY, volumes: ['data:/data'],
    deploy: {placement: {constraints: [node.hostname == node-3]}}}";
        let project = Project::deployed_on(others.remove(2), services).await;
        let store = tempfile::tempdir().unwrap();
        set_store(&project.node.api(), &store).await;
        project.root.expect("backup schedule nightly", Exit::Ok).await;

        for node in others.iter().chain([&project.node]) {
            node.fakes.images.set_tag(&tag(), digest('b'));
            jump_to_next_check(node);
        }
        until("the backup has begun", async || {
            let cluster = project.node.cluster();
            let check = cluster.projects.values().find_map(|it| it.image_checks.get(&tag()));
            match check.and_then(|check| check.newer.as_ref()).map(|newer| &newer.stage) {
                Some(UpdateStage::BackingUp { .. }) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        others.iter_mut().find(|node| node.role().is_leading).unwrap().lose_power().await;

        until("the new image runs", async || {
            let is_done = project.digests() == "b" && project.node.cluster().active_deploys().is_empty();
            if is_done { Ok(()) } else { Err(project.digests()) }
        })
        .await;
        let history = project.root.expect("history", Exit::Ok).await;
        assert_eq!(history.matches("auto-update").count(), 1, "{history}");
        assert!(history.contains("data="), "{history}");
    });
}

#[test]
fn doubtful_update_becomes_a_notification() {
    run_test(async || {
        let project = Project::deployed("  web: {APP, DEPLOY}\n  worker: {APP}").await;
        project.release('b').await;
        project.reports("image_update", "`worker` has the same tag").await;
        assert_eq!(project.digests(), "aa");
    });
}

#[test]
fn application_is_not_updated_while_nothing_backs_up_its_database() {
    run_test(async || {
        let services = "  web: {APP, DEPLOY}\n  db: {image: registry.test/db:v1, volumes: ['data:/db']}";
        let project = Project::deployed(services).await;
        project.release('b').await;
        project.reports("image_update", "notes/data has no backup schedule").await;

        let file = fs::read_to_string(project.root.path("compose.yaml")).unwrap();
        project.root.write("compose.yaml", &file.replace("'data:/db'", "'data:/db', '/usr/share:/more'"));
        project.root.expect("up --pull missing --allow-mount db=/usr/share", Exit::Ok).await;
        project.release('b').await;
        project.reports("image_update", "nothing backs up the bind mount /usr/share").await;
        assert_eq!(project.digests(), "a");

        // That says nothing about the image.
        project.root.expect("up", Exit::Ok).await;
        assert_eq!(project.digests(), "b");
    });
}

#[test]
fn update_waits_for_a_stopped_dependency() {
    run_test(async || {
        let project =
            Project::deployed("  web: {APP, DEPLOY, depends_on: [db]}\n  db: {image: registry.test/db:v1}")
                .await;
        project.root.expect("stop db", Exit::Ok).await;
        project.release('b').await;
        project.reports("image_update", "it needs `db`, which is stopped").await;

        project.root.expect("start db", Exit::Ok).await;
        project.check().await;
        assert_eq!(project.digests(), "b");
    });
}

#[test]
fn rate_limited_registry_is_left_alone_for_a_while() {
    run_test(async || {
        let project = Project::deployed("  web: {APP, DEPLOY}").await;
        let registry = tag().registry;
        project.node.fakes.images.fail_next(PullError::RateLimited {
            registry,
            has_login: false,
            retry_after: None,
        });
        for _ in 0..3 {
            project.release('b').await;
            project.reports("image_check", "registry.test").await;
        }
        assert_eq!(project.digests(), "a");

        pass(secs(60)).await;
        project.release('b').await;
        assert_eq!(project.digests(), "b");
    });
}

#[test]
fn failed_check_names_no_other_image() {
    run_test(async || {
        let project =
            Project::deployed("  app: {APP, DEPLOY}\n  db: {image: registry.test/db:v1, DEPLOY}").await;
        let url = "https://registry.test/v2/app/manifests/v1".to_owned();
        project.node.fakes.images.fail_next(PullError::Registry { url, status: 503 });
        project.release('b').await;

        let cluster = project.node.cluster();
        let checks = cluster.projects.values().flat_map(|it| it.image_checks.values());
        let names_app: Vec<bool> = checks.map(|it| it.failure.as_ref().unwrap().contains("/app")).collect();
        assert_eq!(names_app, [true, false]);
    });
}

#[test]
fn image_is_deployed_only_after_it_has_passed_its_rehearsal() {
    run_test(async || {
        let setting = DEPLOY.replace("{schedule", "{rehearse: true, schedule");
        let project =
            Project::deployed(&format!("  db: {{APP, restart: always, volumes: ['data:/data'], {setting}}}"))
                .await;
        let store = tempfile::tempdir().unwrap();
        set_store(&project.node.api(), &store).await;
        for line in ["backup schedule nightly", "backup now"] {
            project.root.expect(line, Exit::Ok).await;
        }

        project.node.fakes.containers.script("app", Script { ends: Some((ms(100), 1)), ..Script::default() });
        project.release('b').await;
        pass(secs(60)).await;
        project.reports("image_update", "its rehearsal has failed").await;
        project.root.expect("up --rehearse", Exit::Failed).await;
        assert_eq!(project.digests(), "a");

        project.node.fakes.containers.script("app", Script::default());
        project.release('c').await;
        pass(secs(60)).await;
        assert_eq!(project.digests(), "c");
    });
}

#[test]
fn single_node_holds_the_image_of_a_task_that_has_not_run() {
    run_test(async || {
        let job = "  web: {image: registry.test/web:v1}\n  job: {APP, x-mill: {schedule: '0 0 1 1 *'}}";
        let project = Project::deployed(job).await;
        pass(secs(60)).await;
        let held: Vec<ImageRef> = project.node.cluster().registry_copies.keys().cloned().collect();
        assert_eq!(held, [tag().pinned(digest('a')).untagged()]);
    });
}

#[test]
fn rebuild_for_another_platform_is_no_newer_image() {
    run_test(async || {
        let project = Project::deployed("  web: {APP, DEPLOY, restart: always}").await;
        for (index, own, other) in [('a', '1', '2'), ('b', '1', '3'), ('c', '4', '3'), ('d', '4', '5')] {
            let manifests =
                vec![(architecture().to_owned(), digest(own)), ("s390x".to_owned(), digest(other))];
            project.node.fakes.images.set_index(digest(index), manifests);
        }
        project.release('b').await;
        assert_eq!(project.digests(), "a");

        project.release('c').await;
        project.root.expect("rollback", Exit::Ok).await;
        project.node.fakes.images.set_tag(&tag(), digest('d'));
        project.root.expect("up", Exit::Ok).await;
        project.check().await;
        project.reports("image_update", "has tried it already").await;
        assert_eq!(project.digests(), "a");

        project.root.expect("up --pull always", Exit::Ok).await;
        assert_eq!(project.digests(), "d");
    });
}

#[test]
fn digest_on_the_command_line_stays_until_the_tag_is_deployed_again() {
    run_test(async || {
        let project = Project::deployed("  web: {APP, DEPLOY}").await;
        project.root.expect(&format!("up --image web={}", tag().pinned(digest('a'))), Exit::Ok).await;
        project.root.expect("compose up -d", Exit::Ok).await;
        project.release('b').await;
        project.reports("image_update", "pinned its digest").await;
        assert_eq!(project.digests(), "a");

        project.root.expect("up", Exit::Ok).await;
        project.release('c').await;
        assert_eq!(project.digests(), "c");
    });
}

#[test]
fn broken_service_is_updated_and_a_stopped_one_stays_stopped() {
    run_test(async || {
        let project =
            Project::deployed("  web: {APP, DEPLOY, restart: always}\n  worker: {APP, DEPLOY}").await;
        project.root.expect("stop worker", Exit::Ok).await;
        let containers = &project.node.fakes.containers;
        containers.script("app", Script { ends: Some((ms(100), 1)), ..Script::default() });
        containers.end(containers.running().first().unwrap(), 1);
        pass(secs(30)).await;

        containers.script("app", Script::default());
        project.release('b').await;
        assert_eq!(project.digests(), "bb");
        assert_eq!(containers.running().len(), 1);
    });
}

#[test]
fn update_is_audited_and_a_revocation_names_its_services() {
    run_test(async || {
        let project = Project::deployed("  web: {APP, DEPLOY}").await;
        project.release('b').await;
        let audit = project.node.api().audit(None).await.unwrap();
        let record = audit.iter().find(|record| record.token == "auto-update").unwrap();
        assert!(record.what.contains("registry.test/app:v1 (bbbbbbbbbbbb)"), "{record:?}");

        for (name, scope, is_named) in [("ci", "notes", true), ("other", "shop", false)] {
            project
                .root
                .expect(&format!("token create --role deployer --name {name} --project {scope}"), Exit::Ok)
                .await;
            let output = project.root.expect(&format!("token revoke {name}"), Exit::Ok).await;
            assert_eq!(output.contains("notes/web (registry.test/app:v1)"), is_named, "{output}");
        }
    });
}
