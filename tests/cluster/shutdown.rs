//! Tests a machine that shuts down without `mill reboot`.

use std::collections::BTreeSet;

use mill_drivers_runtime::containers::Script;
use mill_model::{Failure, Phase};

use super::machine::TestNode;
use super::test_cluster::TestCluster;
use super::{ms, pass, secs, until};

const SHOP: &str = r#"project "shop"
service "web" { image "registry.test/web:v1"; port 80; replicas 3; depends-on "db"; }
service "db" { image "registry.test/db:v1"; port 5432; replicas 3; }
"#;

fn running(machine: &TestNode) -> BTreeSet<String> {
    let cluster = machine.cluster();
    let names = machine.fakes.containers.running().into_iter();
    names.map(|name| cluster.allocs[&name.alloc].workload.name.to_string()).collect()
}

fn endpoints(machine: &TestNode) -> usize {
    machine.fakes.datapath.services().values().map(BTreeSet::len).sum()
}

async fn shop(seed: u64) -> TestCluster {
    let cluster = TestCluster::with_cluster(3, seed).await;
    for machine in &cluster.machines {
        machine.fakes.datapath.be_able();
        machine.fakes.containers.script("web", Script { obeys_after: Some(secs(3)), ..Script::default() });
    }
    let first = &cluster.machines[0];
    first.end_of(first.begin(SHOP).await.id).await;
    cluster.settles().await;
    until("each node knows all replicas", async || {
        let known: Vec<usize> = cluster.machines.iter().map(endpoints).collect();
        if known == [6; 3] { Ok(()) } else { Err(format!("{known:?}")) }
    })
    .await;
    cluster
}

/// Halts a machine, and returns each value that `observe` had meanwhile.
async fn halt<T: PartialEq>(machine: &TestNode, observe: impl Fn() -> T) -> Vec<T> {
    let mut values = vec![observe()];
    let watch = async {
        loop {
            pass(ms(1)).await;
            values.push(observe());
        }
    };
    tokio::select! {
        () = machine.halt() => {}
        never = watch => never,
    }
    values.push(observe());
    values.dedup();
    values
}

#[tokio::test(start_paused = true)]
async fn shutdown_withdraws_each_replica_after_its_dependents_and_before_its_signal() {
    let cluster = shop(81).await;
    let [caller, machine, _] = &cluster.machines[..] else { panic!() };
    caller.fakes.datapath.slow_down(ms(700));

    let seen = halt(machine, || (Vec::from_iter(running(machine)).join(" "), endpoints(caller))).await;
    let seen: Vec<_> = seen.iter().map(|(names, endpoints)| (names.as_str(), *endpoints)).collect();
    // The last withdrawal and the database's exit may fall into one millisecond.
    let seen: Vec<_> = seen.into_iter().filter(|state| *state != ("db", 4)).collect();
    assert_eq!(seen, [("db web", 6), ("db web", 5), ("db", 5), ("", 4)]);

    caller.begin(&SHOP.replace("replicas 3", "replicas 6")).await;
    pass(secs(30)).await;
    assert_eq!(running(machine), BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn shutdown_without_a_quorum_stops_dependents_first() {
    let mut cluster = shop(82).await;
    cluster.machines[0].disappear().await;
    cluster.machines[1].disappear().await;
    let machine = &cluster.machines[2];
    assert_eq!(halt(machine, || Vec::from_iter(running(machine)).join(" ")).await, ["db web", "db", ""]);
}

#[tokio::test(start_paused = true)]
async fn boot_starts_each_service_except_those_that_are_never_restarted() {
    let config = r#"project "shop"
service "once" { image "registry.test/once:v1"; restart "on-failure"; max-restarts 0; }
service "worker" { image "registry.test/worker:v1"; restart "on-failure"; max-restarts 1; }"#;
    for is_orderly in [true, false] {
        let mut machine = TestNode::with_cluster("node-1", 83).await;
        machine.deploy(config).await;
        if is_orderly {
            machine.halt().await;
        }
        machine.lose_power().await;
        machine.start().await;

        until("only the worker runs", async || {
            let cluster = machine.cluster();
            let statuses = cluster.allocs.values().map(|alloc| &alloc.status);
            let seen: Vec<_> = statuses
                .map(|it| (it.phase, it.failures, it.last_end.clone().and_then(|end| end.failure)))
                .collect();
            let expected =
                [Phase::Completed, Phase::Healthy].map(|phase| (phase, 0, Some(Failure::NodeDown)));
            if seen == expected { Ok(()) } else { Err(format!("{seen:?}")) }
        })
        .await;
        assert_eq!(running(&machine), ["worker".to_owned()].into());
    }
}
