//! Checks published ports from another machine, and the way through a node's firewall.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use rustix::net::{self, AddressFamily, SocketType};
use serde_json::Value;

use super::Cluster;
use crate::harness::failed::expect;
use crate::harness::hosts::BRIDGE;
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, http, until};

const PATIENCE: Duration = Duration::from_secs(5);

/// Below the range from which the kernel chooses.
const SHARED_SOURCE_PORT: u16 = 20_100;

/// The replicas are on the last node, so most of the ingresses reach them through another.
pub(super) fn clients_keep_their_addresses(cluster: &Cluster) -> Result<(), Failed> {
    let client = BRIDGE.to_string();
    for host in &cluster.hosts.all {
        for port in [8080, 80] {
            let answer = until("the port is open", SETTLES_WITHIN, || {
                Ok(http::get_site(SocketAddr::new(host.address, port), "own.test", "/who")
                    .map_or_else(|error| PollResult::No(error.to_string()), PollResult::Yes))
            })?;
            expect(answer.body == client, "nginx sees the client", &answer)?;
        }
        let routed = http::get_site(SocketAddr::new(host.address, 80), "api.test", "/hostname")?;
        expect(routed.body.starts_with("api-"), "a route keeps its host", &routed)?;
        let certificate = cluster.first().folder.join("site/.cert").display().to_string();
        let resolve = format!("own.test:443:{}", host.address);
        let options =
            ["--silent", "--show-error", "--noproxy", "*", "--cacert", &certificate, "--resolve", &resolve];
        let seen = Tool::new("curl").args(options).args(["https://own.test/who"]).run()?;
        expect(seen == client, "nginx ends TLS with its own certificate", &seen)?;

        let socket = UdpSocket::bind((BRIDGE, 0)).or_fail("a socket")?;
        socket.connect((host.address, 5300)).or_fail("a socket")?;
        socket.set_read_timeout(Some(PATIENCE)).or_fail("a socket")?;
        let own = socket.local_addr().or_fail("a socket")?.to_string();
        let mut buffer = vec![0; 8000];
        for (datagram, wanted) in [(&b"who"[..], own.as_bytes()), (&[7; 5000], &[7; 5000])] {
            socket.send(datagram).or_fail("a datagram")?;
            let length = socket.recv(&mut buffer).or_fail("an answer over UDP")?;
            expect(
                buffer[..length] == *wanted,
                "the UDP server sees the client",
                String::from_utf8_lossy(&buffer[..length]),
            )?;
        }
    }
    Ok(())
}

/// A load balancer's connections to several nodes or ports may have the same source port.
pub(super) fn one_source_port_serves_several_connections(cluster: &Cluster) -> Result<(), Failed> {
    let connect = |server: SocketAddr| -> io::Result<TcpStream> {
        let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddr::from((BRIDGE, SHARED_SOURCE_PORT)))?;
        net::connect(&socket, &server)?;
        let mut stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(PATIENCE))?;
        ask_for_address(&mut stream).map(|()| stream)
    };
    let servers =
        cluster.hosts.all.iter().flat_map(|host| [80, 8080].map(|port| SocketAddr::new(host.address, port)));
    let mut streams: Vec<TcpStream> =
        servers.map(connect).collect::<Result<_, _>>().or_fail("connections")?;
    streams.iter_mut().try_for_each(ask_for_address).or_fail("a second request on each")
}

/// Sends a request on a kept connection, and reads its answer to the end.
fn ask_for_address(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(b"GET /who HTTP/1.1\r\nHost: own.test\r\n\r\n")?;
    let (end, mut answer) = (format!("\r\n\r\n{BRIDGE}"), vec![]);
    while !answer.ends_with(end.as_bytes()) {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        answer.extend(byte);
    }
    Ok(())
}

/// The first node gets a reload that empties all tables, and then the policies of Docker and ufw.
pub(super) fn passes_the_firewall(cluster: &Cluster) -> Result<(), Failed> {
    let host = cluster.first();
    for command in [
        "nft flush ruleset",
        "iptables -A INPUT ! -i mill-+ -j ACCEPT",
        "iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT",
        "iptables -P INPUT DROP",
        "iptables -P FORWARD DROP",
    ] {
        host.run(command)?;
    }
    let registry = format!("timeout 2 wget -qO- http://{}/v2/", cluster.hosts.registry());
    cluster.until("shop/client", &registry, "{}")?;
    cluster.until("shop/client", "timeout 2 wget -qO- http://old.blog", "404 Not Found")?;
    cluster.expect("shop/client", "wget -qO- http://proxy/version", "v1")
}

/// Mill can't add rules to a table of the admin's own.
pub(super) fn doctor_names_the_missing_rules(cluster: &Cluster) -> Result<(), Failed> {
    let host = cluster.first();
    let finding = || {
        let report = host.mill.run(&["doctor", "--json"])?.out;
        let report: Value = serde_json::from_str(&report).or_fail("the report")?;
        let found = report.list("/findings")?.iter().find(|finding| finding.is("/check", "container paths"));
        found.cloned().or_fail("a finding about the containers' paths")
    };
    let before = finding()?;
    expect(before.is("/level", "ok") && before.text("/what")?.contains("DNS"), "all paths work", &before)?;
    host.run("nft add table inet own")?;
    for hook in ["input", "forward"] {
        host.run(&format!("nft add chain inet own {hook} {{ type filter hook {hook} priority 0 ; }}"))?;
        host.run(
            &format!("nft add rule inet own {hook} iifname mill-* drop").replace("mill-*", "\"mill-*\""),
        )?;
    }
    host.run("nft add rule inet own input udp dport 4404 drop")?;
    let after = finding()?;
    let has_others = cluster.hosts.all.len() > 1;
    let has_vxlan = has_others && host.run("ip link")?.contains("millvx0");
    let named = ["input chain", "forward chain", "4404/udp"]
        .map(|rule| after.text("/fix").is_ok_and(|fix| fix.contains(rule)));
    expect(named == [true, has_others, has_vxlan], "each blocked path is named with its rule", &after)?;
    host.run("nft delete table inet own").map(drop)
}
