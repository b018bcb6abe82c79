//! A cluster with a root key starts what needs no secret, and the rest once one node has enough shares.

use mill_api::daemon::InitRequest;
use mill_api::nodes::RemoveQuery;
use mill_api::seal::{UNSEAL, UnsealRequest};
use mill_api::secrets::Value;
use mill_drivers_pki::seal::{ClusterSeal, Seal as _};
use mill_model::{SecretBox, SecretId};

use super::machine::TestNode;
use super::test_cluster::TestCluster;
use super::volumes::advises;
use super::{pass, secs, until};

const SHOP: &str = r#"service "web" { image "web:plain"; replicas 3; }
service "db" { image "db:secret"; replicas 3; env PASSWORD="${secret(password)}"; }"#;

/// Starts a machine whose memory is empty.
async fn boot(machine: &mut TestNode) {
    machine.fakes.seal.encrypt_with(ClusterSeal::of_home(&machine.data()));
    machine.start().await;
}

async fn runs(town: &TestCluster, expected: &[&str]) {
    until("these run", async || {
        let mut tags: Vec<String> =
            town.machines.iter().filter(|it| it.is_on()).flat_map(TestNode::tags).collect();
        tags.sort();
        (tags == expected).then_some(()).ok_or_else(|| format!("{tags:?}"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn secrets_wait_for_shares_after_all_nodes_were_off_and_outlive_a_new_cluster_key() {
    let (mut town, secret): (_, SecretId) = (TestCluster::of(4, 51), "shop/password".parse().unwrap());
    for machine in &mut town.machines {
        boot(machine).await;
    }
    let request = InitRequest { seal: "2/3".parse().ok(), ..InitRequest::default() };
    let shares = town.machines[0].api().init(&request).await.unwrap().shares;
    for number in 1..4 {
        town.join(number, 0).await.unwrap();
    }
    town.machines[0].api().drain_node(&"node-4".parse().unwrap()).await.unwrap();
    town.machines[1].api().set_secret(&secret, SecretBox::new(b"hunter2".to_vec())).await.unwrap();
    town.machines[0].end_of(town.machines[0].begin(SHOP).await.id).await;
    town.settles().await;

    for machine in &mut town.machines {
        machine.lose_power().await;
    }
    for machine in &mut town.machines[..3] {
        boot(machine).await;
    }
    runs(&town, &["plain"; 3]).await;
    advises(&town, 1, "`mill unseal`").await;
    // The new cluster key is due while no node can open what the old one has encrypted.
    town.machines[0]
        .api()
        .remove_node(&"node-4".parse().unwrap(), RemoveQuery { force: true })
        .await
        .unwrap();
    pass(secs(120)).await;
    let api = town.machines[1].api();
    for (share, is_sealed) in [(&shares[2], true), (&shares[2], true), (&shares[0], false)] {
        runs(&town, &["plain"; 3]).await;
        let share = Value::new(SecretBox::new(share.clone().into_bytes()));
        assert_eq!(api.call(UNSEAL, &(), &UnsealRequest { share }).await.unwrap().sealed, is_sealed);
    }
    runs(&town, &["plain", "plain", "plain", "secret", "secret", "secret"]).await;
    assert!(town.machines[2].cluster().allocs.values().all(|alloc| alloc.status.failures == 0));
    assert_eq!(
        town.machines[2].cluster().audit.iter().filter(|it| it.author.what.contains("seal")).count(),
        3
    );

    let cluster = until("all is encrypted anew", async || {
        let cluster = town.machines[2].cluster();
        (cluster.keys.cluster_key.is_some() && !cluster.keys.reseals)
            .then_some(cluster)
            .ok_or_else(String::new)
    })
    .await;
    let sealed = &cluster.secret(&secret).unwrap().versions[&1].sealed;
    assert_eq!(town.machines[2].fakes.seal.open("shop/password", sealed).unwrap().expose(), b"hunter2");
    ClusterSeal::of_home(&town.machines[2].data()).open("shop/password", sealed).unwrap_err();
}
