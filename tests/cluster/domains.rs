//! Tests that a domain's records follow the nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mill_api::domains::{ADD, DomainRequest};
use mill_api::routes::{DnsAccount, SetIssuer};
use mill_cli::Exit;
use mill_drivers_network::dns_provider::FakeDnsRecords;
use mill_model::issuer::DnsProvider;

use super::client::{Client, compose_nodes, run_test};
use super::machine::TestNode;
use super::standbys::problem;
use super::test_cluster::TestCluster;
use super::volumes::hint;
use super::{pass, secs, until};

const NAME: &str = "shop.test";

const SITE: &str = "services:
  web: {image: registry.test/web:v1, expose: [80], x-mill: {route: {shop.test: {https: 'off'}}}}";

fn issuer() -> SetIssuer {
    SetIssuer {
        directory: "https://ca.test/directory".to_owned(),
        ca: None,
        contact: None,
        external_account: None,
        dns_hook: None,
        dns_account: Some(DnsAccount { provider: DnsProvider::Cloudflare, key: "token".to_owned() }),
    }
}

/// Returns three nodes that share a DNS provider, and a client on the first, which has deployed a site.
async fn site() -> (Vec<TestNode>, FakeDnsRecords, Client) {
    let mut nodes = compose_nodes(3).await;
    let records = FakeDnsRecords::default();
    for node in &mut nodes {
        node.stop().await;
        node.fakes.dns_records = records.clone();
        node.start().await;
    }
    pass(secs(30)).await;
    nodes[0].api().set_issuer(&issuer()).await.unwrap();
    let root = Client::on_node(&nodes[0]);
    root.write("compose.yaml", SITE);
    root.expect("up --yes", Exit::Ok).await;
    (nodes, records, root)
}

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

    api.set_issuer(&issuer()).await.unwrap();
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

#[test]
fn records_that_someone_else_has_changed_are_left_alone() {
    run_test(async || {
        let (nodes, records, root) = site().await;
        records.refuse(Some("the token has expired"));
        root.expect("domain add shop.test", Exit::Failed).await;
        records.refuse(None);
        pass(secs(10)).await;
        assert!(records.get(NAME).is_empty(), "a failed command changes nothing later");

        assert!(root.expect("domain add shop.test --ttl 1s", Exit::Ok).await.contains("the TTL is 60s"));
        root.expect("cert issuer https://other.test/directory", Exit::Ok).await;
        let edited = BTreeSet::from([nodes[1].advertise]);
        let moved = BTreeSet::from([IpAddr::from([192, 0, 2, 1])]);
        for foreign in [edited, moved] {
            records.set(NAME, foreign.clone());
            root.expect("drain node-3", Exit::Ok).await;
            assert!(problem(&nodes[0].api(), "domain").await.contains("someone else has changed"));
            assert_eq!(records.get(NAME), foreign);
            assert!(root.run("status --availability").await.text.contains("aren't being updated"));
            root.expect("resume node-3", Exit::Ok).await;
            root.expect("domain add shop.test --replace", Exit::Ok).await;
            assert_eq!(records.get(NAME).len(), 3);
        }

        records.refuse(Some("the answer was lost"));
        root.expect("domain add shop.test", Exit::Failed).await;
        records.refuse(None);
        root.expect("drain node-3", Exit::Ok).await;
        until("a name that points here is still kept", async || {
            let addresses = records.get(NAME);
            (addresses.len() == 2).then_some(()).ok_or_else(|| format!("{addresses:?}"))
        })
        .await;
    });
}

#[test]
fn new_key_of_the_provider_is_tried_at_once() {
    run_test(async || {
        let (nodes, records, root) = site().await;
        root.expect("domain add shop.test", Exit::Ok).await;
        pass(secs(5)).await;

        records.refuse(Some("the token is wrong"));
        let dns_account = Some(DnsAccount { provider: DnsProvider::Cloudflare, key: "other".to_owned() });
        nodes[0].api().set_issuer(&SetIssuer { dns_account, ..issuer() }).await.unwrap();
        pass(secs(5)).await;
        assert!(root.run("domain list").await.text.contains("the token is wrong"));
    });
}

#[test]
fn domain_below_a_host_that_relies_on_a_wildcard_is_refused() {
    run_test(async || {
        let (_nodes, _, root) = site().await;
        root.write("compose.yaml", &SITE.replace(NAME, "staging.shop.test"));
        for line in ["up --yes", "domain add *.shop.test"] {
            root.expect(line, Exit::Ok).await;
        }

        let refusal = root.run("domain add *.staging.shop.test").await;
        assert!(refusal.exit != Exit::Ok && refusal.text.contains("would stop resolving"), "{refusal:?}");
        for line in ["domain add staging.shop.test", "domain add *.staging.shop.test"] {
            root.expect(line, Exit::Ok).await;
        }
    });
}

#[test]
fn named_addresses_are_judged_and_a_leaving_node_waits_for_the_ttl() {
    run_test(async || {
        let (nodes, _, root) = site().await;
        assert!(
            root.run("domain add shop.test --address node-1=0.0.0.0").await.text.contains("can't connect")
        );
        let note = root.expect("domain add shop.test --address node-3=192.0.2.3", Exit::Ok).await;
        assert!(note.contains("no record for node-1, node-2"), "{note}");
        assert!(root.run("status --availability").await.text.contains("notes stops if node-3 fails"));

        root.expect("domain add shop.test --address node-3=192.0.2.3 --address node-2=192.0.2.2", Exit::Ok)
            .await;
        pass(secs(60)).await;
        let begun = tokio::time::Instant::now();
        Client::on_node(&nodes[2]).expect("leave", Exit::Ok).await;
        assert!(begun.elapsed() >= secs(60));
        assert!(problem(&nodes[0].api(), "domain").await.contains("none for node-1"));
    });
}

#[test]
fn port_at_one_address_does_not_survive() {
    run_test(async || {
        let nodes = compose_nodes(3).await;
        let root = Client::on_node(&nodes[0]);
        for (address, verdict) in [
            (nodes[1].advertise, "notes stops if node-2 fails"),
            ([127, 0, 0, 1].into(), "unknown: a proxy in front"),
        ] {
            let web = format!("image: registry.test/web:v1, ports: ['{address}:8080:80']");
            root.write("compose.yaml", &format!("services: {{web: {{{web}}}}}"));
            root.expect("up --yes", Exit::Ok).await;
            let text = root.run("status --availability").await.text;
            assert!(text.contains(verdict), "{text}");
        }
    });
}
