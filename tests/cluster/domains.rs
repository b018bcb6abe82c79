//! Tests that a domain's records follow the nodes.

use std::net::IpAddr;

use mill_api::domains::{ADD, DomainRequest};
use mill_api::routes::{DnsAccount, SetIssuer};
use mill_drivers::dns_provider::FakeDnsRecords;
use mill_model::issuer::DnsProvider;

use super::standbys::problem;
use super::test_cluster::TestCluster;
use super::until;
use super::volumes::hint;

const NAME: &str = "shop.test";

async fn points_at(records: &FakeDnsRecords, cluster: &TestCluster) {
    let up = cluster.machines.iter().filter(|machine| machine.is_on());
    let expected: Vec<IpAddr> = up.map(|machine| machine.advertise).collect();
    until("the records name the nodes that are up", async || {
        let found = records.get(NAME);
        found.iter().eq(&expected).then_some(()).ok_or_else(|| format!("{found:?}"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn records_follow_the_nodes_and_a_refusal_is_a_problem() {
    let records = FakeDnsRecords::default();
    let mut cluster = TestCluster::of(3, 105);
    for machine in &mut cluster.machines {
        machine.fakes.dns_records = records.clone();
    }
    let mut cluster = cluster.form().await;
    let leader = cluster.leader().await;
    let api = cluster.machines[(leader + 1) % 3].api();
    let add = async |replace| {
        let name = "Shop.Test.".to_owned();
        api.call(ADD, &(), &DomainRequest { name, ttl_seconds: 60, node_addresses: [].into(), replace }).await
    };
    assert!(hint(add(false).await).contains("--dns-provider"));

    let issuer = SetIssuer {
        directory: "https://ca.test/directory".to_owned(),
        ca: None,
        contact: None,
        external_account: None,
        dns_hook: None,
        dns_account: Some(DnsAccount { provider: DnsProvider::Cloudflare, key: "token".to_owned() }),
    };
    api.set_issuer(&issuer).await.unwrap();
    records.set(NAME, [IpAddr::from([192, 0, 2, 1])].into());
    assert!(hint(add(false).await).contains("--replace"));
    assert_eq!(add(true).await.unwrap().addresses.len(), 3);

    cluster.machines[leader].lose_power().await;
    points_at(&records, &cluster).await;

    records.refuse(Some("the token has expired"));
    cluster.machines[leader].start().await;
    assert!(problem(&api, "domain").await.contains("the token has expired"));
    records.refuse(None);
    points_at(&records, &cluster).await;
}
