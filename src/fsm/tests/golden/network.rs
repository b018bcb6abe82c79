//! Writes the part of a golden log in which containers get addresses.

use mill_model::SettingsChange;
use mill_model::ports::Protocol;
use mill_model::route::{NodePort, PublishedPort};
use mill_model::spec::{Lifecycle, NetworkMembership, NetworkMode, NetworkOptions};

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
        mtu: Some(1300),
    };
    task.container.options.apparmor = Some("unconfined".to_owned());
    task.container.options.builder = true;
    task.container.options.log_size = Some(Bytes(1 << 20));
    let id: AllocId = "probe-2222".parse().unwrap();
    let workload = Workload { project: "mail".parse().unwrap(), name: task.name.clone() };
    let version = Version { hash: task_hash(&task), restarts: 0 };
    let project = workload.project.clone();
    author.writes(4, Command::SpawnTask { id: id.clone(), project, spec: Arc::new(task), by: "ann".into() });
    let new = NewAlloc { id: id.clone(), workload, index: 0, version, node: NodeId(1), deploy: DeployId(0) };
    author.writes(4, Command::PlaceAllocs(vec![new]));
    assert_eq!(author.cluster.allocs[&id].address, Some([10, 200, 0, 2].into()));
    binds_a_sidecar(author);
}

fn binds_a_sidecar(author: &mut Author) {
    let service = |name: &str, mode, owner: Option<&str>| {
        let mut spec = ServiceSpec::new(name.parse().unwrap(), "r.test/media:v1".parse().unwrap());
        spec.container.options.network =
            NetworkOptions { mode, owner: owner.map(|it| it.parse().unwrap()), ..NetworkOptions::default() };
        spec
    };
    let mut vpn = service("vpn", NetworkMode::Private, None);
    let at = NodePort { number: 10_000.try_into().unwrap(), protocol: Protocol::Udp };
    let (count, addresses) = (1000.try_into().ok(), vec![[192, 0, 2, 7].into()]);
    vpn.listen = vec![PublishedPort { count, addresses, ..PublishedPort::new(at, at.number) }];
    vpn.container.options.lifecycle = Lifecycle::Docker;
    vpn.container.options.max_restarts = Some(3);
    vpn.container.options.generation = 1;
    vpn.container.options.tmpfs = [("/run".to_owned(), "size=8m".to_owned())].into();
    (vpn.container.options.host_pid, vpn.container.options.host_ipc) = (true, true);
    vpn.container.options.files = vec![mill_model::spec::ConfigFile {
        path: "/site".to_owned(),
        from: Some("site".to_owned()),
        entries: vec![],
        image: Some(format!("mill.local/media/files-site@sha256:{:064}", 1).parse().unwrap()),
    }];
    let hook = mill_model::spec::Hook {
        command: vec!["route".to_owned(), "flush".to_owned()],
        user: Some("root".to_owned()),
        workdir: Some("/".to_owned()),
        env: [("MODE".to_owned(), "fast".to_owned())].into(),
    };
    (vpn.container.options.post_start, vpn.container.options.pre_stop) = (vec![hook.clone()], vec![hook]);
    vpn.depends_on = vec!["hub".parse().unwrap()];
    vpn.awaits_start.clone_from(&vpn.depends_on);
    let services =
        vec![vpn, service("app", NetworkMode::Service, Some("vpn")), service("hub", NetworkMode::Host, None)];
    let target = Arc::new(ProjectSpec { name: "media".parse().unwrap(), services, tasks: vec![] });
    let (kind, by) = (DeployKind::Deploy, "ann".to_owned());
    author.writes(
        4,
        Command::BeginDeploy(NewDeploy {
            grace: Some(std::time::Duration::from_secs(3)),
            ..NewDeploy::new(kind, Arc::clone(&target), by)
        }),
    );
    let deploy = *author.cluster.deploys.keys().next_back().unwrap();
    for spec in &target.services[..2] {
        let id: AllocId = format!("{}-2222", spec.name).parse().unwrap();
        let workload = Workload { project: target.name.clone(), name: spec.name.clone() };
        let version = Version { hash: service_hash(spec), restarts: 0 };
        author.writes(
            4,
            Command::PlaceAllocs(vec![NewAlloc {
                id: id.clone(),
                workload,
                index: 0,
                version,
                node: NodeId(1),
                deploy,
            }]),
        );
        let status =
            AllocStatus { phase: Phase::Running, revision: 1, ..author.cluster.allocs[&id].status.clone() };
        author.writes(4, Command::ReportAllocs { node: NodeId(1), statuses: vec![status] });
    }
    let sidecar = &author.cluster.allocs[&"app-2222".parse::<AllocId>().unwrap()];
    assert_eq!(sidecar.network_of, "vpn-2222".parse().ok());
}
