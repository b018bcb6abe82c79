//! Tests a whole application that starts again on other nodes.

use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_model::{Phase, Timestamp};

use super::client::{Client, compose_nodes, run_test};
use super::machine::TestNode;
use super::{pass, secs, until};

/// The check of `db` takes this long, and so does its start.
const DATABASE_START_SECONDS: u64 = 20;

const FILE: &str = "services:
  db: {image: registry.test/db:v1, healthcheck: {test: [CMD, check], interval: 1s, timeout: 30s}}
  app: {image: registry.test/app:v1, depends_on: {db: {condition: service_healthy}}}
  worker: {image: registry.test/worker:v1, restart: always, depends_on: [db]}
  setup: {image: registry.test/setup:v1}";

/// Returns the times at which a service's containers have started on some nodes, in order.
fn starts(nodes: &[TestNode], service: &str) -> Vec<Timestamp> {
    let all = nodes.iter().flat_map(|node| node.fakes.containers.starts());
    let own = all.filter(|(name, _)| name.alloc.as_str().starts_with(service));
    let mut times: Vec<Timestamp> = own.map(|(_, at)| at).collect();
    times.sort_unstable();
    times
}

#[test]
fn application_returns_in_order_without_a_delay_and_without_its_finished_job() {
    run_test(async || {
        let mut nodes = compose_nodes(3).await;
        for node in &nodes {
            node.fakes
                .containers
                .script("db", Script { exec_takes: secs(DATABASE_START_SECONDS), ..Script::default() });
            node.fakes.containers.script("setup", Script { ends: Some((secs(2), 0)), ..Script::default() });
        }
        let root = Client::on_node(&nodes[0]);
        root.write("compose.yaml", FILE);
        for line in ["drain node-1", "drain node-2", "up --yes", "resume node-1", "resume node-2"] {
            root.expect(line, Exit::Ok).await;
        }

        let (survivors, [lost]) = nodes.split_at_mut(2) else { panic!("three nodes") };
        let script_worker = |ends| {
            survivors
                .iter()
                .for_each(|it| it.fakes.containers.script("worker", Script { ends, ..Script::default() }));
        };
        script_worker(Some((secs(1), 1)));
        lost.lose_power().await;
        until("the worker is in its long delay", async || {
            let cluster = survivors[0].cluster();
            let is_delayed = cluster
                .allocs
                .values()
                .any(|it| it.status.failures == 3 && it.status.phase == Phase::Waiting);
            is_delayed.then_some(()).ok_or_else(|| format!("{:?}", cluster.allocs))
        })
        .await;
        script_worker(None);
        assert!(root.expect("why app", Exit::Ok).await.contains("waits for `db`"));
        pass(secs(DATABASE_START_SECONDS)).await;

        let healthy_at = starts(survivors, "db")[0].after(secs(DATABASE_START_SECONDS));
        assert!(matches!(starts(survivors, "app")[..], [at] if at >= healthy_at));
        assert!(matches!(starts(survivors, "worker")[..], [_, _, _, at] if at >= healthy_at));

        lost.start().await;
        root.expect("drain node-3", Exit::Ok).await;
        assert_eq!(starts(survivors, "setup"), []);
        for line in ["status", "logs setup", "compose ps --all", "start setup"] {
            root.expect(line, Exit::Ok).await;
        }
        assert_eq!(starts(survivors, "setup").len(), 1);
    });
}
