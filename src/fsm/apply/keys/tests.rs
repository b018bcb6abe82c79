use mill_model::{MeshPublicKey, NodeId, RegistryHost, Roles, SecretId, Timestamp};

use super::*;
use crate::access::RetiringCa;
use crate::command::{Command, Entry};
use crate::keys::{CaRotation, SealedClusterKey};
use crate::level::{LEVEL, ROTATED_KEYS};
use crate::tests::bootstrapped;

/// Simulates a value that is encrypted with this key, as far as the state machine checks it.
fn sealed(key: u64, value: &str) -> Vec<u8> {
    format!("age-encryption.org/v1\n-> mill-key {key:016x}\n\n--- mac\n{value}").into_bytes()
}

fn apply(cluster: &mut Cluster, command: Command) -> ApplyResult {
    let entry = Entry { now: Timestamp(20), command };
    let bytes = entry.encode();
    assert_eq!(Entry::decode(&bytes).unwrap(), entry);
    let done = cluster.apply(&bytes).unwrap();
    cluster.check().unwrap();
    assert_eq!(Cluster::from_snapshot(&cluster.to_snapshot()).unwrap(), *cluster);
    done
}

fn set(cluster: &mut Cluster, secret: &str, sealed: Vec<u8>) -> ApplyResult {
    let secret = secret.parse().unwrap();
    apply(cluster, Command::SetSecret { secret, sealed, by: "ann".to_owned() })
}

fn rotation(cluster: &Cluster, key: u64) -> KeyRotation {
    let certificate = cluster.ca_certificate.clone();
    let retiring = vec![RetiringCa { certificate, cross: "cross".to_owned(), until: Timestamp(1000) }];
    KeyRotation {
        basis: cluster.keys_basis(),
        ca: Some(CaRotation { certificate: format!("ca {key}"), sealed_key: vec![1], retiring }),
        cluster_key: Some(SealedClusterKey { id: ClusterKeyId(key), sealed: [2].into() }),
    }
}

fn remove(cluster: &mut Cluster, node: u64) {
    apply(cluster, Command::RemoveNode(NodeId(node))).unwrap();
}

fn id(secret: &str) -> SecretId {
    secret.parse().unwrap()
}

#[test]
fn removed_node_leaves_keys_due_until_they_are_replaced() {
    let mut cluster = bootstrapped();
    assert!(!cluster.needs_new_keys());
    remove(&mut cluster, 2);
    assert!(cluster.needs_new_keys());
    let new = rotation(&cluster, 7);
    apply(&mut cluster, Command::RotateKeys(new.clone())).unwrap();
    assert!(!cluster.needs_new_keys() && !cluster.keys.reseals, "there is nothing to encrypt again");
    assert_eq!(
        (cluster.ca_certificate.as_str(), cluster.retiring_cas[0].certificate.as_str()),
        ("ca 7", "pem")
    );
    assert_eq!(apply(&mut cluster, Command::RotateKeys(new)), Err(Rejected::KeysChanged), "a second time");
}

#[test]
fn keys_that_were_made_without_a_node_are_refused() {
    let mut cluster = bootstrapped();
    let new = rotation(&cluster, 7);
    let mut facts = cluster.nodes[&NodeId(2)].facts.clone();
    facts.mesh_keys = vec![MeshPublicKey::new([5; 32])];
    apply(&mut cluster, Command::RegisterNode(facts)).unwrap();
    assert_eq!(apply(&mut cluster, Command::RotateKeys(new)), Err(Rejected::KeysChanged));
    let mut long = rotation(&cluster, 7);
    let retiring = &mut long.ca.as_mut().unwrap().retiring;
    *retiring = vec![retiring[0].clone(); limits::RETIRING_CAS_MAX + 1];
    assert_eq!(apply(&mut cluster, Command::RotateKeys(long)), Err(Rejected::KeysChanged));
}

#[test]
fn values_are_encrypted_again_and_those_that_were_set_since_stay() {
    let mut cluster = bootstrapped();
    for secret in ["shop/a", "shop/b", "shop/c"] {
        set(&mut cluster, secret, sealed(1, "old")).unwrap();
    }
    let host: RegistryHost = "r.test".parse().unwrap();
    let (user, by) = ("ann".to_owned(), "ann".to_owned());
    let login = Command::SetRegistry { host: host.clone(), user, sealed: sealed(1, "old"), by };
    apply(&mut cluster, login.clone()).unwrap();
    remove(&mut cluster, 2);
    let new = rotation(&cluster, 7);
    apply(&mut cluster, Command::RotateKeys(new)).unwrap();
    assert!(cluster.keys.reseals);
    assert_eq!(set(&mut cluster, "shop/d", sealed(1, "late")), Err(Rejected::KeyReplaced));
    assert_eq!(apply(&mut cluster, login), Err(Rejected::KeyReplaced));
    // Deleted and set anew: the number is the same, the value another.
    apply(&mut cluster, Command::DeleteSecret { secret: id("shop/a"), by: String::new() }).unwrap();
    set(&mut cluster, "shop/a", sealed(7, "set since")).unwrap();
    let again = |key: u64, names: &[&str]| {
        let secrets = names.iter().map(|name| (id(name), 1, sealed(key, "again"))).collect();
        Command::ResealValues(ResealedValues {
            shipping: None,
            backup_store: None,
            provider: None,
            receivers: vec![],
            key: ClusterKeyId(key),
            secrets,
            logins: vec![],
            certificates: vec![],
        })
    };
    assert_eq!(apply(&mut cluster, again(1, &["shop/b"])), Err(Rejected::KeyReplaced));
    apply(&mut cluster, again(7, &["shop/a", "shop/b", "shop/gone"])).unwrap();
    assert!(cluster.keys.reseals, "one secret and the login are left");
    let (key, secrets) = (ClusterKeyId(7), vec![(id("shop/c"), 1, vec![])]);
    let logins = vec![(host.clone(), sealed(7, "again"))];
    apply(
        &mut cluster,
        Command::ResealValues(ResealedValues {
            shipping: None,
            backup_store: None,
            provider: None,
            receivers: vec![],
            key,
            secrets,
            logins,
            certificates: vec![],
        }),
    )
    .unwrap();
    assert!(!cluster.keys.reseals);
    let now = |name: &str| cluster.secret(&id(name)).unwrap().versions[&1].sealed.to_vec();
    assert_eq!(now("shop/a"), sealed(7, "set since"));
    assert_eq!(now("shop/b"), sealed(7, "again"));
    assert_eq!(now("shop/c"), sealed(1, "old"), "no key opened it: it stays as it is");
    assert_eq!(cluster.registries[&host].sealed, sealed(7, "again"));
}

#[test]
fn next_keys_wait_until_nothing_is_encrypted_with_the_ones_before_the_last() {
    let mut cluster = bootstrapped();
    set(&mut cluster, "shop/a", sealed(1, "old")).unwrap();
    let new = rotation(&cluster, 7);
    apply(&mut cluster, Command::RotateKeys(new)).unwrap();
    remove(&mut cluster, 2);
    assert!(!cluster.needs_new_keys());
    let early = rotation(&cluster, 8);
    assert_eq!(apply(&mut cluster, Command::RotateKeys(early.clone())), Err(Rejected::KeysChanged));
    let (key, secrets) = (ClusterKeyId(7), vec![(id("shop/a"), 1, sealed(7, "again"))]);
    apply(
        &mut cluster,
        Command::ResealValues(ResealedValues {
            shipping: None,
            backup_store: None,
            provider: None,
            receivers: vec![],
            key,
            secrets,
            logins: vec![],
            certificates: vec![],
        }),
    )
    .unwrap();
    assert!(cluster.needs_new_keys());
    apply(&mut cluster, Command::RotateKeys(early)).unwrap();
}

#[test]
fn a_removed_worker_never_had_the_key_of_a_ca_that_was_made_for_managers() {
    let mut cluster = bootstrapped();
    let mut facts = cluster.nodes[&NodeId(2)].facts.clone();
    facts.roles = Roles::Worker;
    apply(&mut cluster, Command::RegisterNode(facts)).unwrap();
    let mut before = cluster.clone();
    remove(&mut before, 2);
    assert!(before.keys.ca_due && before.keys.cluster_key_due, "the first CA's key was every node's once");
    let new = rotation(&cluster, 7);
    apply(&mut cluster, Command::RotateKeys(new)).unwrap();
    remove(&mut cluster, 2);
    assert!(!cluster.keys.ca_due && cluster.keys.cluster_key_due);
}

#[test]
fn nodes_that_were_removed_below_the_level_leave_keys_due_when_it_is_reached() {
    let mut cluster = bootstrapped();
    cluster.level = ROTATED_KEYS - 1;
    let mut whole = cluster.clone();
    remove(&mut cluster, 2);
    assert!(!cluster.needs_new_keys(), "not all nodes could read the new ones");
    for cluster in [&mut cluster, &mut whole] {
        apply(cluster, Command::RaiseLevel(LEVEL)).unwrap();
    }
    assert!(cluster.needs_new_keys() && !whole.needs_new_keys());
}

#[test]
fn version_that_is_kept_for_backups_gets_the_new_key() {
    let mut cluster = bootstrapped();
    set(&mut cluster, "shop/a", sealed(1, "old")).unwrap();
    let pin = Pin { secret: id("shop/a"), version: 1 };
    let version = cluster.secrets.remove(&pin.secret).unwrap().versions[&1].clone();
    let retained = crate::retained_secret::RetainedSecret { version, retired_at: Timestamp(1) };
    cluster.retained_secrets.insert(pin.clone(), retained);
    remove(&mut cluster, 2);
    let new = rotation(&cluster, 7);
    apply(&mut cluster, Command::RotateKeys(new)).unwrap();
    assert!(cluster.keys.reseals);

    let values = ResealedValues {
        shipping: None,
        backup_store: None,
        provider: None,
        receivers: vec![],
        key: ClusterKeyId(7),
        secrets: vec![(id("shop/a"), 1, sealed(7, "again"))],
        logins: vec![],
        certificates: vec![],
    };
    apply(&mut cluster, Command::ResealValues(values)).unwrap();
    assert!(!cluster.keys.reseals);
    assert_eq!(*cluster.stored_version(&pin).unwrap().sealed, *sealed(7, "again"));
}
