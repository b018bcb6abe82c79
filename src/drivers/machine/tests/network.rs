//! Tests the packets of containers that have their own network namespace, on a machine with a network of its own.

#![expect(clippy::unwrap_used, reason = "a test that can't set up its machine fails")]

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream, UdpSocket};
use std::time::Duration;

use mill_drivers_network::datapath::{Attachment, Datapath as _, KernelDatapath, NodeNet};
use mill_drivers_network::ingress::name_client;
use mill_model::container_network::{NetworkTable, Overlay};
use mill_model::isolation::{Callers, IsolationTable};
use mill_model::ports::{Protocol, ServicePort};
use mill_model::spec::NetworkMembership;
use mill_model::{ContainerOptions, Workload};

use crate::inside::{METADATA, Machine, Program, container, on_a_machine, run};

const NEIGHBOUR: &str = "10.77.0.2";
const PATIENCE: Duration = Duration::from_secs(5);

fn table() -> NetworkTable {
    NetworkTable {
        range: "172.16.0.0/16".parse().unwrap(),
        subnet: "172.16.0.0/22".parse().unwrap(),
        overlay: Overlay::Vxlan(BTreeMap::new()),
        claimed: ["172.16.0.0/22".parse().unwrap()].into(),
        allows_ipv6: true,
        name_service: None,
        name_server_port: None,
        node_ports: [].into(),
    }
}

async fn datapath(machine: &Machine) -> KernelDatapath {
    let datapath = machine.datapath().await;
    datapath.set_network(&table()).await.unwrap();
    datapath
}

/// Starts a container with the address `172.16.0.NUMBER`. Returns it with its process id.
async fn attached(
    machine: &Machine,
    datapath: &KernelDatapath,
    number: u8,
    options: &ContainerOptions,
) -> (Program, u32) {
    let name = format!("app-2222.{number}");
    let (program, pid) = machine.private_program(&name);
    let attachment = Attachment::new(Ipv4Addr::new(172, 16, 0, number), options);
    datapath.attach(&container(&name), pid, Some(&attachment)).await.unwrap();
    (program, pid)
}

fn workload(name: &str) -> Workload {
    Workload { project: "shop".parse().unwrap(), name: name.parse().unwrap() }
}

/// Runs `work` on a thread in a process' network namespace.
fn within<T: Send>(pid: u32, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let namespace = std::fs::File::open(format!("/proc/{pid}/ns/net")).unwrap();
        rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&namespace), None).unwrap();
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter).join().unwrap())
}

#[test]
fn policy_holds_in_one_direction_and_lets_replies_pass() {
    on_a_machine("policy_holds_in_one_direction_and_lets_replies_pass", async |machine: Machine| {
        let datapath = datapath(&machine).await;
        let (mut web, web_pid) = attached(&machine, &datapath, 2, &ContainerOptions::default()).await;
        let (mut db, _) = attached(&machine, &datapath, 3, &ContainerOptions::default()).await;
        machine.container(&datapath, "old-2222.1", &[]).await;
        let members = [(2, "web"), (3, "db"), (4, "db")];
        let isolation = IsolationTable {
            members: members.map(|(last, name)| (Ipv4Addr::new(172, 16, 0, last), workload(name))).into(),
            callers: [(workload("db"), [Callers::One(workload("web"))].into()), (workload("web"), [].into())]
                .into(),
            ..IsolationTable::default()
        };
        datapath.isolate(&isolation).await.unwrap();
        for program in [&mut web, &mut db] {
            // Mill's own port, which no container in mapped mode can have.
            assert_eq!(program.told("bind tcp tcp 0.0.0.0:4400"), "0.0.0.0:4400");
            program.told("bind udp udp 0.0.0.0:53");
        }
        assert_eq!(web.told("connect c tcp 172.16.0.3:4400"), "172.16.0.3:4400");
        assert_eq!(db.told("connect c tcp 172.16.0.2:4400"), "ConnectionRefused");
        assert_eq!(web.told("connect c tcp 172.16.0.4:4400"), "ConnectionRefused", "it doesn't run");
        assert_eq!(
            machine.program(Some("old-2222.1")).told("connect c tcp 172.16.0.3:4400"),
            "ConnectionRefused"
        );
        assert_eq!(machine.program(None).told("connect c tcp 172.16.0.3:4400"), "172.16.0.3:4400");
        let refused = datapath.refusals(vec![workload("web"), workload("db")]).await.unwrap();
        assert!(refused.iter().any(|it| it.from == Some(workload("db")) && it.count == 1), "{refused:?}");

        db.told("bind unasked udp 0.0.0.0:54");
        db.told("send unasked 172.16.0.2:53");
        run(&format!("nsenter -t {web_pid} -n ip address add 172.16.0.4/32 dev eth0"));
        web.told("bind forged udp 172.16.0.4:55");
        web.told("send forged 172.16.0.3:53");
        web.told("send udp 172.16.0.3:53");
        assert_eq!(db.told("receive udp"), "172.16.0.2:53", "the first to arrive");
        db.told("send udp 172.16.0.2:53");
        assert_eq!(web.told("receive udp"), "172.16.0.3:53", "the first to arrive");

        db.told("socket unbound tcp 0.0.0.0:0");
        let at = db.told("listen unbound").replace("0.0.0.0", "172.16.0.3");
        assert_eq!(web.told(&format!("connect c tcp {at}")), at, "a port that the kernel has chosen");
    });
}

#[test]
fn containers_get_out_and_the_node_routes_nothing_else() {
    on_a_machine("containers_get_out_and_the_node_routes_nothing_else", async |machine: Machine| {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "0").unwrap();
        let datapath = datapath(&machine).await;
        let mut internal = ContainerOptions::default();
        let network =
            NetworkMembership { name: "back".to_owned(), shared: false, internal: true, aliases: vec![] };
        internal.network.joins.push(network);
        let (mut web, _) = attached(&machine, &datapath, 2, &ContainerOptions::default()).await;
        let (mut db, _) = attached(&machine, &datapath, 3, &internal).await;
        let (mut agent, _) =
            attached(&machine, &datapath, 4, &ContainerOptions { metadata: true, ..Default::default() })
                .await;
        let mut neighbour = machine.neighbour();
        neighbour.told("bind site tcp 0.0.0.0:80");
        // Tailscale marks the packets that it forwards.
        run("iptables -I FORWARD -j MARK --set-xmark 0x40000/0xff0000");
        let (site, metadata) = (format!("{NEIGHBOUR}:80"), format!("{}:80", METADATA[0]));
        assert_eq!(web.told(&format!("connect c tcp {site}")), site);
        neighbour.told("accept site client");
        assert!(neighbour.told("peer client").starts_with("10.77.0.1:"), "it is masqueraded");
        assert_eq!(db.told(&format!("connect c tcp {site}")), "ConnectionRefused");
        assert_eq!(web.told(&format!("connect c tcp {metadata}")), "ConnectionRefused");
        assert_eq!(agent.told(&format!("connect c tcp {metadata}")), metadata);

        // The neighbour takes the node for a router: to another machine, and to a container.
        machine.there("ip route add default via 10.77.0.1");
        let (mut other, pid) = machine.private_program("other-2222.1");
        run(&format!("ip link add lan type veth peer name eth0 netns {pid}"));
        for line in ["ip address add 192.0.2.1/24 dev lan", "ip link set lan up"] {
            run(line);
            run(&format!("nsenter -t {pid} -n {}", line.replace(".1/", ".9/").replace("lan", "eth0")));
        }
        for program in [&mut web, &mut other, &mut neighbour] {
            program.told("bind udp udp 0.0.0.0:53");
        }
        neighbour.told("send udp 192.0.2.9:53");
        UdpSocket::bind("192.0.2.1:54").unwrap().send_to(b"own", "192.0.2.9:53").unwrap();
        assert_eq!(other.told("receive udp"), "192.0.2.1:54", "the first to arrive");
        for step in ["nft list table ip mill", "nft flush ruleset"] {
            run(step);
            neighbour.told("send udp 172.16.0.2:53");
        }
        UdpSocket::bind("172.16.0.1:54").unwrap().send_to(b"own", "172.16.0.2:53").unwrap();
        assert_eq!(web.told("receive udp"), "172.16.0.1:54", "the first to arrive");
    });
}

#[test]
fn node_on_a_loopback_address_opens_only_its_mapped_ports() {
    on_a_machine("node_on_a_loopback_address_opens_only_its_mapped_ports", async |machine: Machine| {
        let datapath = machine.datapath().await;
        datapath.settle(NodeNet { address: Ipv4Addr::LOCALHOST.into(), mesh: None, own: vec![] });
        datapath.set_network(&table()).await.unwrap();
        let (mut web, pid) = attached(&machine, &datapath, 2, &ContainerOptions::default()).await;
        let [mapped, other] =
            [20_001, 6379].map(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).unwrap());
        within(pid, || std::fs::write("/proc/sys/net/ipv4/conf/eth0/route_localnet", "1").unwrap());
        run(&format!("nsenter -t {pid} -n ip link set lo down"));
        web.told("bind udp udp 172.16.0.2:53");
        for target in ["127.0.0.1:6379", "172.16.0.1:6379", "172.16.0.1:20001"] {
            assert_eq!(web.told(&format!("send udp {target}")), "sent");
        }
        mapped.set_read_timeout(Some(PATIENCE)).unwrap();
        let (_, client) = mapped.recv_from(&mut [0; 64]).unwrap();
        mapped.send_to(b"answer", client).unwrap();
        assert_eq!(web.told("receive udp"), "172.16.0.1:20001");
        other.set_nonblocking(true).unwrap();
        other.recv(&mut [0; 64]).unwrap_err();
    });
}

#[test]
fn removed_network_leaves_no_router_behind() {
    on_a_machine("removed_network_leaves_no_router_behind", async |machine: Machine| {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "0").unwrap();
        run("ip link add lan type veth peer name other");
        let forwarding = || std::fs::read_to_string("/proc/sys/net/ipv4/conf/lan/forwarding").unwrap();
        let datapath = datapath(&machine).await;
        let _container = attached(&machine, &datapath, 2, &ContainerOptions::default()).await;
        assert_eq!(forwarding(), "1\n");
        datapath.remove_network().await.unwrap();
        assert_eq!(forwarding(), "0\n");
        for (program, arguments) in [("nft", ["list", "tables"]), ("ip", ["route", "show"])] {
            let output = std::process::Command::new(program).args(arguments).output().unwrap();
            let listing = String::from_utf8(output.stdout).unwrap();
            assert!(!listing.contains("mill") && !listing.contains("172.16."), "{listing}");
        }
    });
}

#[test]
fn container_sees_the_client_that_the_ingress_names() {
    on_a_machine("container_sees_the_client_that_the_ingress_names", async |machine: Machine| {
        let datapath = datapath(&machine).await;
        let (_program, pid) = attached(&machine, &datapath, 2, &ContainerOptions::default()).await;
        let client: SocketAddr = "192.0.2.7:4711".parse().unwrap();
        let replica: SocketAddr = "172.16.0.2:25".parse().unwrap();
        let (listener, server) = within(pid, || {
            (std::net::TcpListener::bind(replica).unwrap(), UdpSocket::bind(replica).unwrap())
        });

        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        name_client(&socket, client, table().range).unwrap();
        let mut outer: TcpStream = socket.connect(replica).await.unwrap().into_std().unwrap();
        outer.set_nonblocking(false).unwrap();
        let (mut inner, seen) = listener.accept().unwrap();
        assert_eq!(seen, client);
        // The next daemon replaces the programs under the open connection.
        let _next = self::datapath(&machine).await;
        let echo = std::thread::spawn(move || {
            let mut all = vec![0; 1 << 20];
            inner.read_exact(&mut all).and_then(|()| inner.write_all(&all)).unwrap();
        });
        let mut back = vec![];
        outer.write_all(&vec![7; 1 << 20]).unwrap();
        outer.read_to_end(&mut back).unwrap();
        echo.join().unwrap();
        assert_eq!(back.len(), 1 << 20);

        let ingress = UdpSocket::bind("0.0.0.0:0").unwrap();
        name_client(&ingress, client, table().range).unwrap();
        ingress.connect(replica).unwrap();
        let mut buffer = vec![0; 8000];
        for size in [10, 5000] {
            [&ingress, &server].iter().for_each(|socket| socket.set_read_timeout(Some(PATIENCE)).unwrap());
            ingress.send(&buffer[..size]).unwrap();
            assert_eq!(server.recv_from(&mut buffer).unwrap(), (size, client));
            server.send_to(&buffer[..size], client).unwrap();
            assert_eq!(ingress.recv(&mut buffer).unwrap(), size);
        }
    });
}

#[test]
fn connected_udp_socket_follows_its_service_within_the_policy() {
    on_a_machine("connected_udp_socket_follows_its_service_within_the_policy", async |machine: Machine| {
        let datapath = datapath(&machine).await;
        let (mut private, _) = attached(&machine, &datapath, 2, &ContainerOptions::default()).await;
        for name in ["web-2222.1", "foe-2222.1"] {
            machine.container(&datapath, name, &[]).await;
        }
        let mut mapped = machine.program(Some("web-2222.1"));
        let mut forbidden = machine.program(Some("foe-2222.1"));
        let members = [(2, "web"), (3, "statsd"), (4, "statsd")];
        let isolation = IsolationTable {
            members: members.map(|(last, name)| (Ipv4Addr::new(172, 16, 0, last), workload(name))).into(),
            callers: [(workload("statsd"), [Callers::One(workload("web"))].into())].into(),
            allocs: [(container("web-2222.1").alloc, workload("web"))].into(),
            ..IsolationTable::default()
        };
        datapath.isolate(&isolation).await.unwrap();

        let service = ServicePort { address: [10, 98, 0, 7].into(), port: None, protocol: Protocol::Udp };
        datapath.serve(&[(service, [].into())].into()).await.unwrap();
        forbidden.told("connect u udp 10.98.0.7:8125");
        let mut clients = [(&mut private, "[::ffff:10.98.0.7]:8125"), (&mut mapped, "10.98.0.7:8125")];
        for (client, asked) in &mut clients {
            assert_eq!(client.told(&format!("connect u udp {asked}")), *asked, "before there is a replica");
        }

        for number in [3, 4] {
            let (mut statsd, _) = attached(&machine, &datapath, number, &ContainerOptions::default()).await;
            statsd.told("bind udp udp 0.0.0.0:8125");
            let replica = SocketAddrV4::new(Ipv4Addr::new(172, 16, 0, number), 0);
            datapath.serve(&[(service, [replica].into())].into()).await.unwrap();

            // If this arrived, it would get the first answer.
            forbidden.told("write u");
            for (client, asked) in &mut clients {
                assert_eq!(client.told("write u"), "sent");
                let from = statsd.told("receive udp");
                statsd.told(&format!("send udp {from}"));
                assert_eq!(client.told("receive u"), *asked);
            }
        }
    });
}
