//! Tests the report of the ports that nodes can't open.

use mill_api::routes::PortState;

use super::test_cluster::TestCluster;

const SHOP: &str =
    r#"project "shop"; service "web" { image "web:1"; port 80; listen 8080; route "shop.test"; }"#;
const BLOG: &str = r#"project "blog"; service "web" { image "web:1"; port 80; listen 9090; }"#;

/// Returns the number of open ports of `shop`, and a line for each other one.
async fn report(cluster: &TestCluster) -> (usize, Vec<String>) {
    let all = cluster.machines[0].api().project_ports(&"shop".parse().unwrap()).await.unwrap();
    let others = all.iter().filter(|status| status.state != PortState::Open);
    let lines: Vec<String> = others.map(|it| format!("{} {} {:?}", it.node, it.port, it.state)).collect();
    assert!(all.iter().all(|it| it.reason.is_some() == (it.state == PortState::Failed)), "{all:?}");
    (all.len() - lines.len(), lines)
}

#[tokio::test(start_paused = true)]
async fn taken_ports_are_reported_with_their_node_as_soon_as_a_deploy_begins() {
    let mut cluster = TestCluster::with_cluster(3, 71).await;
    for (machine, port) in cluster.machines.iter().zip([443, 8080, 9090]) {
        machine.planes.ingress.take_port(Some(port));
    }
    cluster.machines[0].begin(BLOG).await;
    cluster.machines[0].begin(SHOP).await;
    let (open, others) = report(&cluster).await;
    assert_eq!(others, ["node-1 443/tcp Failed", "node-2 8080/tcp Failed"]);
    assert_eq!(open, 7);

    cluster.machines[0].planes.ingress.take_port(None);
    cluster.machines[1].kill().await;
    let (_, others) = report(&cluster).await;
    assert_eq!(others, ["node-2 80/tcp Unknown", "node-2 443/tcp Unknown", "node-2 8080/tcp Unknown"]);
}
