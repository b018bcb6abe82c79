//! Tests which services the commands of a project act on, and the results that they report.

use mill_api::services::Readiness;
use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_model::RoleName;

use super::client::{Client, only_node, run_test};
use super::test_cluster::TestCluster;
use super::{ms, secs};

const COMPOSE: &str = "x-mill: {environments: {staging: {}}}
services:
  web: {image: registry.test/web:v1}
  db: {image: registry.test/db:v1}
";

#[test]
fn bare_name_means_another_project_only_if_that_is_unrelated_and_the_file_lacks_the_name() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write(
            "blog.yaml",
            "services: {db: {image: registry.test/db:v1}, proxy: {image: registry.test/proxy:v1}}",
        );
        root.expect("up -p blog -f blog.yaml", Exit::Ok).await;
        root.write("compose.yaml", &COMPOSE.replace("db", "worker"));
        root.expect("up --env staging", Exit::Ok).await;
        root.write("compose.yaml", COMPOSE);
        root.expect("up web", Exit::Ok).await;

        let running = node.fakes.containers.running();
        for name in ["db", "worker", "wor"] {
            for line in
                ["stop NAME", "restart NAME", "scale NAME=2", "kill --signal TERM NAME", "inspect NAME"]
            {
                root.expect(&line.replace("NAME", name), Exit::Refused).await;
            }
        }
        let mut undeployed = root.clone();
        undeployed.shell.directory.set_file_name("shop");
        undeployed.write("compose.yaml", COMPOSE);
        undeployed.expect("stop db", Exit::Refused).await;
        assert_eq!(node.fakes.containers.running(), running);

        root.expect("stop proxy blog/db notes-staging/worker", Exit::Ok).await;
        assert_eq!(node.fakes.containers.running().len(), 2);
    });
}

#[test]
fn compose_up_keeps_the_service_that_an_open_deploy_adds() {
    run_test(async || {
        let node = only_node().await;
        node.fakes.containers.script("web", Script { obeys_after: Some(secs(8)), ..Script::default() });
        let root = Client::on_node(&node);
        root.write("compose.yaml", COMPOSE);
        root.expect("up", Exit::Ok).await;
        let worker = "  worker: {image: registry.test/worker:v1, depends_on: [web]}";
        root.write("compose.yaml", &(COMPOSE.replace("web:v1", "web:v2") + worker));
        root.expect("deploy --file compose.yaml --detach", Exit::Ok).await;

        root.write("compose.yaml", COMPOSE);
        root.expect("compose up --detach", Exit::Ok).await;
        assert_eq!(node.fakes.containers.running().len(), 3);
    });
}

#[test]
fn up_follows_the_verdict_of_the_cluster() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        for (name, code, restart, exit, verdict) in [
            ("done", 0, "no", Exit::Ok, Readiness::Ready),
            ("crashed", 1, "no", Exit::Failed, Readiness::Crashed),
            ("looping", 1, "always", Exit::Failed, Readiness::Restarting),
        ] {
            node.fakes.containers.script(name, Script { ends: Some((ms(100), code)), ..Script::default() });
            let service = format!("{{image: registry.test/{name}:v1, restart: '{restart}'}}");
            root.write("compose.yaml", &format!("services: {{app: {service}}}"));
            root.expect(&format!("up -p {name}"), exit).await;

            let services = node.api().services().await.unwrap();
            let own = services.iter().find(|service| service.workload.project.as_str() == name).unwrap();
            assert_eq!(own.readiness, Some(verdict));
        }
    });
}

#[test]
fn stop_and_start_read_the_file_with_the_variables_of_the_cluster() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", &COMPOSE.replace("registry.test/web:v1", "'registry.test/web:${TAG:?}'"));
        root.expect("env set TAG=v1", Exit::Ok).await;
        for (line, running) in [("up", 2), ("stop", 0), ("start", 2), ("restart", 2)] {
            root.expect(line, Exit::Ok).await;
            assert_eq!(node.fakes.containers.running().len(), running, "{line}");
        }
    });
}

#[test]
fn misspelled_context_stops_every_command() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", &COMPOSE.replace("{environments", "{contxt: prod, environments"));
        for line in ["up", "down", "secret list"] {
            assert!(root.expect(line, Exit::Usage).await.contains("did you mean `context`?"));
        }
    });
}

#[test]
fn viewer_reads_no_value_of_a_variable() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", "services: {web: {image: registry.test/web:v1, environment: [HOOK]}}");
        for line in ["up", "env set HOOK=https://chat.test/tulip", "up"] {
            root.expect(line, Exit::Ok).await;
        }
        let started = root.expect("compose run --detach -e PIN=tulip web", Exit::Ok).await;
        let task = started.split_whitespace().last().unwrap();

        let viewer = Client::remote(&node, &CreateToken::new(RoleName::Viewer)).await;
        for line in [
            "inspect notes/web",
            "inspect project:notes",
            "history notes --diff 2",
            &format!("inspect {task}"),
        ] {
            assert!(root.expect(line, Exit::Ok).await.contains("tulip"), "{line}");
            assert!(!viewer.expect(line, Exit::Ok).await.contains("tulip"), "{line}");
        }
    });
}

#[test]
fn new_mount_does_not_take_a_service_away_from_its_anonymous_volume() {
    run_test(async || {
        let cluster = TestCluster::of(2, 1);
        cluster.machines.iter().for_each(|machine| machine.fakes.datapath.be_able());
        let cluster = cluster.form().await;
        let root = Client::on_node(&cluster.machines[0]);
        let file = |settings: &str| {
            format!("services: {{db: {{image: registry.test/db:v1, {settings}}}}}\nvolumes: {{dumps: {{}}}}")
        };
        root.write("compose.yaml", &file("volumes: [/data], x-mill: {node: node-1}"));
        root.expect("deploy", Exit::Ok).await;
        root.expect("volume create notes/dumps --node node-2", Exit::Ok).await;

        root.write("compose.yaml", &file("volumes: [/data, 'dumps:/dumps']"));
        assert!(root.expect("deploy --yes", Exit::Refused).await.contains("mill volume move VOLUME node-1"));
        root.expect("volume move notes/dumps node-1", Exit::Ok).await;
        root.expect("deploy", Exit::Ok).await;
        assert_eq!(cluster.machines[0].cluster().volumes.len(), 2);
    });
}
