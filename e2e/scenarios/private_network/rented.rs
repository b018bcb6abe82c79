//! Two nodes on the networks that providers have: narrow, overlapping, filtered, or with only IPv6.

use std::net::{Ipv6Addr, SocketAddrV6, UdpSocket};

use rustix::net::netdevice::name_to_index;
use rustix::net::{self, AddressFamily, SocketType, ipproto, sockopt};

use super::{Cluster, write};
use crate::harness::cli::{FinishedCommand, Mill};
use crate::harness::failed::expect;
use crate::harness::hosts::{BRIDGE, Hosts, WIRE};
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};
use crate::scenarios::{Scenario, ScenarioSetup};

pub(crate) const NARROW: Scenario =
    Scenario { name: "narrow_network", setup: ScenarioSetup::Machine(narrow) };
pub(crate) const OVERLAPPING: Scenario =
    Scenario { name: "overlapping_networks", setup: ScenarioSetup::Machine(overlapping) };
pub(crate) const REJECTING: Scenario =
    Scenario { name: "rejecting_firewall", setup: ScenarioSetup::Machine(rejecting) };
pub(crate) const IPV6_ONLY: Scenario =
    Scenario { name: "ipv6_only", setup: ScenarioSetup::Machine(ipv6_only) };

const COMPOSE: &str = "name: shop
x-base: &base
  image: REGISTRY/busybox:debian
  command: httpd -f -p 80
  stop_signal: SIGKILL
  x-mill: {node: node-1}
services:
  near: {<<: *base, ports: ['8080:80']}
  far: {<<: *base, x-mill: {node: node-2}}
  vpn: {<<: *base, cap_add: [NET_ADMIN], networks: [small]}
networks:
  small: {driver_opts: {com.docker.network.driver.mtu: 1300}}
";

/// The answer of BusyBox's httpd without files.
const ANSWER: &str = "404 Not Found";

/// A router advertisement for half an hour, without options (RFC 4861 §4.2).
const ADVERTISEMENT: [u8; 16] = [134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];

fn narrow(machine: &mut Machine) -> Result<(), Failed> {
    let cluster = Cluster::form(machine, 2, &[])?;
    for host in &cluster.hosts.all {
        host.ip("link set eth0 mtu 1400")?;
        host.ip(&format!("route replace default via {BRIDGE}"))?;
    }
    up(&cluster, &cluster.first().mill)?;
    cluster.expect("shop/near", "cat /sys/class/net/eth0/mtu", "1400")?;
    cluster.expect("shop/vpn", "cat /sys/class/net/eth0/mtu", "1300")?;
    for host in &cluster.hosts.all {
        until("the path is measured", SETTLES_WITHIN, || {
            let routes = host.run("ip route show root 172.16.0.0/16")?;
            Ok(PollResult::at(routes.contains("mtu lock"), routes))
        })?;
    }
    cluster.until(
        "shop/near",
        &format!("ping -c 1 -W 1 -s 4000 {}", cluster.address("shop/far")?),
        "4008 bytes from",
    )?;

    let rule = "INPUT -p tcp --dport 4400 -m length --length 1350: -j DROP";
    cluster.first().run(&format!("iptables -I {rule}"))?;
    // A change on the other node starts its check.
    cluster.hosts.all[1].run("nft add table inet own")?;
    until_status(&cluster, "on node-2, containers don't reach 10.77.0.1:4400 with full-size packets", true)?;
    cluster.first().run(&format!("iptables -D {rule}"))?;
    until_status(&cluster, "containers don't reach", false)
}

fn overlapping(machine: &mut Machine) -> Result<(), Failed> {
    let cluster = Cluster::form(machine, 2, &[])?;
    let host = cluster.first();
    host.ip(&format!("route replace default via {BRIDGE}"))?;
    up(&cluster, &host.mill)?;
    for office in ["172.16.200.5", "10.99.7.7"] {
        serve_outside(office, &format!("{office}:7001"))?;
        let code = host.run(&format!("curl --silent --include --max-time 10 http://{office}:7001"))?;
        expect(code.contains(ANSWER), "the node reaches the office", &code)?;
        cluster.expect("shop/near", &format!("timeout 10 wget -qO- http://{office}:7001"), ANSWER)?;
    }

    host.ip(&format!("route add 172.16.0.0/16 via {BRIDGE}"))?;
    host.run("nft add table inet own")?;
    until_status(&cluster, "node-1 has a route to 172.16.0.0/16, and the cluster uses 172.16.0.0/22", true)?;
    cluster.expect("shop/near", "wget -qO- http://far", ANSWER)
}

/// The rules of Oracle Cloud's images, with the ports that the cluster needs for itself.
fn rejecting(machine: &mut Machine) -> Result<(), Failed> {
    let cluster = Cluster::form(machine, 2, &[])?;
    let host = cluster.first();
    for rule in [
        "-m conntrack --ctstate RELATED,ESTABLISHED",
        "-i lo",
        "-i mill0",
        "-p udp --dport 51820",
        "-p tcp --dport 4400",
    ] {
        host.run(&format!("iptables -A INPUT {rule} -j ACCEPT"))?;
    }
    for chain in ["INPUT", "FORWARD"] {
        host.run(&format!("iptables -A {chain} -j REJECT --reject-with icmp-host-prohibited"))?;
    }
    let doctor = host.mill.run(&["doctor"])?;
    expect(doctor.all().contains("no rule for port 80, port 443"), "doctor names the closed ports", doctor)?;

    let token = host.mill.json(&["token", "create", "--role", "admin"])?;
    let laptop = machine
        .mill
        .of_another(&machine.folder.join("laptop"))?
        .with_env("MILL_ADDR", "10.77.0.1")
        .with_env("MILL_TOKEN", token.text("/token")?);
    let remedy = "iptables -I INPUT -p tcp --dport 8080 -j ACCEPT";
    let blocked = up(&cluster, &laptop)?;
    expect(
        blocked.err.contains("http://10.77.0.1:8080 isn't reachable") && blocked.err.contains(remedy),
        "`up` warns of the URL",
        blocked,
    )?;
    host.run(remedy)?;
    let open = up(&cluster, &laptop)?;
    expect(!open.err.contains("warning"), "the remedy works", open)?;

    host.run("iptables -I INPUT -p tcp --dport 4400:4403 -j ACCEPT")?;
    host.run("iptables -D INPUT -i mill0 -j ACCEPT")?;
    until_status(&cluster, "the firewall of node-1 has no rule for mill0", true)?;
    let doctor = host.mill.run(&["doctor"])?;
    expect(doctor.all().contains("iptables -I INPUT -i mill0 -j ACCEPT"), "doctor has the remedy", doctor)
}

/// The nodes keep IPv4 only for the registry.
fn ipv6_only(machine: &mut Machine) -> Result<(), Failed> {
    let mut cluster = Cluster { hosts: Hosts::start(machine, 2)? };
    // Otherwise its neighbour advertisements would say that it is no router.
    write(format!("/proc/sys/net/ipv6/conf/{WIRE}/forwarding").as_ref(), "1")?;
    serve_outside("2001:db8:77::fe/64", "7001")?;
    serve_outside("2001:db8:99::1", "7002")?;
    for (number, host) in (1..).zip(&mut cluster.hosts.all) {
        host.node.end_daemon()?;
        host.ip("-4 route flush dev eth0")?;
        host.ip(&format!("route add {BRIDGE} dev eth0"))?;
        host.ip(&format!("address add 2001:db8:77::{number}/64 dev eth0 nodad"))?;
        host.run("ip6tables -P FORWARD DROP")?;
        until_advertised(|| host.run("ip -6 route show default"))?;
        host.node.put_env("MILL_ADVERTISE", "");
        host.node.begin_again()?;
        until("the daemon answers", SETTLES_WITHIN, || {
            let version = host.mill.run(&["version"])?;
            Ok(PollResult::at(version.all().contains("node-"), version))
        })?;
    }
    let host = cluster.first();
    let token = host.mill.json(&["init"])?;
    cluster.hosts.all[1]
        .mill
        .feed(&["join", "[2001:db8:77::1]:4400", "--token", "-"], token.text("/join_token")?)?;
    host.knows(2)?;

    let deployed = up(&cluster, &host.mill)?;
    expect(deployed.out.contains("http://[2001:db8:77::1]:8080"), "`up` shows the IPv6 address", deployed)?;
    let database = "timeout 10 wget -qO- 'http://[2001:db8:99::1]:7002'";
    cluster.expect("shop/near", database, ANSWER)?;
    cluster.expect("shop/vpn", database, "unreachable")?;
    cluster.expect("shop/near", "wget -qO- http://far", ANSWER)?;
    cluster.expect("shop/far", "timeout 10 wget -qO- 'http://[2001:db8:77::1]:8080'", ANSWER)?;

    let mesh = cluster.hosts.all[1].run("ip -6 -brief address show mill0 scope global")?;
    let mesh =
        mesh.split([' ', '/']).find(|word| word.starts_with("fd")).or_fail("an address in the mesh")?;
    cluster.expect("shop/near", &format!("ping6 -c 1 -W 1 {mesh}"), "100% packet loss")?;

    host.run("ip6tables -P FORWARD ACCEPT")?;
    cluster.hosts.all[1].ip("route add 2001:db8:99::1 via 2001:db8:77::1")?;
    let routed = cluster.hosts.all[1].run("busybox ping6 -c 1 -W 1 2001:db8:99::1");
    expect(routed.is_err(), "the node doesn't route for its neighbour", routed)?;

    host.ip("-6 route flush default")?;
    until_advertised(|| host.run("ip -6 route show default")).or_fail("while the node forwards")
}

fn up(cluster: &Cluster, client: &Mill) -> Result<FinishedCommand, Failed> {
    write(
        &client.home().join("compose.yaml"),
        COMPOSE.replace("REGISTRY", &cluster.hosts.registry().to_string()),
    )?;
    client.ok(&["up"])
}

/// Gives the scenario's own end of the bridge an address, and starts a web server there.
fn serve_outside(address: &str, listen: &str) -> Result<(), Failed> {
    Tool::new("ip").args(["address", "add", address, "dev", WIRE]).run()?;
    Tool::new("busybox").args(["httpd", "-p", listen, "-h", "/proc/sys/fs"]).run().map(drop)
}

fn until_status(cluster: &Cluster, warning: &str, is_expected: bool) -> Result<(), Failed> {
    until(&format!("`{warning}` is in the status: {is_expected}"), SETTLES_WITHIN, || {
        let warnings = cluster.first().mill.json(&["status"])?["warnings"].to_string();
        Ok(PollResult::at(warnings.contains(warning) == is_expected, warnings))
    })
}

/// Advertises the bridge as a router until a host has its default route.
fn until_advertised(default_route: impl Fn() -> Result<String, Failed>) -> Result<(), Failed> {
    let socket =
        net::socket(AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6)).or_fail("a raw socket")?;
    sockopt::set_ipv6_multicast_hops(&socket, 255).or_fail("the hop limit")?;
    let bridge = name_to_index(&socket, WIRE).or_fail("the bridge")?;
    let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, bridge);
    let socket = UdpSocket::from(socket);
    until("the host accepts the router", SETTLES_WITHIN, || {
        let sent = socket.send_to(&ADVERTISEMENT, all_nodes);
        Ok(PollResult::at(default_route()?.contains("proto ra"), sent))
    })
}
