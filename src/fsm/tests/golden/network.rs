//! Writes the part of a golden log in which containers get addresses.

use mill_model::SettingsChange;
use mill_model::spec::{NetworkMembership, NetworkMode, NetworkOptions};

use super::*;

pub(super) fn assigns_addresses(author: &mut Author) {
    let mut facts = author.cluster.nodes[&NodeId(1)].facts.clone();
    facts.offer.used_networks = vec!["172.16.9.0/24".parse().unwrap()];
    author.writes(4, Command::RegisterNode(facts));
    let container_network = "10.200.0.0/16".parse().ok();
    author.writes(
        4,
        Command::ChangeSettings(SettingsChange { container_network, ..SettingsChange::default() }),
    );

    let mut task = TaskSpec::new("probe".parse().unwrap(), "r.test/probe:v1".parse().unwrap());
    let aliases = vec!["probe.example.com".to_owned()];
    task.container.options.network = NetworkOptions {
        mode: NetworkMode::Private,
        owner: None,
        joins: vec![NetworkMembership { name: "proxy".to_owned(), shared: true, internal: true, aliases }],
        dns_round_robin: true,
        dns_servers: vec![[192, 0, 2, 53].into()],
        dns_search: vec!["example.com".to_owned()],
        dns_options: vec!["timeout:2".to_owned()],
    };
    let id: AllocId = "probe-2222".parse().unwrap();
    let workload = Workload { project: "mail".parse().unwrap(), name: task.name.clone() };
    let version = Version { hash: task_hash(&task), restarts: 0 };
    let project = workload.project.clone();
    author.writes(4, Command::SpawnTask { id: id.clone(), project, spec: Arc::new(task), by: "ann".into() });
    let new = NewAlloc { id: id.clone(), workload, index: 0, version, node: NodeId(1), deploy: DeployId(0) };
    author.writes(4, Command::PlaceAllocs(vec![new]));
    assert_eq!(author.cluster.allocs[&id].address, Some([10, 200, 0, 2].into()));
}
