//! Each line reaches the collector once, through its outage and a restart of the daemon.

use mill_api::secrets::Value;
use mill_api::shipping::{GET, REMOVE, SET, ShippingRequest};
use mill_drivers_pki::seal::ClusterSeal;
use mill_drivers_telemetry::logs::{Stream, StreamName};
use mill_drivers_telemetry::ship::ShipError;
use mill_model::{Incarnation, SecretBox};

use super::test_cluster::TestCluster;
use super::{pass, secs};

#[tokio::test(start_paused = true)]
async fn output_waits_for_the_collector_and_is_shipped_once() {
    let town = TestCluster::of(2, 93);
    town.machines.iter().for_each(|it| it.fakes.seal.encrypt_with(ClusterSeal::of_home(&it.data())));
    let mut town = town.form().await;
    let here = town.machines[0].cluster().nodes.values().next().unwrap().facts.name.clone();
    let config = format!(r#"service "web" {{ image "r.test/web:1"; place node="{here}"; }}"#);
    town.machines[0].deploy(&config).await;
    let alloc = town.machines[0].cluster().allocs.keys().next().unwrap().clone();
    let (logs, collector) = (town.machines[0].logs.clone(), town.machines[0].fakes.shipper.clone());
    let stream = StreamName { alloc, incarnation: Incarnation(1), stream: Stream::Stdout };
    let url = Value::new(SecretBox::new("https://otel.test".into()));
    let request = ShippingRequest { url, headers: None, traced_per_million: 0, skip_test: true };
    town.machines[1].api().call(SET, &(), &request).await.unwrap();
    logs.set_now(town.machines[1].cluster().time.after(secs(1)));
    let shipped = async |line: &str| {
        logs.write(&stream, line);
        pass(secs(30)).await;
        collector.take()
    };
    assert_eq!(shipped("one\n").await, ["one"]);

    collector.refuse(Some(401));
    assert_eq!([shipped("two\n").await, shipped("three\n").await].concat(), [""; 0]);
    let warnings = town.machines[1].api().status().await.unwrap().warnings;
    assert!(warnings.iter().any(|it| it.contains("shipped") && it.contains("401")), "{warnings:?}");
    town.machines[0].kill().await;
    town.machines[0].revive().await;
    collector.refuse(None);
    assert_eq!(shipped("four\n").await, ["two", "three", "four"]);

    collector.refuse(Some(400));
    shipped("wrong\n").await;
    collector.refuse(None);
    assert_eq!(shipped("five\n").await, ["five"]);
    let nodes = town.machines[1].api().call(GET, &(), &()).await.unwrap().nodes;
    let own = nodes.iter().find(|it| it.node == here).unwrap();
    assert_eq!((own.lines, own.refused_lines, &own.trouble), (4, 1, &None));

    logs.be_unreadable(true);
    assert_eq!(shipped("late\n").await, [""; 0]);
    let warnings = town.machines[1].api().status().await.unwrap().warnings;
    assert!(
        warnings.iter().any(|it| it.contains("shipped") && it.contains("failed to read")),
        "{warnings:?}"
    );
    logs.be_unreadable(false);
    assert_eq!(shipped("later\n").await, ["late", "later"]);

    town.machines[1].api().call(REMOVE, &(), &()).await.unwrap();
    pass(secs(5)).await;
    assert_eq!(shipped("six\n").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn partial_success_is_counted_and_retry_after_delays_only_its_collector() {
    let cluster = TestCluster::of(1, 95);
    cluster.machines.iter().for_each(|it| it.fakes.seal.encrypt_with(ClusterSeal::of_home(&it.data())));
    let cluster = cluster.form().await;
    let node = &cluster.machines[0];
    node.deploy(r#"service "web" { image "r.test/web:1"; }"#).await;
    let alloc = node.cluster().allocs.keys().next().unwrap().clone();
    let stream = StreamName { alloc, incarnation: Incarnation(1), stream: Stream::Stdout };
    let set = async |url: &str| {
        let url = Value::new(SecretBox::new(url.into()));
        let request = ShippingRequest { url, headers: None, traced_per_million: 0, skip_test: true };
        node.api().call(SET, &(), &request).await.unwrap();
    };
    set("https://otel.test").await;
    node.logs.set_now(node.cluster().time.after(secs(1)));
    let collector = &node.fakes.shipper;
    let fail = async |error, lines: &str| {
        collector.fail_next(error);
        node.logs.write(&stream, lines);
        pass(secs(20)).await;
        assert_eq!(collector.take(), [""; 0]);
    };

    fail(ShipError::PartlyRejected { rejected: 1, reason: Some("too old".to_owned()) }, "a\nb\nc\n").await;
    let shown = node.api().call(GET, &(), &()).await.unwrap().nodes.remove(0);
    assert_eq!((shown.lines, shown.refused_lines), (2, 1));
    assert!(shown.trouble.unwrap().contains("too old"));

    let throttled = |delay| ShipError::Refused { status: 429.try_into().unwrap(), retry_after: Some(delay) };
    fail(throttled(secs(30)), "d\n").await;
    pass(secs(15)).await;
    assert_eq!(collector.take(), ["d"]);

    fail(throttled(secs(600)), "e\n").await;
    set("https://other.test").await;
    pass(secs(2)).await;
    assert_eq!(collector.take(), ["e"]);
}
