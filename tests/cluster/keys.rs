//! The keys that nodes share are replaced when one of them is removed.

use std::fs;
use std::path::Path;

use mill_api::Api;
use mill_api::nodes::RemoveQuery;
use mill_api::routes::{ExternalAccount, SetIssuer};
use mill_drivers_pki::mesh_keys::MeshKeys;
use mill_drivers_pki::seal::{ClusterKey, ClusterSeal, Seal as _, SealError, open_for_node};
use mill_fsm::Cluster;
use mill_model::{NodeName, Roles, SecretBox, SecretId, Timings};

use super::test_cluster::TestCluster;
use super::{ms, pass, until};

fn name(number: usize) -> NodeName {
    format!("node-{}", number + 1).parse().unwrap()
}

fn id(secret: &str) -> SecretId {
    secret.parse().unwrap()
}

/// Machines that encrypt secrets as real ones do.
async fn town(count: usize, seed: u64) -> TestCluster {
    let town = TestCluster::with_cluster(count, seed).await;
    for machine in &town.machines {
        machine.fakes.seal.encrypt_with(ClusterSeal::of_home(&machine.data()));
    }
    town
}

async fn set(api: &Api, secret: &str, value: &str) {
    api.set_secret(&id(secret), SecretBox::new(value.as_bytes().to_vec())).await.unwrap();
}

async fn remove(town: &TestCluster, by: usize, node: usize) {
    town.machines[by].api().remove_node(&name(node), RemoveQuery { force: true }).await.unwrap();
}

fn cluster_key(data: &Path) -> String {
    fs::read_to_string(data.join("keys/cluster.key")).unwrap()
}

/// Waits until a machine uses all keys of the state, and nothing needs older ones.
async fn has_new_keys(town: &TestCluster, number: usize) {
    until("the node has the cluster's new keys", async || {
        let (machine, keys) = (&town.machines[number], &town.machines[number].cluster().keys);
        let key = ClusterKey::of_text(SecretBox::new(cluster_key(&machine.data()))).id().unwrap();
        let has_key = keys.cluster_key.as_ref().is_some_and(|newest| newest.id == key);
        let ca = fs::read_to_string(machine.data().join("keys/ca.pem")).unwrap();
        match has_key && !keys.cluster_key_due && !keys.reseals && ca == machine.cluster().ca_certificate {
            true => Ok(()),
            false => Err(format!("{keys:?}")),
        }
    })
    .await;
}

/// Nothing has needed the old key since the look before: the nodes delete it.
async fn forget_old_key(town: &TestCluster, numbers: &[usize]) {
    let keys = |number: &usize| cluster_key(&town.machines[*number].data()).lines().count();
    assert!(numbers.iter().all(|number| keys(number) == 2));
    until("one key is left", async || match numbers.iter().find(|number| keys(number) != 1) {
        None => Ok(()),
        Some(number) => Err(format!("node {number} has more")),
    })
    .await;
}

/// Returns the parts of the state that this copy of a node's directory can decrypt.
fn opened(thief: &Path, cluster: &Cluster) -> Vec<String> {
    let seal = ClusterSeal::of_home(thief);
    let opens = |id: &SecretId, sealed: &[u8]| match seal.open(&id.to_string(), sealed) {
        Ok(_) => true,
        Err(SealError::OtherKey) => false,
        Err(error) => panic!("{error:?}"),
    };
    let versions =
        cluster.secrets().flat_map(|(id, secret)| secret.versions.values().map(move |it| (id, it)));
    versions.filter(|(id, version)| opens(id, &version.sealed)).map(|(id, _)| id.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn removed_nodes_keys_open_nothing_of_the_state_after_its_removal() {
    let town = town(3, 70).await;
    let api = town.machines[0].api();
    set(&api, "shop/old", "hunter-old").await;
    town.agrees().await;
    let thief = tempfile::tempdir().unwrap();
    fs::create_dir(thief.path().join("keys")).unwrap();
    for key in ["cluster.key", "mesh.key", "ca.key"] {
        fs::copy(town.machines[2].data().join("keys").join(key), thief.path().join("keys").join(key))
            .unwrap();
    }
    assert_eq!(opened(thief.path(), &town.machines[0].cluster()), ["shop/old"]);
    let removed = api.remove_node(&name(2), RemoveQuery { force: true }).await.unwrap();
    let knows = removed.knows.unwrap();
    assert_eq!((knows.secrets, knows.used, knows.replaces_keys), (1, vec![], true));
    set(&town.machines[1].api(), "shop/new", "hunter-new").await;
    for number in [0, 1] {
        has_new_keys(&town, number).await;
        let cluster = town.machines[number].cluster();
        assert_eq!(opened(thief.path(), &cluster), Vec::<String>::new());
        let keys = MeshKeys::of(thief.path());
        let sealed = [("cluster", &cluster.keys.cluster_key.as_ref().unwrap().sealed)];
        for (label, sealed) in sealed.into_iter().chain([("ca", cluster.keys.ca_key.as_ref().unwrap())]) {
            assert!(matches!(open_for_node(&keys, label, sealed), Err(SealError::OtherKey)), "{label}");
        }
        for (secret, value) in [("shop/old", "hunter-old"), ("shop/new", "hunter-new")] {
            let value = SecretBox::new(value.as_bytes().to_vec());
            assert_eq!(
                *town.machines[number].api().secret_value(&id(secret), None).await.unwrap().bytes(),
                value
            );
        }
    }
    forget_old_key(&town, &[0]).await;
    set(&api, "shop/later", "hunter-later").await;
}

#[tokio::test(start_paused = true)]
async fn node_that_was_down_while_keys_were_replaced_returns() {
    let mut town = town(5, 71).await;
    set(&town.machines[0].api(), "shop/old", "hunter-old").await;
    town.agrees().await;
    let leader = town.leader().await;
    let [by, away, first, second] = [0, 1, 2, 3].map(|next| (leader + next) % 5);
    town.machines[away].kill().await;
    // Twice: it has neither the last keys nor those before them.
    for gone in [first, second] {
        remove(&town, by, gone).await;
        if gone == first {
            has_new_keys(&town, by).await;
            forget_old_key(&town, &[by]).await;
        }
    }
    town.machines[away].start().await;
    has_new_keys(&town, away).await;
    set(&town.machines[away].api(), "shop/new", "hunter-new").await;
    let value = town.machines[away].api().secret_value(&id("shop/old"), None).await.unwrap();
    assert_eq!(value.bytes().expose(), b"hunter-old");
    until("all nodes are up", async || {
        let nodes = town.machines[by].api().nodes().await.map_err(|error| error.to_string())?;
        let states: Vec<_> = nodes.iter().map(|node| node.state.as_str()).collect();
        if states == ["ready"; 3] { Ok(()) } else { Err(format!("{states:?}")) }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn next_leader_replaces_keys_when_the_one_before_died_over_it() {
    for steps in 0..4 {
        // Of five that vote two may be missing.
        let mut town = town(5, 72 + steps).await;
        set(&town.machines[0].api(), "shop/old", "hunter-old").await;
        let leader = town.leader().await;
        let (by, gone) = ((leader + 1) % 5, (leader + 2) % 5);
        remove(&town, by, gone).await;
        pass(ms(15) * u32::try_from(steps).unwrap()).await;
        town.machines[leader].kill().await;
        has_new_keys(&town, by).await;
        town.machines[leader].start().await;
        has_new_keys(&town, leader).await;
        let value = town.machines[leader].api().secret_value(&id("shop/old"), None).await.unwrap();
        assert_eq!(value.bytes().expose(), b"hunter-old");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_only_runs_containers_has_no_ca_key_and_gets_certificates_all_the_same() {
    let mut town = TestCluster::of(4, 80);
    town.machines[0].start().await;
    town.machines[0].api().init(&mill_api::daemon::InitRequest::default()).await.unwrap();
    for (number, by) in [(1, 0), (2, 0), (3, 2)] {
        town.machines[number].start().await;
        let mut invitation = town.invitation(by).await;
        // The last one asks the third, which can't sign: a manager answers instead.
        invitation.roles = if number == 1 { Roles::Both } else { Roles::Worker };
        town.machines[number].api().join_cluster(&invitation).await.unwrap();
    }
    town.agrees().await;
    let has_ca_key = |number: usize| town.machines[number].data().join("keys/ca.key").exists();
    assert_eq!([0, 1, 2, 3].map(has_ca_key), [true, true, false, false]);
    remove(&town, 0, 1).await;
    for number in [0, 2, 3] {
        has_new_keys(&town, number).await;
    }
    assert_eq!([0, 2, 3].map(has_ca_key), [true, false, false]);
    // Such a node never had the CA's key, so the CA stays when it goes.
    let ca = town.machines[0].cluster().ca_certificate.clone();
    remove(&town, 0, 3).await;
    for number in [0, 2] {
        has_new_keys(&town, number).await;
    }
    assert_eq!(town.machines[0].cluster().ca_certificate, ca);
    let certificate = || fs::read_to_string(town.machines[2].data().join("keys/node.pem")).unwrap();
    let before = certificate();
    for machine in &town.machines {
        machine.fakes.clock.jump_forward(Timings::default().certificate_life * 2 / 3);
    }
    until("its certificate is renewed", async || match certificate() == before {
        true => Err("it is the same".to_owned()),
        false => Ok(()),
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn external_account_outlives_the_cluster_key_that_it_was_encrypted_with() {
    let town = town(3, 77).await;
    // The fake's key is the account's id.
    let external_account = Some(ExternalAccount { key_id: "ops".to_owned(), key: "b3Bz".to_owned() });
    let directory = "https://ca.test/directory".to_owned();
    let issuer =
        SetIssuer { directory, ca: None, contact: None, external_account, dns_hook: None, dns_account: None };
    town.machines[0].api().set_issuer(&issuer).await.unwrap();
    remove(&town, 0, 2).await;
    for number in [0, 1] {
        has_new_keys(&town, number).await;
    }
    forget_old_key(&town, &[0, 1]).await;
    town.machines[0]
        .deploy("project \"shop\"\nservice \"web\" { image \"web:1\"; port 80; route \"a.com\" }")
        .await;
    until("the host has a certificate", async || {
        let certificates = &town.machines[0].cluster().certificates;
        certificates.shown("a.com").map(drop).ok_or_else(|| format!("{certificates:?}"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn node_that_joins_again_uses_the_present_key() {
    let town = town(3, 47).await;
    set(&town.machines[2].api(), "shop/before", "one").await;
    remove(&town, 0, 2).await;
    super::leaving::is_nobody(&town.machines[2]).await;
    has_new_keys(&town, 0).await;
    town.join(2, 0).await.unwrap();
    town.agrees().await;

    set(&town.machines[2].api(), "shop/after", "two").await;
    for (number, secret, value) in [(2, "shop/before", b"one"), (0, "shop/after", b"two")] {
        let read = town.machines[number].api().consistent().secret_value(&id(secret), None).await.unwrap();
        assert_eq!(read.bytes().expose(), value);
    }
}
