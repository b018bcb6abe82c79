//! A state with nodes, for tests of rooms that go by it.

use mill_fsm::{Admission, Cluster, Command, Entry};
use mill_model::node::NodeFacts;
use mill_model::{Labels, MeshPublicKey, Networks, NodeId, Resources, Roles, Timestamp};

/// Returns the facts that a node reports about itself. Node 7 is reached at 10.0.0.7, and its key consists of sevens.
pub(crate) fn facts(id: u64) -> NodeFacts {
    let last = u8::try_from(id).unwrap();
    NodeFacts {
        id: NodeId(id),
        name: format!("node-{id}").parse().unwrap(),
        advertise: [10, 0, 0, last].into(),
        capacity: Resources::default(),
        version: "1".to_owned(),
        roles: Roles::Both,
        mesh_keys: vec![MeshPublicKey::new([last; 32])],
        allowed: Default::default(),
        tls_key: None,
        offer: Default::default(),
    }
}

/// A state that has so many of them.
pub(crate) fn cluster(nodes: u64, networks: Networks) -> Cluster {
    let mut cluster = Cluster::default();
    let mut apply = |command| {
        cluster.apply(&Entry { now: Timestamp(1), command }.encode()).unwrap().unwrap();
    };
    apply(Command::Bootstrap {
        level: mill_fsm::level::LEVEL,
        cluster_id: "c0ffee0123".to_owned(),
        node: facts(1),
        admin_token_hash: [7; 32],
        ca_certificate: "pem".to_owned(),
        networks,
    });
    for id in 2..=nodes {
        let key = [u8::try_from(id).unwrap(); 32];
        apply(Command::AdmitNode(Admission {
            key,
            facts: facts(id),
            labels: Labels::new(),
            replaces: None,
            token: None,
        }));
    }
    cluster
}
