//! Tests the kernel's restrictions on containers and on other machines in the node's network. Each is tested by
//! programs on a machine with a network of its own.

use mill_drivers_network::datapath::{Datapath as _, DatapathRepair, Mapping, MeshNet, NodeNet};

use crate::inside::{METADATA, Machine, container, mapping, net, on_a_machine, run};

#[test]
fn metadata_service_answers_containers_only_dns() {
    on_a_machine("metadata_service_answers_containers_only_dns", async |machine: Machine| {
        let datapath = machine.datapath().await;
        machine.container(&datapath, "web-2222.1", &[("80", 20_001)]).await;
        let (mut service, mut node) = (machine.neighbour(), machine.program(None));
        let mut web = machine.program(Some("web-2222.1"));
        for address in METADATA.map(|address| address.parse::<std::net::IpAddr>().unwrap()) {
            let [http, dns] = [80, 53].map(|port| std::net::SocketAddr::new(address, port).to_string());
            for at in [&http, &dns] {
                assert_eq!(&service.told(&format!("bind {at} tcp {at}")), at);
                assert_eq!(&service.told(&format!("bind {at}/udp udp {at}")), at);
            }
            assert_eq!(node.told(&format!("connect c tcp {http}")), http, "the node needs it");
            assert_eq!(web.told(&format!("connect c tcp {http}")), "ConnectionRefused");
            assert_eq!(web.told(&format!("connect c tcp {dns}")), dns);
            let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
            web.told(&format!("socket u udp {any}"));
            assert_eq!(web.told(&format!("send u {http}")), "PermissionDenied");
            assert_eq!(web.told(&format!("send u {dns}")), "sent");
        }
        let mapped = format!("[::ffff:{}]:80", METADATA[0]);
        assert_eq!(web.told(&format!("connect c tcp {mapped}")), "ConnectionRefused", "by its other name");

        let admitted = Mapping { has_metadata: true, ..mapping(2, &[]) };
        machine.cgroup("agent-2222.2");
        datapath.put(&container("agent-2222.2"), &admitted).await.unwrap();
        let http = format!("{}:80", METADATA[0]);
        assert_eq!(machine.program(Some("agent-2222.2")).told(&format!("connect c tcp {http}")), http);
    });
}

#[test]
fn mapped_port_is_reached_through_the_mesh_and_not_from_the_local_network() {
    let name = "mapped_port_is_reached_through_the_mesh_and_not_from_the_local_network";
    on_a_machine(name, async |machine: Machine| {
        let datapath = machine.datapath().await;
        let mesh = MeshNet { v6: "fd99::1".parse().unwrap(), interface: "mill0".to_owned() };
        let node = NodeNet { address: [10, 99, 0, 1].into(), mesh: Some(mesh), ..net() };
        datapath.settle(node);
        datapath.reconcile().await.unwrap();
        // The test is the first process of its machine.
        machine.there("ip link add mesh type veth peer name mill0 netns 1");
        run("ip addr add 10.99.0.1/16 dev mill0");
        run("ip addr add fd99::1/64 dev mill0 nodad");
        run("ip link set mill0 up");
        machine.there("ip link set mesh up");
        machine.there("ip addr add 10.99.0.2/16 dev mesh");
        machine.there("ip addr add fd99::2/64 dev mesh nodad");
        assert_eq!(
            datapath.reconcile().await.unwrap(),
            [DatapathRepair::Guards],
            "the interface is there now"
        );

        machine.container(&datapath, "dns-2222.1", &[("53/udp", 20_001), ("54/udp", 20_002)]).await;
        let mut dns = machine.program(Some("dns-2222.1"));
        assert_eq!(dns.told("bind 53 udp 0.0.0.0:53"), "0.0.0.0:53");
        assert_eq!(dns.told("bind 54 udp,only [::]:54"), "[::]:54");
        let mut neighbour = machine.neighbour();
        for (server, to, way, [clear, sealed]) in [
            ("53", "10.99.0.1:20001", "10.99.0.1/32 via 10.77.0.1", ["10.77.0.2:0", "10.99.0.2:0"]),
            ("54", "[fd99::1]:20002", "fd99::1/128 via fd77::1", ["[fd77::254]:0", "[fd99::2]:0"]),
        ] {
            machine.there(&format!("ip route add {way} dev there"));
            neighbour.told(&format!("bind clear udp {clear}"));
            assert_eq!(neighbour.told(&format!("send clear {to}")), "sent");
            machine.there(&format!("ip route del {way} dev there"));
            let from = neighbour.told(&format!("bind sealed udp {sealed}"));
            assert_eq!(neighbour.told(&format!("send sealed {to}")), "sent");
            assert_eq!(dns.told(&format!("receive {server}")), from, "the first to arrive");
        }
        let mut node = machine.program(None);
        let from = node.told("bind own udp 10.99.0.1:0");
        node.told("send own 10.99.0.1:20001");
        assert_eq!(dns.told("receive 53"), from, "from the node itself");
    });
}
