//! Tests service addresses on a real kernel: who reaches a service by its address, and what a client believes to have
//! reached.

#![expect(clippy::unwrap_used, reason = "what can't be asked of the machine fails the test")]

use std::net::SocketAddrV4;

use mill_drivers_network::datapath::{Datapath as _, MeshNet, NodeNet};
use mill_model::Workload;
use mill_model::isolation::IsolationTable;
use mill_model::ports::{Protocol, ServicePort, ServiceTable};

use crate::inside::{HERE, Machine, net, on_a_machine, run};

fn table(port: u16, protocol: Protocol, replicas: &[u16]) -> ServiceTable {
    let service = ServicePort { address: "10.98.0.7".parse().unwrap(), port: port.try_into().ok(), protocol };
    let places = replicas.iter().map(|port| SocketAddrV4::new(HERE.parse().unwrap(), *port)).collect();
    [(service, places)].into()
}

#[test]
fn containers_and_the_nodes_own_processes_reach_a_service_and_other_networks_do_not() {
    let name = "containers_and_the_nodes_own_processes_reach_a_service_and_other_networks_do_not";
    on_a_machine(name, async |machine: Machine| {
        let datapath = machine.datapath().await;
        machine.container(&datapath, "db-2222.1", &[("5432", 20_001), ("53/udp", 20_002)]).await;
        machine.container(&datapath, "web-3333.2", &[]).await;
        let mut db = machine.program(Some("db-2222.1"));
        db.told("bind tcp tcp 0.0.0.0:5432");
        db.told("bind udp udp 0.0.0.0:53");
        let mut web = machine.program(Some("web-3333.2"));
        let mut process = machine.program(None);

        let mut services = table(5432, Protocol::Tcp, &[20_001]);
        services.extend(table(53, Protocol::Udp, &[20_002]));
        datapath.serve(&services).await.unwrap();
        for client in [&mut web, &mut process] {
            for asked in ["10.98.0.7:5432", "[::ffff:10.98.0.7]:5432"] {
                assert_eq!(client.told(&format!("connect c tcp {asked}")), asked, "what it asked for");
                db.told("accept tcp one");
                assert!(db.told("peer one").starts_with(HERE));
            }
            client.told("socket u udp 0.0.0.0:0");
            assert_eq!(client.told("send u 10.98.0.7:53"), "sent");
            let from = db.told("receive udp");
            db.told(&format!("send udp {from}"));
            assert_eq!(client.told("receive u"), "10.98.0.7:53", "answers come from where it asked");
        }
        let outside = machine.neighbour().told("connect c tcp 10.98.0.7:5432");
        assert_eq!(outside, "NetworkUnreachable");

        datapath.serve(&table(5432, Protocol::Tcp, &[])).await.unwrap();
        for client in [&mut web, &mut process] {
            assert_eq!(
                client.told("connect c tcp 10.98.0.7:5432"),
                "ConnectionRefused",
                "no replica is healthy"
            );
        }
    });
}

#[test]
fn closed_service_is_reached_by_those_it_allows_and_by_no_way_around() {
    on_a_machine(
        "closed_service_is_reached_by_those_it_allows_and_by_no_way_around",
        async |machine: Machine| {
            let datapath = machine.datapath().await;
            let named = |project: &str, name: &str| Workload {
                project: project.parse().unwrap(),
                name: name.parse().unwrap(),
            };
            let all =
                [named("shop", "db"), named("shop", "web"), named("stats", "job"), named("shop", "other")];
            let ports = [(20_001, Protocol::Tcp), (20_002, Protocol::Udp), (20_003, Protocol::Tcp)];
            let closed = IsolationTable {
                members: Default::default(),
                allocs: all
                    .iter()
                    .map(|it| (format!("{}-2222", it.name).parse().unwrap(), it.clone()))
                    .collect(),
                callers: [(
                    all[0].clone(),
                    ["shop/db", "shop/web", "stats/*"].map(|it| it.parse().unwrap()).into(),
                )]
                .into(),
                ports: ports
                    .map(|(port, protocol)| {
                        ((format!("{HERE}:{port}").parse().unwrap(), protocol), all[0].clone())
                    })
                    .into(),
            };
            machine
                .container(&datapath, "db-2222.1", &[("5432", 20_001), ("53/udp", 20_002), ("66", 20_003)])
                .await;
            machine.container(&datapath, "web-2222.2", &[]).await;
            datapath.serve(&table(5432, Protocol::Tcp, &[20_001])).await.unwrap();
            datapath.isolate(&closed).await.unwrap();
            // These start later, and the table doesn't know the last.
            for name in ["job-2222.3", "other-2222.4", "new-2222.5"] {
                machine.container(&datapath, name, &[]).await;
            }
            let mut db = machine.program(Some("db-2222.1"));
            db.told("bind tcp tcp 0.0.0.0:5432");
            db.told("bind v6 tcp,only [::]:66");
            assert_eq!(db.told("connect c tcp 127.0.0.1:5432"), "127.0.0.1:5432");
            for allowed in [Some("web-2222.2"), Some("job-2222.3"), None] {
                assert_eq!(
                    machine.program(allowed).told("connect c tcp 10.98.0.7:5432"),
                    "10.98.0.7:5432",
                    "{allowed:?}"
                );
            }
            let addresses =
                std::process::Command::new("ss").args(["-Hltn", "sport = 20003"]).output().unwrap().stdout;
            let v6 = String::from_utf8(addresses).unwrap().split_whitespace().nth(3).unwrap().to_owned();
            let mut other = machine.program(Some("other-2222.4"));
            for way in ["10.98.0.7:5432", &format!("{HERE}:20001"), &format!("[::ffff:{HERE}]:20001"), &v6] {
                assert_eq!(other.told(&format!("connect c tcp {way}")), "ConnectionRefused", "{way}");
            }
            other.told("socket u udp 0.0.0.0:0");
            assert_eq!(other.told(&format!("send u {HERE}:20002")), "PermissionDenied");
            assert_eq!(
                machine.program(Some("new-2222.5")).told("connect c tcp 10.98.0.7:5432"),
                "ConnectionRefused"
            );
            let mut refused = datapath.refusals(all.to_vec()).await.unwrap();
            refused.sort_by_key(|refused| refused.count);
            let refused: Vec<_> =
                refused.into_iter().map(|refused| (refused.from, refused.to, refused.count)).collect();
            assert_eq!(refused, [(None, all[0].clone(), 1), (Some(all[3].clone()), all[0].clone(), 5)]);

            datapath.isolate(&IsolationTable::default()).await.unwrap();
            assert_eq!(other.told("connect c tcp 10.98.0.7:5432"), "10.98.0.7:5432");
        },
    );
}

#[test]
fn container_of_docker_reaches_a_service_at_the_mesh_address_of_its_node() {
    on_a_machine(
        "container_of_docker_reaches_a_service_at_the_mesh_address_of_its_node",
        async |machine: Machine| {
            let datapath = machine.datapath().await;
            run("ip link add mill0 type veth peer name mesh");
            run("ip addr add 10.99.0.1/16 dev mill0");
            let mesh = Some(MeshNet { v6: "fd99::1".parse().unwrap(), interface: "mill0".to_owned() });
            datapath.settle(NodeNet { address: [10, 99, 0, 1].into(), mesh, ..net() });
            machine.container(&datapath, "db-2222.1", &[("5432", 20_001)]).await;
            let mut db = machine.program(Some("db-2222.1"));
            db.told("bind tcp tcp 0.0.0.0:5432");
            let mut services = table(5432, Protocol::Tcp, &[]);
            services
                .values_mut()
                .for_each(|replicas| replicas.extend("10.99.0.1:20001".parse::<SocketAddrV4>()));
            datapath.serve(&services).await.unwrap();
            run("mount -t tmpfs none /var/run");
            let following = tokio::spawn(async move { datapath.follow_docker().await });

            // The neighbour becomes a container, as Docker makes one.
            for line in
                ["link add docker0 type bridge", "link set here master docker0", "addr flush dev here"]
            {
                run(&format!("ip {line}"));
            }
            run(&format!("ip addr add {HERE}/24 dev docker0"));
            run("ip link set docker0 up");
            machine.there("ip route add 10.99.0.0/16 via 10.77.0.1");
            let mut container = machine.neighbour();
            assert_eq!(container.told("connect c tcp 10.98.0.7:5432"), "NetworkUnreachable");
            std::fs::create_dir_all("/var/run/docker/netns").unwrap();
            std::fs::write("/var/run/docker/netns/c0ffee", "").unwrap();
            machine.there("mount --bind /proc/self/ns/net /var/run/docker/netns/c0ffee");
            let answers = std::iter::repeat_with(|| container.told("connect c tcp 10.98.0.7:5432"));
            assert_eq!(
                answers.take(100_000).find(|answer| answer != "NetworkUnreachable").unwrap(),
                "10.98.0.7:5432"
            );
            following.abort();
        },
    );
}
