//! Tests the verdict on a node's failure, the requirement of high availability, and the remedies.

use std::fs;

use mill_api::client::StreamEvent;
use mill_api::{Progress, Step};
use mill_cli::Exit;
use mill_drivers_runtime::images::ImageConfig;
use mill_model::{Bytes, ImageRef, Phase, VolumeId};

use super::client::{Client, compose_nodes, run_test};
use super::machine::TestNode;
use super::standbys::problem;
use super::{pass, secs, until};

const HIGH: &str = "x-mill: {availability: high}\n";

fn image(name: &str) -> ImageRef {
    format!("registry.test/{name}:v1").parse().unwrap()
}

/// Returns the index of the machine that has a healthy replica of a service.
async fn host_of(nodes: &[TestNode], service: &str) -> usize {
    until("the service is healthy", async || {
        let cluster = nodes.iter().find(|node| node.is_on()).unwrap().cluster();
        let mut own = cluster.allocs.values().filter(|it| it.workload.name.as_str() == service);
        let alloc = own.find(|it| it.status.phase == Phase::Healthy).ok_or("no replica")?;
        let runs = |node: &TestNode| node.fakes.containers.running().iter().any(|it| it.alloc == alloc.id);
        nodes.iter().position(runs).ok_or_else(|| "no container".to_owned())
    })
    .await
}

/// Their mirrors are planned, but never get in sync.
async fn nodes_with_drbd() -> Vec<TestNode> {
    let mut nodes = compose_nodes(3).await;
    for node in &mut nodes {
        node.has_drbd = true;
        node.stop().await;
        node.start().await;
    }
    until("all nodes offer mirrors", async || {
        let cluster = nodes[0].cluster();
        cluster.nodes.keys().all(|node| cluster.can_mirror(*node)).then_some(()).ok_or_else(String::new)
    })
    .await;
    nodes
}

async fn shows(client: &Client, text: &str) {
    until("the verdict says so", async || {
        pass(secs(1)).await;
        let verdict = client.run("status --availability").await.text;
        verdict.contains(text).then_some(()).ok_or(verdict)
    })
    .await;
}

#[test]
fn requirement_refuses_each_cause_and_is_only_dropped_by_name() {
    run_test(async || {
        let nodes = compose_nodes(3).await;
        let root = Client::on_node(&nodes[0]);
        let write = |setting: &str, web: &str| {
            let services = format!("services: {{web: {{image: registry.test/web:v1, {web}}}}}");
            root.write("compose.yaml", &format!("{setting}{services}\nvolumes: {{data: {{}}}}"));
        };
        for (web, cause) in [
            ("volumes: ['data:/data']", "lack DRBD or device-mapper"),
            ("volumes: ['/data']", "the data of web needs a mirror"),
            ("volumes: ['./uploads:/data']", "uploads is only on that node"),
            ("x-mill: {node: node-1}", "no other node can run web"),
        ] {
            write(HIGH, web);
            let refusal = root.expect("up --yes", Exit::Refused).await;
            assert!(refusal.contains(cause), "{refusal}");
        }

        write(HIGH, "");
        root.expect("up", Exit::Ok).await;
        shows(&root, "notes survives the failure of any one node").await;
        write("", "");
        assert!(root.expect("up --yes", Exit::Refused).await.contains("would no longer require"));
        write("x-mill: {availability: normal}\n", "volumes: ['data:/data']");
        root.expect("up", Exit::Ok).await;
        assert!(root.expect("status", Exit::Ok).await.contains("notes stops if node-"));
    });
}

#[test]
fn rollback_keeps_the_lease_and_each_command_announces_a_loss_of_availability() {
    run_test(async || {
        let nodes = compose_nodes(3).await;
        let root = Client::on_node(&nodes[0]);
        let write = |setting: &str, web: &str| {
            let order = "deploy: {update_config: {order: stop-first}}";
            root.write(
                "compose.yaml",
                &format!("{setting}services: {{web: {{image: registry.test/web:v1, {order}, {web}}}}}"),
            );
        };
        for (setting, web) in
            [("", "x-mill: {node: node-1}"), ("", "environment: [A=1]"), (HIGH, "environment: [A=2]")]
        {
            write(setting, web);
            root.expect("up --yes", Exit::Ok).await;
        }

        assert!(!root.expect("rollback", Exit::Ok).await.contains("high availability"));
        shows(&root, "notes survives").await;
        assert!(!root.expect("drain node-3", Exit::Ok).await.contains("warning"));
        let drained = root.expect("drain node-2", Exit::Ok).await;
        assert!(drained.contains("warning: notes stops if node-1 fails"), "{drained}");
        root.expect("resume node-2 node-3", Exit::Ok).await;

        shows(&root, "notes survives").await;
        let pinned = root.expect("rollback --to 1", Exit::Ok).await;
        assert!(pinned.contains("notes loses its high availability: if node-1 fails"), "{pinned}");
    });
}

#[test]
fn disposable_service_starts_elsewhere_without_its_registry() {
    run_test(async || {
        let mut nodes = compose_nodes(3).await;
        let config = ImageConfig {
            volumes: Some([("/data".to_owned(), serde_json::json!({}))].into()),
            ..ImageConfig::default()
        };
        nodes.iter().for_each(|node| node.fakes.images.set_config(&image("redis"), config.clone()));
        let root = Client::on_node(&nodes[0]);
        let file =
            |extra: &str| format!("{HIGH}services: {{cache: {{image: registry.test/redis:v1, {extra}}}}}");
        root.write("compose.yaml", &file(""));
        assert!(root.expect("up", Exit::Refused).await.contains("lack DRBD"));
        let copied = file("volumes: ['data:/data'], x-mill: {disposable: /data}");
        root.write(
            "compose.yaml",
            &format!("{copied}\nvolumes: {{data: {{x-mill: {{standby: {{every: 5m}}}}}}}}"),
        );
        assert!(root.expect("up", Exit::Refused).await.contains("both disposable and"));
        root.write("compose.yaml", &file("x-mill: {disposable: /data}"));
        root.expect("up", Exit::Ok).await;
        shows(&root, "notes survives").await;

        nodes.iter().for_each(|node| node.fakes.images.lose(&image("redis")));
        assert!(root.expect("up", Exit::Ok).await.contains("only the nodes have this image"));
        for _ in 0..3 {
            let host = host_of(&nodes, "cache").await;
            nodes[host].lose_power().await;
            assert_ne!(host_of(&nodes, "cache").await, host);
            assert!(problem(&nodes[(host + 1) % 3].api(), "availability").await.contains("no quorum"));
            nodes[host].start().await;
            shows(&root, "notes survives").await;
        }
    });
}

#[test]
fn disposable_volume_with_backups_gets_a_warning_and_its_data_can_be_reverted() {
    run_test(async || {
        let mut nodes = compose_nodes(3).await;
        let root = Client::on_node(&nodes[0]);
        root.write(
            "compose.yaml",
            "services: {db: {image: registry.test/db:v1, volumes: ['data:/data'], x-mill: {disposable: /data}}}
volumes: {data: {x-mill: {backup: {schedule: '0 3 * * *'}}}}",
        );
        assert!(root.expect("up --yes", Exit::Ok).await.contains("has backups, but starts empty"));
        let home = host_of(&nodes, "db").await;
        let row =
            |node: &TestNode| node.fakes.volumes.directories(&"notes/data".parse().unwrap())[0].join("row");
        fs::write(row(&nodes[home]), "kept").unwrap();

        nodes[home].lose_power().await;
        assert!(!row(&nodes[host_of(&nodes, "db").await]).exists());
        nodes[home].start().await;
        pass(secs(30)).await;
        let root = Client::on_node(&nodes[home]);
        let replaced = root.expect("volume replaced notes/data", Exit::Ok).await;
        assert!(replaced.contains("deleted"), "{replaced}");
        root.expect(&format!("volume move notes/data node-{}", home + 1), Exit::Ok).await;
        root.expect("volume revert notes/data --yes", Exit::Ok).await;
        assert_eq!(fs::read_to_string(row(&nodes[home])).unwrap(), "kept");

        nodes[(home + 1) % 3].lose_power().await;
        pass(secs(30)).await;
        let deleted = root.expect("volume replaced notes/data --delete --yes", Exit::Ok).await;
        assert!(deleted.contains("may still have a copy"), "{deleted}");
    });
}

#[test]
fn deploy_names_the_lost_replica_for_which_it_waits() {
    run_test(async || {
        let mut nodes = compose_nodes(3).await;
        let file =
            "services: {beat: {image: registry.test/beat:v1, deploy: {update_config: {order: stop-first}}}}";
        let root = Client::on_node(&nodes[0]);
        root.write("compose.yaml", file);
        root.expect("up", Exit::Ok).await;
        let home = host_of(&nodes, "beat").await;
        nodes[home].lose_power().await;
        pass(secs(30)).await;

        let survivor = &nodes[(home + 1) % 3];
        let root = Client::on_node(survivor);
        root.write("compose.yaml", &file.replace(":v1", ":v2"));
        root.expect("deploy --detach --yes", Exit::Ok).await;
        let id = *survivor.cluster().deploys.keys().next_back().unwrap();
        let mut progress = survivor.api().follow(mill_api::progress::FOLLOW, &id, &()).await.unwrap();
        let hint = loop {
            match progress.next().await.unwrap() {
                StreamEvent::Item(Progress { step: Step::Blocked { hint, .. }, .. }) => break hint,
                StreamEvent::End => panic!("the deploy has named no obstacle"),
                _ => {}
            }
        };
        assert!(hint.contains(&format!("`mill remove node-{}`", home + 1)), "{hint}");
        assert!(root.expect("why beat", Exit::Ok).await.contains("may still run there"));
    });
}

#[test]
fn kernel_files_tie_no_service_and_other_paths_name_the_exemption() {
    run_test(async || {
        let nodes = compose_nodes(3).await;
        let root = Client::on_node(&nodes[0]);
        let write = |mount: &str| {
            let web = format!("image: registry.test/web:v1, volumes: ['{mount}']");
            root.write("compose.yaml", &format!("{HIGH}services: {{web: {{{web}}}}}"));
        };
        write("/var/log:/logs:ro");
        assert!(root.run("up --yes").await.text.contains("exempt web with `availability: normal`"));

        write("/proc:/host/proc:ro");
        assert!(root.run("up --yes").await.text.contains("`mill up --allow-mount web=/proc`"));
        root.expect("up --yes --allow-mount web=/proc", Exit::Ok).await;
        root.expect("up --yes", Exit::Ok).await;
        shows(&root, "survive").await;
    });
}

#[test]
fn restart_warns_of_the_lost_replica_that_it_passes_over() {
    run_test(async || {
        let mut nodes = compose_nodes(3).await;
        let file = "services:
  beat: {image: registry.test/beat:v1, deploy: {replicas: 3, update_config: {order: stop-first}}}";
        let root = Client::on_node(&nodes[0]);
        root.write("compose.yaml", file);
        assert!(!root.expect("up", Exit::Ok).await.contains("replicas healthy"));
        nodes[2].lose_power().await;
        pass(secs(10)).await;

        let output = root.expect("restart beat", Exit::Ok).await;
        assert!(output.contains("beat has 2 of 3 replicas healthy, because node-3 is down"), "{output}");
    });
}

#[test]
fn one_command_fails_a_project_over() {
    run_test(async || {
        let mut nodes = compose_nodes(3).await;
        let root = Client::on_node(&nodes[0]);
        root.write(
            "compose.yaml",
            "services:
  db: {image: registry.test/db:v1, volumes: ['data:/data']}
  web: {image: registry.test/web:v1, volumes: ['uploads:/uploads']}
volumes:
  data: {x-mill: {standby: {every: 30s}}}
  uploads: {x-mill: {standby: {every: 30s}}}",
        );
        root.write("photos/cat", "pixels");
        root.expect("up db", Exit::Ok).await;
        root.expect(&format!("volume import notes/uploads {}", root.path("photos").display()), Exit::Ok)
            .await;
        root.expect("up", Exit::Ok).await;
        let home = host_of(&nodes, "db").await;
        assert_eq!(host_of(&nodes, "web").await, home);
        shows(&root, &format!("notes needs a command if node-{} fails", home + 1)).await;

        let root = Client::on_node(&nodes[(home + 1) % 3]);
        root.expect("volume failover --all -p notes --yes", Exit::Refused).await;
        nodes[home].lose_power().await;
        pass(secs(30)).await;
        root.expect("volume failover --all -p notes --yes", Exit::Ok).await;
        let new = host_of(&nodes, "db").await;
        assert_eq!(host_of(&nodes, "web").await, new);
        let uploads = nodes[new].fakes.volumes.directories(&"notes/uploads".parse().unwrap());
        assert_eq!(fs::read_to_string(uploads[0].join("cat")).unwrap(), "pixels");
    });
}

#[test]
fn volumes_without_a_size_get_one_with_a_single_restart() {
    run_test(async || {
        let nodes = nodes_with_drbd().await;
        let root = Client::on_node(&nodes[0]);
        let services = "services: {db: {image: registry.test/db:v1, volumes: ['data:/data', '/wal']}}
volumes: {data: {}}";
        root.write("compose.yaml", services);
        root.expect("up", Exit::Ok).await;
        let home = host_of(&nodes, "db").await;
        let id = "notes/data".parse().unwrap();
        fs::write(nodes[home].fakes.volumes.directories(&id)[0].join("row"), "kept").unwrap();

        root.write("compose.yaml", &format!("{HIGH}{services}"));
        let plan = root.expect("deploy --detach --yes", Exit::Ok).await;
        assert!(plan.contains("notes/data has one copy"), "{plan}");
        assert!(plan.contains("new mirrors reserve 4"), "{plan}");
        assert!(plan.contains("notes/data is copied into a volume of 2G"), "{plan}");
        until("both volumes are planned to be mirrored", async || {
            pass(secs(1)).await;
            let cluster = nodes[0].cluster();
            let planned: usize = cluster.mirrors.values().map(|mirror| mirror.plan.volumes.len()).sum();
            (planned == 2).then_some(()).ok_or_else(|| format!("{:?}", cluster.mirrors))
        })
        .await;
        assert_eq!(nodes[0].cluster().transfers.len(), 1);
        assert_eq!(host_of(&nodes, "db").await, home);
        assert_eq!(
            fs::read_to_string(nodes[home].fakes.volumes.directories(&id)[0].join("row")).unwrap(),
            "kept"
        );

        // The fake's volumes are nine tenths full.
        until("the volume has grown", async || {
            pass(secs(1)).await;
            let size = nodes[0].cluster().volumes[&id].size;
            (size == Some(Bytes(6 << 30))).then_some(()).ok_or(format!("{size:?}"))
        })
        .await;
        shows(&root, "the mirror that has the volume data isn't in sync").await;
    });
}

#[test]
fn volume_grows_while_a_task_of_the_first_deploy_fills_it() {
    run_test(async || {
        let nodes = nodes_with_drbd().await;
        let root = Client::on_node(&nodes[0]);
        let services = "services:
  seed: {image: registry.test/db:v1, volumes: ['data:/data']}
  db: {image: registry.test/db:v1, volumes: ['data:/data'], depends_on: {seed: {condition: service_completed_successfully}}}
volumes: {data: {}}";
        root.write("compose.yaml", &format!("{HIGH}{services}"));
        root.expect("deploy --detach --yes", Exit::Ok).await;
        let id: VolumeId = "notes/data".parse().unwrap();
        until("the volume has grown", async || {
            pass(secs(1)).await;
            let size = nodes[0].cluster().volumes.get(&id).and_then(|volume| volume.size);
            (size == Some(Bytes(6 << 30))).then_some(()).ok_or(format!("{size:?}"))
        })
        .await;
        assert_eq!(nodes[0].cluster().active_deploys().len(), 1);
    });
}

#[test]
fn plan_and_open_deploy_do_not_hide_a_mirror_that_is_behind() {
    run_test(async || {
        let nodes = nodes_with_drbd().await;
        let root = Client::on_node(&nodes[0]);
        let file = format!(
            "{HIGH}services:
  db: {{image: registry.test/db:v1, volumes: ['data:/data']}}
  web: {{image: registry.test/web:v1, x-mill: {{replicas: 2, update: {{canary: 1}}}}}}
volumes: {{data: {{x-mill: {{size: 1G}}}}}}"
        );
        root.write("compose.yaml", &file);
        root.expect("up --yes", Exit::Ok).await;
        shows(&root, "isn't in sync").await;
        assert_eq!(nodes[0].cluster().mirrors.len(), 1);

        root.write("compose.yaml", &file.replace("web:v1", "web:v2"));
        let plan = root.expect("plan", Exit::Ok).await;
        assert!(plan.contains("can't fail over until"), "{plan}");

        root.expect("deploy -f compose.yaml --detach", Exit::Ok).await;
        let status = root.run("status").await.text;
        assert!(status.contains("high availability is lost"), "{status}");
        assert_eq!(nodes[0].cluster().active_deploys().len(), 1);
    });
}

#[test]
fn second_replica_ends_the_mirror_of_an_anonymous_volume_with_a_warning() {
    run_test(async || {
        let nodes = nodes_with_drbd().await;
        let root = Client::on_node(&nodes[0]);
        let service = "services: {db: {image: registry.test/db:v1, volumes: [/data]}}";
        root.write("compose.yaml", &format!("{HIGH}{service}"));
        root.expect("deploy --yes --detach", Exit::Ok).await;
        until("the deploy has ended", async || {
            let cluster = nodes[0].cluster();
            cluster.deploys.values().all(|it| it.outcome.is_some()).then_some(()).ok_or_else(String::new)
        })
        .await;

        let output = root.expect("scale db=2 --detach", Exit::Ok).await;
        assert!(output.contains("lose their mirror"), "{output}");
    });
}
