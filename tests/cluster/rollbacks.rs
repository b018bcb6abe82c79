//! Tests what a rollback returns, and what it keeps.

use mill_cli::Exit;
use mill_drivers_runtime::containers::{Launch, Script};

use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::{ms, until};

const COMPOSE: &str = "services:
  db: {image: 'registry.test/db:17', volumes: ['data:/data'], environment: {LOGIN: '${DB_PASSWORD}', MODE: '${MODE}'}}
  web: {image: 'registry.test/web:${TAG}', environment: {LOGIN: '${DATABASE_URL}', API_KEY: '${API_KEY}'}}
volumes: {data: {}}";

/// A project on one node.
struct Project {
    node: TestNode,
    root: Client,
}

impl Project {
    async fn new() -> Self {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", COMPOSE);
        let project = Self { node, root };
        project.publish_db('a');
        project.deploy("v1", "tulip", "old").await;
        project
    }

    fn publish_db(&self, digit: char) {
        let digest = format!("sha256:{}", digit.to_string().repeat(64)).parse().unwrap();
        self.node.fakes.images.set_tag(&"registry.test/db:17".parse().unwrap(), digest);
    }

    async fn deploy(&self, tag: &str, password: &str, mode: &str) {
        let url = format!("postgres://app:{password}@db");
        self.root.write(
            ".env",
            &format!("TAG={tag}\nAPI_KEY={tag}\nDB_PASSWORD={password}\nDATABASE_URL={url}\nMODE={mode}"),
        );
        self.root.expect("up", Exit::Ok).await;
    }

    fn container(&self, image: &str) -> Launch {
        let running = self.node.fakes.containers.running();
        let mut started = self.node.fakes.containers.started().into_iter();
        started.find(|launch| running.contains(&launch.name) && launch.image.repository == image).unwrap()
    }

    fn variable(&self, image: &str, name: &str) -> String {
        self.container(image).env.into_iter().find(|(own, _)| own == name).unwrap().1
    }

    fn db_digest(&self) -> char {
        self.container("db").image.digest.unwrap().hex().chars().next().unwrap()
    }
}

#[test]
fn database_keeps_its_password_and_its_image_unless_the_rollback_is_exact() {
    run_test(async || {
        let project = Project::new().await;
        project.publish_db('b');
        project.deploy("v2", "rose", "old").await;
        let db = project.container("db").name;

        let text = project.root.expect("rollback", Exit::Ok).await;
        assert!(
            text.contains("DB_PASSWORD keeps its value") && text.contains("db keeps its image"),
            "{text}"
        );
        assert_eq!(project.container("db").name, db);
        assert_eq!(project.variable("web", "API_KEY"), "v1");
        assert_eq!(project.variable("web", "LOGIN"), "postgres://app:rose@db");

        project.root.expect("down", Exit::Ok).await;
        project.root.expect("rollback notes --to 1", Exit::Ok).await;
        assert_eq!((project.variable("db", "LOGIN").as_str(), project.db_digest()), ("rose", 'b'));

        project.root.expect("rollback --to 1 --exact", Exit::Ok).await;
        assert_eq!((project.variable("db", "LOGIN").as_str(), project.db_digest()), ("tulip", 'a'));

        let clone = Client::on_node(&project.node);
        clone.write("compose.yaml", COMPOSE);
        clone.write(".env", "TAG=v1\nMODE=old");
        let plan = clone.expect("plan", Exit::Ok).await;
        assert!(plan.contains("DB_PASSWORD gets its version 2 again, which a rollback has undone"), "{plan}");
    });
}

#[test]
fn only_change_is_refused_if_it_is_a_password_and_undone_if_it_is_an_image() {
    run_test(async || {
        let project = Project::new().await;
        project.deploy("v1", "rose", "old").await;
        assert!(project.root.expect("rollback", Exit::Refused).await.contains("--exact"));

        project.publish_db('b');
        project.deploy("v1", "rose", "old").await;
        assert!(project.root.expect("rollback", Exit::Ok).await.contains("its data isn't rolled back"));
        assert_eq!((project.variable("db", "LOGIN").as_str(), project.db_digest()), ("rose", 'a'));
    });
}

#[test]
fn named_service_returns_to_its_own_last_version_and_the_others_stay() {
    run_test(async || {
        let project = Project::new().await;
        project.deploy("v2", "tulip", "old").await;
        project.deploy("v2", "tulip", "new").await;

        project.root.expect("rollback --service worker", Exit::Refused).await;
        project.root.expect("rollback --service web", Exit::Ok).await;
        assert_eq!([project.variable("web", "API_KEY"), project.variable("db", "MODE")], ["v1", "new"]);
    });
}

#[test]
fn rollback_keeps_the_users_of_a_route_and_names_a_secret_that_returns() {
    const SITE: &str = r#"project "notes"
service "web" {
    image "registry.test/web:v1"
    port 80
    env { KEY "${secret(key)}"; }
    route "notes.localhost" basic-auth="staff"
}"#;
    run_test(async || {
        let node = only_node().await;
        let set = async |user: &str| {
            let users = format!("{user}:a long password");
            for name in ["notes/staff", "notes/key"] {
                node.api()
                    .set_secret(&name.parse().unwrap(), users.clone().into_bytes().into())
                    .await
                    .unwrap();
            }
        };
        set("ann").await;
        node.end_of(node.begin(SITE).await.id).await;
        set("bob").await;
        node.end_of(node.begin(&SITE.replace(":v1", ":v2")).await.id).await;

        let back = node.api().rollback(&"notes".parse().unwrap(), None).await.unwrap();
        let warnings: Vec<&str> = back.warnings.iter().map(|warning| warning.message.as_str()).collect();
        assert_eq!(
            warnings,
            [
                "the secret notes/staff keeps its value, because it lists the users of a route",
                "the secret notes/key gets its earlier version 1 again"
            ]
        );
    });
}

#[test]
fn rollback_names_a_domain_that_it_drops() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", "services: {web: {image: registry.test/web:v1, expose: [80]}}");
        for line in ["deploy", "deploy --domain notes.localhost"] {
            root.expect(line, Exit::Ok).await;
        }
        let output = root.expect("rollback", Exit::Ok).await;
        assert!(output.contains("notes.localhost won't be served"), "{output}");
    });
}

#[test]
fn cancellation_names_a_database_that_returns_to_its_earlier_image() {
    run_test(async || {
        let Project { node, root } = Project::new().await;
        root.write("compose.yaml", &COMPOSE.replace("db:17", "db:18"));
        root.expect("deploy --detach --watch 1h --yes", Exit::Ok).await;
        until("the new database runs", async || {
            let started = node.fakes.containers.started().into_iter();
            let count = started.filter(|launch| launch.image.repository == "db").count();
            (count == 2).then_some(()).ok_or_else(|| count.to_string())
        })
        .await;

        let output = root.expect("deploy --cancel", Exit::Ok).await;
        assert!(output.contains("db returns to an earlier image"), "{output}");
    });
}

#[test]
fn queued_rollback_keeps_the_database_of_the_deploy_before_it() {
    run_test(async || {
        let project = Project::new().await;
        project.publish_db('b');
        project.root.write("compose.yaml", &COMPOSE.replace("${TAG}", "v2"));
        project.root.expect("deploy --detach --watch 1h --yes", Exit::Ok).await;

        let output = project.root.expect("rollback --to 1 --detach", Exit::Ok).await;
        assert!(output.contains("db keeps its image"), "{output}");
    });
}

#[test]
fn queued_deploy_is_compared_with_the_deploy_before_it() {
    const SITE: &str = r#"project "notes"
service "web" { image "registry.test/web:v1"; port 80; route "notes.localhost" RULE; }"#;
    run_test(async || {
        let node = only_node().await;
        let open = SITE.replace("RULE", "");
        node.end_of(node.begin(&open).await.id).await;
        node.fakes.containers.script("slow", Script { ends: Some((ms(10), 1)), ..Script::default() });
        node.begin(&SITE.replace("RULE", r#"allow-networks="10.0.0.0/8""#).replace("web:v1", "slow:v1"))
            .await;

        let root = Client::on_node(&node);
        root.write("mill.kdl", &open);
        let output = root.expect("deploy --detach", Exit::Ok).await;
        assert!(output.contains("becomes open to anyone"), "{output}");
    });
}
