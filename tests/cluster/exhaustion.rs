//! Tests that a node reports what it runs out of, and that a lack of it stops nothing that runs.

use mill_cli::Exit;
use mill_drivers_telemetry::gauges::{Gauge, Resource};

use super::client::{Client, compose_nodes, only_node, run_test};
use super::standbys::problem;
use super::{pass, secs};

#[test]
fn any_node_reports_a_limit_that_is_near_and_a_pending_reboot() {
    run_test(async || {
        let nodes = compose_nodes(2).await;
        let root = Client::on_node(&nodes[0]);
        let gauges = &nodes[1].fakes.gauges;
        gauges.set(vec![
            Gauge { resource: Resource::TrackedConnections, used: 90, limit: 100 },
            Gauge { resource: Resource::Memory, used: 90, limit: 100 },
        ]);
        gauges.require_reboot(Some("/run/reboot-required".into()));
        pass(secs(20)).await;
        let status = root.expect("status", Exit::Ok).await;
        assert!(status.contains("node-2 has used 90 % of its tracked connections"), "{status}");
        assert!(status.contains("needs a reboot") && !status.contains("of its memory"), "{status}");

        gauges.set(vec![]);
        gauges.require_reboot(None);
        pass(secs(20)).await;
        let status = root.expect("status", Exit::Ok).await;
        assert!(!status.contains("running out") && !status.contains("reboot"), "{status}");
    });
}

#[test]
fn deploy_and_restart_on_a_full_disk_leave_the_database_running() {
    const DB: &str = "image: registry.test/db:v1, environment: {V: VERSION}";
    for services in [
        format!("db: {{{DB}, volumes: ['data:/db']}}"),
        format!("db: {{{DB}, deploy: {{mode: global, update_config: {{order: stop-first}}}}}}"),
        format!(
            "db: {{{DB}}}, beside: {{image: registry.test/a:v1, network_mode: 'service:db', volumes: ['data:/db']}}"
        ),
    ] {
        run_test(async || {
            let node = only_node().await;
            let root = Client::on_node(&node);
            let write = |version: &str| {
                let services = services.replace("VERSION", version);
                root.write(
                    "compose.yaml",
                    &format!(
                        "services: {{{services}}}
volumes: {{data: {{}}}}"
                    ),
                );
            };
            write("1");
            root.expect("up", Exit::Ok).await;
            let running = node.fakes.containers.running();

            node.fakes.gauges.fill_disk(true);
            write("2");
            for line in ["up", "restart db"] {
                let outcome = root.run(line).await;
                assert!(
                    outcome.exit != Exit::Ok && outcome.text.contains("Free disk space"),
                    "{}",
                    outcome.text
                );
                assert_eq!(node.fakes.containers.running(), running, "{line}: {services}");
            }

            // The hint names this way.
            root.expect("stop", Exit::Ok).await;
            root.expect("up", Exit::Ok).await;
        });
    }
}

#[test]
fn service_that_crashes_after_each_healthy_start_is_a_problem_until_it_stays_up() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", "services: {web: {image: registry.test/web:v1, restart: always}}");
        root.expect("up", Exit::Ok).await;
        for _ in 0..5 {
            pass(secs(11)).await;
            node.fakes.containers.end(node.fakes.containers.running().first().unwrap(), 1);
        }
        pass(secs(11)).await;
        let found = problem(&node.api(), "crashes").await;
        assert!(found.contains("notes/web: it has failed 5 times"), "{found}");

        pass(secs(610)).await;
        let status = root.expect("status", Exit::Ok).await;
        assert!(!status.contains("crashing"), "{status}");
    });
}
