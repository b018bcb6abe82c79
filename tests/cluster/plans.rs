//! Tests that all commands have the findings of one plan, and ask once.

use std::fs;

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::images::ImageConfig;
use mill_drivers_storage::volumes::Volumes as _;
use mill_model::{RoleName, Timestamp};

use super::backups::set_store;
use super::client::{Client, only_node, run_test};
use super::machine::TestNode;

const COMPOSE: &str = "x-mill: {environments: {staging: {}}}
services:
  db: {image: registry.test/db:v1, volumes: ['data:/data'], environment: {PASSWORD: '${PASSWORD}'}}
  web: {image: registry.test/web:v1, depends_on: [db], volumes: ['./site:/site:ro'], environment: {DEBUG: '${DEBUG}'}}
volumes: {data: {}, other: {}}";

/// Returns a laptop from which a script has deployed the project.
async fn deployed(node: &TestNode) -> Client {
    let laptop = Client::remote(node, &CreateToken::new(RoleName::Deployer)).await;
    laptop.write("compose.yaml", COMPOSE);
    laptop.write(".env", "PASSWORD=tulip\nDEBUG=1\n");
    laptop.write("site/index.html", "hello");
    laptop.expect("up", Exit::Ok).await;
    laptop
}

#[test]
fn unfinished_adoption_stops_every_command() {
    run_test(async || {
        let node = only_node().await;
        let laptop = deployed(&node).await;
        laptop.expect("secret set notes/mill.adoption journal", Exit::Ok).await;

        for line in
            ["plan", "up --yes", "deploy", "compose --dry-run up", "compose up -d", "compose run -d web"]
        {
            let output = laptop.run(line).await;
            assert!(
                output.exit != Exit::Ok && output.text.contains("from Docker isn't finished"),
                "{line}: {output:?}"
            );
        }
    });
}

#[test]
fn terminal_gets_all_findings_with_one_question_and_the_plan_has_the_same() {
    run_test(async || {
        let node = only_node().await;
        let mut laptop = deployed(&node).await;
        let running = node.fakes.containers.running();
        laptop.write("compose.yaml", &COMPOSE.replace("data:/data", "other:/data"));
        laptop.write(".env", "PASSWORD=rose\nDEBUG=1\n");
        fs::remove_file(laptop.path("site/index.html")).unwrap();

        laptop.answer = Some("");
        for (line, exit, questions) in
            [("plan", Exit::Ok, 0), ("compose --dry-run up", Exit::Ok, 0), ("up", Exit::Refused, 1)]
        {
            let text = laptop.expect(line, exit).await;
            for finding in ["/data has its data in", "PASSWORD gets a new value", "/site is empty now"] {
                assert_eq!(text.matches(finding).count(), 1, "{line}: {finding}: {text}");
            }
            assert_eq!(text.matches("? [").count(), questions, "{text}");
        }
        assert_eq!(node.fakes.containers.running(), running);

        assert!(laptop.expect("restart web", Exit::Ok).await.contains("/site is empty now"));

        laptop.answer = Some("y");
        let text = laptop.expect("compose run -d web", Exit::Ok).await;
        assert_eq!(text.matches("? [").count(), 1, "{text}");
    });
}

#[test]
fn ordinary_edit_prints_at_most_ten_lines_and_no_warning() {
    run_test(async || {
        let node = only_node().await;
        let mut laptop = deployed(&node).await;
        laptop.answer = Some("");
        laptop.write("compose.yaml", &COMPOSE.replace("web:v1", "web:v2"));
        let text = laptop.expect("up", Exit::Ok).await;
        assert!(text.lines().count() <= 10 && !text.contains("warning"), "{text}");
    });
}

#[test]
fn copy_of_production_names_the_variables_from_the_local_env_file() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let mut laptop = deployed(&node).await;
        Client::on_node(&node).expect("backup now", Exit::Ok).await;

        laptop.answer = Some("n");
        let text = laptop.expect("up --env staging --data-from production", Exit::Refused).await;
        assert!(
            text.contains("served with DEBUG=1, PASSWORD from your .env") && !text.contains("tulip"),
            "{text}"
        );
        assert_eq!(node.cluster().volumes.len(), 1);
    });
}

#[test]
fn image_that_is_still_to_be_uploaded_is_assumed_to_keep_its_volumes() {
    run_test(async || {
        let node = only_node().await;
        let volumes = Some([("/cache".to_owned(), serde_json::json!({}))].into());
        let config = ImageConfig { volumes, ..ImageConfig::default() };
        node.fakes.images.set_config(&"registry.test/web:v1".parse().unwrap(), config);
        let laptop = deployed(&node).await;

        for (image, is_detached) in
            [("mill.local/notes/web:to-be-uploaded", false), ("registry.test/other:v1", true)]
        {
            let plan = laptop.expect(&format!("plan --image web={image}"), Exit::Ok).await;
            assert_eq!(plan.contains("/cache has its data in"), is_detached, "{plan}");
        }
    });
}

#[test]
fn image_that_cannot_be_pulled_is_built_instead() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let service =
            |name| format!("{name}: {{image: 'registry.test/{name}:v1', build: ., pull_policy: always}}");
        root.write(
            "compose.yaml",
            &format!("services: {{{}, {}}}", service("published"), service("unpublished")),
        );
        root.write("Dockerfile", "FROM scratch");
        node.fakes.images.lose(&"registry.test/unpublished:v1".parse().unwrap());

        let plan = root.expect("compose --dry-run up", Exit::Ok).await;
        assert!(
            plan.contains("registry.test/published") && plan.contains("mill.local/notes/unpublished"),
            "{plan}"
        );
    });
}

#[test]
fn pull_counts_before_the_first_deploy() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", "services: {web: {image: registry.test/web:v1}}");
        assert!(root.run("compose run -d --pull never web").await.text.contains("there is no image"));

        for line in ["compose pull", "compose run -d --pull never web", "compose up -d --pull never"] {
            root.expect(line, Exit::Ok).await;
        }
    });
}

#[test]
fn plan_names_the_files_that_an_earlier_cluster_has_left_in_the_place_of_a_volume() {
    run_test(async || {
        let node = only_node().await;
        let old =
            node.fakes.volumes.mount(&"notes/data".parse().unwrap(), Some(Timestamp(1)), None).await.unwrap();
        fs::write(old.path.join("rows"), "rows").unwrap();
        let mut root = Client::on_node(&node);
        root.write(
            "compose.yaml",
            "services: {db: {image: registry.test/db:v1, volumes: ['data:/data']}}\nvolumes: {data: {}}",
        );

        for (answer, exit) in [(Some(""), Exit::Refused), (None, Exit::Ok)] {
            root.answer = answer;
            assert!(root.expect("up", exit).await.contains("files of an earlier volume"));
        }
        assert!(!root.expect("plan", Exit::Ok).await.contains("earlier volume"));
    });
}

#[test]
fn plan_names_start_first_for_a_website_with_files_and_that_order_can_be_deployed() {
    run_test(async || {
        let node = only_node().await;
        let laptop = Client::remote(&node, &CreateToken::new(RoleName::Deployer)).await;
        let write = |keys: &str| {
            let web = "ports: ['8080:80'], volumes: ['uploads:/uploads'], healthcheck: {test: [CMD, 'true']}";
            laptop.write(
                "compose.yaml",
                &format!("services: {{web: {{{keys}, {web}}}}}\nvolumes: {{uploads: {{}}}}"),
            );
        };
        write("image: registry.test/web:v1");
        laptop.expect("up", Exit::Ok).await;
        write("image: registry.test/web:v2");
        assert!(laptop.expect("plan", Exit::Ok).await.contains("order: start-first"));

        write("image: registry.test/web:v2, deploy: {update_config: {order: start-first}}");
        assert!(!laptop.expect("up", Exit::Ok).await.contains("offline"));
    });
}
