//! Tests undeclared ports of services on a real kernel.

#![expect(clippy::unwrap_used, reason = "what can't be asked of the machine fails the test")]

use std::collections::BTreeSet;
use std::net::SocketAddrV4;

use mill_drivers_network::datapath::{Datapath as _, KernelDatapath, Mapping, Pair};
use mill_model::limits::{OPENED_PORTS, PORTS_MAX};
use mill_model::ports::{Protocol, ServicePort, ServiceTable};

use crate::inside::{HERE, Machine, container, mapping, on_a_machine};

const DB: &str = "db-2222.1";
const SERVICE: &str = "10.98.0.7";

/// A replica whose image exposes port 514 for UDP, and whose service has these replicas at port 5432.
async fn replica(machine: &Machine, declared: &[(&str, u16)]) -> (KernelDatapath, Mapping) {
    let datapath = machine.datapath().await;
    let (service, exposed_udp) = (SERVICE.parse().ok(), [514.try_into().unwrap()].into());
    let mapping = Mapping { service, exposed_udp, ..mapping(1, declared) };
    machine.cgroup(DB);
    datapath.put(&container(DB), &mapping).await.unwrap();
    datapath.serve(&table(&[])).await.unwrap();
    (datapath, mapping)
}

fn table(opened: &[Pair]) -> ServiceTable {
    let key = |port, protocol| ServicePort { address: SERVICE.parse().unwrap(), port, protocol };
    let place = |pair: &Pair| [SocketAddrV4::new(HERE.parse().unwrap(), pair.mapped.get())].into();
    let ports = opened.iter().map(|pair| (key(Some(pair.declared), pair.protocol), place(pair)));
    ports.chain([(key(None, Protocol::Tcp), BTreeSet::new())]).collect()
}

/// Waits until the replica has opened so many ports.
async fn opened(datapath: &KernelDatapath, count: usize) -> Vec<Pair> {
    let (mut all, name) = (datapath.opened(), container(DB));
    let enough = all.wait_for(|all| all.get(&name).is_some_and(|ports| ports.len() >= count));
    enough.await.unwrap()[&name].iter().copied().collect()
}

fn follow(datapath: &KernelDatapath) {
    let datapath = datapath.clone();
    tokio::spawn(async move { datapath.follow_openings().await });
}

#[test]
fn ports_on_all_addresses_are_opened_and_others_stay_private() {
    on_a_machine("ports_on_all_addresses_are_opened_and_others_stay_private", async |machine: Machine| {
        let (datapath, mapping) = replica(&machine, &[]).await;
        let mut db = machine.program(Some(DB));
        assert_eq!(db.told("bind early tcp 0.0.0.0:5432"), "0.0.0.0:5432");
        follow(&datapath);
        opened(&datapath, 1).await;
        for (kind, asked) in [
            ("tcp", "127.0.0.1:6000"),
            ("udp", "0.0.0.0:6001"),
            ("udp", "0.0.0.0:514"),
            ("tcp", "[::]:25672"),
            ("tcp", &format!("{HERE}:3000")),
        ] {
            assert_eq!(db.told(&format!("bind {asked} {kind} {asked}")), asked);
        }
        let ports = opened(&datapath, 4).await;
        assert_eq!(
            ports.iter().map(|pair| pair.declared.get()).collect::<Vec<_>>(),
            [3000, 5432, 25_672, 514]
        );
        assert!(ports.iter().all(|pair| OPENED_PORTS.contains(&pair.mapped.get())));
        assert_eq!(datapath.entries().await.unwrap()[&container(DB)].mapping, mapping, "nothing to mend");

        datapath.serve(&table(&ports)).await.unwrap();
        machine.container(&datapath, "web-3333.2", &[]).await;
        for mut client in [machine.program(Some("web-3333.2")), machine.program(None)] {
            for asked in [3000, 5432, 25_672].map(|port| format!("{SERVICE}:{port}")) {
                assert_eq!(client.told(&format!("connect c tcp {asked}")), asked);
            }
            assert_eq!(client.told(&format!("connect c tcp {SERVICE}:6000")), "ConnectionRefused");
        }

        db.told("close early");
        db.told("bind again tcp 127.0.0.1:5432");
        let asked = machine.program(None).told(&format!("connect c tcp {SERVICE}:5432"));
        assert_eq!(asked, "ConnectionRefused", "it only tried whether the port is free");
        assert_eq!(db.told("connect c tcp 127.0.0.1:5432"), "127.0.0.1:5432");

        drop(db);
        let mut unmapped = {
            machine.cgroup("old-4444.3");
            machine.program(Some("old-4444.3"))
        };
        let bind = format!("bind b tcp {HERE}:{}", ports[0].mapped);
        assert_eq!(unmapped.told(&bind), "PermissionDenied");
        datapath.remove(&container(DB)).await.unwrap();
        assert_eq!(unmapped.told(&bind), format!("{HERE}:{}", ports[0].mapped), "it is free again");
    });
}

#[test]
fn container_in_host_mode_binds_the_nodes_ports() {
    on_a_machine("container_in_host_mode_binds_the_nodes_ports", async |machine: Machine| {
        let datapath = machine.datapath().await;
        let on_host = Mapping { is_host: true, service: SERVICE.parse().ok(), ..mapping(1, &[]) };
        machine.cgroup(DB);
        datapath.put(&container(DB), &on_host).await.unwrap();
        assert_eq!(datapath.entries().await.unwrap()[&container(DB)].mapping, on_host);
        let (mut db, mut node) = (machine.program(Some(DB)), machine.program(None));
        db.told("bind own tcp 127.0.0.1:8123");
        node.told("bind own tcp 127.0.0.1:8124");
        assert_eq!(node.told("connect c tcp 127.0.0.1:8123"), "127.0.0.1:8123");
        assert_eq!(db.told("connect c tcp 127.0.0.1:8124"), "127.0.0.1:8124");
    });
}

#[test]
fn ports_beyond_the_limit_stay_private() {
    on_a_machine("ports_beyond_the_limit_stay_private", async |machine: Machine| {
        let (datapath, _) = replica(&machine, &[]).await;
        let mut db = machine.program(Some(DB));
        for port in (7000..).take(PORTS_MAX + 1) {
            db.told(&format!("bind {port} tcp 0.0.0.0:{port}"));
            assert_eq!(db.told(&format!("connect c tcp 127.0.0.1:{port}")), format!("127.0.0.1:{port}"));
        }
        follow(&datapath);
        assert_eq!(opened(&datapath, 1).await.len(), PORTS_MAX);
    });
}

#[test]
fn replica_reaches_itself_by_all_its_names_and_is_refused_until_it_listens() {
    let name = "replica_reaches_itself_by_all_its_names_and_is_refused_until_it_listens";
    on_a_machine(name, async |machine: Machine| {
        replica(&machine, &[("8080", 20_001)]).await;
        let mut db = machine.program(Some(DB));
        for port in [8080, 9090] {
            let names = ["127.0.0.1", "[::1]", HERE, SERVICE].map(|host| format!("{host}:{port}"));
            for asked in &names {
                assert_eq!(db.told(&format!("connect c tcp {asked}")), "ConnectionRefused", "{asked}");
            }
            db.told(&format!("bind {port} tcp [::]:{port}"));
            for asked in &names {
                assert_eq!(db.told(&format!("connect c tcp {asked}")), *asked);
            }
        }
    });
}

#[test]
fn ports_of_the_websites_are_the_containers_own() {
    on_a_machine("ports_of_the_websites_are_the_containers_own", async |machine: Machine| {
        replica(&machine, &[]).await;
        let mut websites = machine.program(None);
        websites.told("bind 80 tcp [::]:80");
        websites.told("bind 443 tcp [::]:443");
        let mut db = machine.program(Some(DB));
        for (port, address) in [(80, "0.0.0.0"), (443, "127.0.0.1")] {
            let own = format!("127.0.0.1:{port}");
            assert_eq!(db.told(&format!("connect c tcp {own}")), "ConnectionRefused");
            assert_eq!(db.told(&format!("bind {port} tcp {address}:{port}")), format!("{address}:{port}"));
            assert_eq!(db.told(&format!("connect c tcp {own}")), own);
            assert!(db.told(&format!("accept {port} one")).ends_with(&format!(":{port}")));
        }
    });
}
