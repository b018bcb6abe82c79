//! Tests the choices of a first deploy from a terminal, and their effect on other clients.

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_model::RoleName;
use mill_model::compose::ProjectOrigin;

use super::client::{Client, only_node, run_test};
use super::machine::TestNode;

const COMPOSE: &str = "x-mill: {environments: {staging: {}}}
services:
  web: {image: registry.test/web:v1, ports: ['8000:8000'], env_file: .env}
  db: {image: registry.test/db:v1, ports: ['5432:5432']}
";
const VARIABLES: &str = "SECRET_KEY=tulip\nSIGNER=v1-${SECRET_KEY}\nMAIL=smtp.notes.test\n";
const UP: &str = "up --domain notes.test";

async fn checkout(node: &TestNode, variables: &str, answer: Option<&'static str>) -> Client {
    let mut client = Client::remote(node, &CreateToken::new(RoleName::Deployer)).await;
    client.answer = answer;
    client.write("compose.yaml", COMPOSE);
    client.write("compose.override.yaml", "services: {web: {command: runserver}}");
    client.write(".env", variables);
    client
}

/// Deploys as Mill 0.2 does: without choices, and without guards for the domain.
async fn refusal_of_old_client(node: &TestNode) -> String {
    let source = r#"service "web" { image "registry.test/web:v1"; port 8000; route "notes.test"; route "a.test" allow-networks="10.0.0.0/8"; }"#;
    let origin = ProjectOrigin { choices: None, ..node.cluster().origins.values().next().unwrap().clone() };
    let request = serde_json::json!({"source": source, "file": "compose.yaml", "default_project": "notes", "origin": origin});
    format!("{:?}", node.api().deploy(&serde_json::from_value(request).unwrap()).await.unwrap_err())
}

async fn published(node: &TestNode) -> Vec<u16> {
    node.api().ports().await.unwrap().iter().map(|port| port.listen.at.number.get()).collect()
}

#[test]
fn enter_publishes_only_the_domain_and_binds_other_clients() {
    run_test(async || {
        let node = only_node().await;
        checkout(&node, "MAIL=declined", Some("n")).await.expect(UP, Exit::Refused).await;
        let laptop = checkout(&node, VARIABLES, Some("")).await;
        let first = laptop.expect(UP, Exit::Ok).await;
        assert!(first.contains("db:5432, web:8000") && first.contains("MAIL, SECRET_KEY"), "{first}");
        assert_eq!(first.matches("? [").count(), 1, "{first}");

        assert!(refusal_of_old_client(&node).await.contains("it would read compose.override.yaml"));
        let running = node.fakes.containers.running();
        let script = checkout(&node, "DEBUG=1\nMAIL=localhost\n", None).await;
        assert!(script.expect("up", Exit::Ok).await.contains("not your local values of DEBUG, MAIL"));
        assert_eq!(node.fakes.containers.running(), running);

        for line in ["down --volumes --yes", UP, "up --env staging"] {
            script.expect(line, Exit::Ok).await;
        }
        assert_eq!(published(&node).await, [0; 0]);
        let web = script.expect("inspect notes/web", Exit::Ok).await;
        assert!(
            web.contains("smtp.notes.test")
                && !["runserver", "DEBUG", "tulip"].iter().any(|text| web.contains(text)),
            "{web}"
        );

        laptop.expect("env set MAIL=other.notes.test", Exit::Ok).await;
        laptop.write(
            "compose.yaml",
            &format!("{COMPOSE}  cache: {{image: registry.test/cache:v1, ports: ['6379:6379']}}"),
        );
        let later = laptop.expect("up --open-port web:8000", Exit::Ok).await;
        assert!(later.contains("~ web: env MAIL, listen 8000/tcp") && later.contains("+ cache"), "{later}");
        assert_eq!(published(&node).await, [8000]);
    });
}

#[test]
fn script_publishes_a_database_which_is_a_problem_until_it_is_confirmed_or_closed() {
    run_test(async || {
        let node = only_node().await;
        let script = checkout(&node, VARIABLES, None).await;
        let is_problem = async || script.run("status").await.text.contains("a database port is public");
        assert!(script.expect("up", Exit::Ok).await.contains("--close-port db:5432"));
        assert!(script.expect("inspect notes/web", Exit::Ok).await.contains("runserver"));
        checkout(&node, VARIABLES, Some("y")).await.expect("up", Exit::Ok).await;
        assert_eq!(published(&node).await, [5432, 8000]);
        assert!(is_problem().await);

        script.expect("up --open-port db:5433", Exit::Usage).await;
        script.expect("up --open-port db:5432", Exit::Ok).await;
        assert!(!is_problem().await);
        for line in ["up --close-port db:5432 --image web=registry.test/web:v2", "rollback notes"] {
            script.expect(line, Exit::Ok).await;
            assert_eq!(published(&node).await, [8000], "{line}");
        }
    });
}

#[test]
fn staging_gets_neither_the_ports_nor_the_secrets_of_production_with_enter() {
    run_test(async || {
        let node = only_node().await;
        let laptop = checkout(&node, VARIABLES, Some("")).await;
        laptop.expect("up", Exit::Ok).await;
        assert!(laptop.expect("up --env staging", Exit::Refused).await.contains("the same SECRET_KEY"));

        laptop.expect("env set --env staging SECRET_KEY=rose", Exit::Ok).await;
        laptop.expect("up --env staging", Exit::Ok).await;
        assert_eq!(published(&node).await, [8000]);
        assert!(!laptop.expect("env show --env staging --values", Exit::Ok).await.contains("tulip"));
    });
}

#[test]
fn domain_inherits_the_guards_of_its_service_and_an_open_way_is_named() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let routes =
            "[a.test: {allow-networks: 10.0.0.0/8}, a.test: {path: /admin, forward-auth: 'http://web:8000'}]";
        let file = format!(
            "services: {{web: {{image: registry.test/web:v1, ports: ['8000:8000'], x-mill: {{route: {routes}}}}}}}"
        );
        let protected = || {
            node.cluster()
                .routes()
                .iter()
                .filter(|(_, route)| route.host == "notes.test" && route.rules.is_private())
                .count()
        };
        root.write("compose.yaml", &file);
        assert!(root.expect(UP, Exit::Ok).await.contains("is open at port 8000/tcp"));
        assert_eq!(protected(), 2);

        root.write("compose.yaml", &file.replace("[a.test", "[notes.test, a.test"));
        let mut terminal = root.clone();
        terminal.answer = Some("");
        assert!(terminal.expect("up", Exit::Refused).await.contains("notes.test/admin is protected today"));
        assert!(refusal_of_old_client(&node).await.contains("remove the protection"));
        root.expect("up", Exit::Ok).await;
        root.write("compose.yaml", &file);
        assert!(root.expect("up", Exit::Ok).await.contains("is open at notes.test"));
        assert_eq!(protected(), 0, "a deployed site stays open");

        root.write("compose.yaml", &file.replace("//web:", "//web.notes:").replace("a.test", "b.test"));
        assert!(
            root.expect("up -p other --close-port web:8000", Exit::Usage)
                .await
                .contains("has no public route")
        );
    });
}

#[test]
fn rotated_secret_outlasts_the_stored_variable_that_it_came_from() {
    run_test(async || {
        let node = only_node().await;
        let laptop = checkout(&node, VARIABLES, Some("")).await;
        laptop.expect(UP, Exit::Ok).await;
        laptop.expect("secret set SECRET_KEY rose --roll", Exit::Ok).await;

        checkout(&node, VARIABLES, None).await.expect("up", Exit::Ok).await;
        assert!(laptop.expect("secret get SECRET_KEY", Exit::Ok).await.ends_with("rose"));
    });
}

#[test]
fn env_file_that_undoes_a_rotation_is_named_by_both_commands() {
    run_test(async || {
        let node = only_node().await;
        let mut client = checkout(&node, VARIABLES, None).await;
        client.expect("up", Exit::Ok).await;
        let set = client.expect("secret set SECRET_KEY rose --roll", Exit::Ok).await;
        assert!(set.contains(".env too, or the next deploy brings the old value back"), "{set}");

        client.answer = Some("n");
        let declined = client.expect("up", Exit::Refused).await;
        assert!(declined.contains("SECRET_KEY returns to the value of its version 1"), "{declined}");
        assert!(client.expect("secret get SECRET_KEY", Exit::Ok).await.ends_with("rose"));
    });
}
