//! Sidecars, host mode, a range of ports and a port on one address work on three nodes.

use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::time::Duration;

use super::Cluster;
use crate::harness::failed::expect;
use crate::harness::hosts::BRIDGE;
use crate::harness::json::Fields as _;
use crate::harness::steady_client::SteadyClient;
use crate::harness::world::{SETTLES_WITHIN, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, http, processes, until};
use crate::scenarios::compose::write;
use crate::scenarios::{Scenario, ScenarioSetup};

pub(in crate::scenarios) const MODES: Scenario =
    Scenario { name: "network_modes", setup: ScenarioSetup::Machine(run) };

const FILE: &str = include_str!("modes.yaml");
const NOT_FOUND: &str = "404 Not Found";
/// BusyBox answers a request for a missing file before it has read all of it.
const SOME_FILE: &str = "/etc/hostname";
const ECHO_WITHIN: Duration = Duration::from_secs(1);

fn run(machine: &mut Machine) -> Result<(), Failed> {
    let mut cluster = Cluster::form(machine, 3, &[])?;
    write(&cluster.first().folder.join("compose.yaml"), FILE)?;
    cluster.up("v1")?;
    sidecars_share_the_network(&cluster).or_fail("sidecars")?;
    host_mode_has_the_nodes_ports(&cluster).or_fail("host mode")?;
    routed_packets_reach_services(&cluster).or_fail("routed packets")?;
    ports_are_forwarded_from_inside(&cluster).or_fail("mill port-forward")?;
    pairs_are_updated_without_a_failed_request(&cluster).or_fail("an update")?;
    sidecars_follow_a_restarted_owner(&mut cluster).or_fail("a killed owner")?;
    published_ports_outlive_the_plane(&mut cluster).or_fail("published ports")?;
    unknown_address_fails_the_command(&cluster).or_fail("a wrong address")?;
    cluster.first().mill.ok(&["down"])?;
    until("no interface or namespace is left", SETTLES_WITHIN, || {
        let of_hosts = cluster
            .hosts
            .all
            .iter()
            .map(|host| Ok(host.run("ip -oneline link")? + &host.run("findmnt --list")?));
        let state = of_hosts.collect::<Result<String, Failed>>()?;
        Ok(PollResult::at(!state.contains(": mill-") && !state.contains("/network "), state))
    })
}

/// Returns the ID of one of the sidecars that have a shell.
fn admin(cluster: &Cluster) -> Result<String, Failed> {
    Ok(settled(&cluster.first().mill, "media", "admin", 2)?[0].text("/id")?.to_owned())
}

fn sidecars_share_the_network(cluster: &Cluster) -> Result<(), Failed> {
    let sorted = |service| cluster.addresses(service).map(std::collections::BTreeSet::from_iter);
    expect(
        sorted("media/web")? == sorted("media/vpn")?,
        "each replica has its sidecar",
        sorted("media/web")?,
    )?;
    for host in ["127.0.0.1", "vpn", "web"] {
        cluster.expect(&admin(cluster)?, &format!("wget -qO- http://{host}:8080/version"), "v1")?;
    }
    cluster.expect(&admin(cluster)?, &format!("wget -qO- http://{}/v2/", cluster.hosts.registry()), "{}")
}

fn host_mode_has_the_nodes_ports(cluster: &Cluster) -> Result<(), Failed> {
    let answer = http::get(SocketAddr::new(cluster.hosts.all[2].address, 8123), SOME_FILE)?;
    expect(answer.status == 200, "the program has bound the node's port", &answer)?;
    cluster.expect(&admin(cluster)?, "wget -qO- http://hub:8123", NOT_FOUND)?;
    cluster.expect("media/hub", "wget -qO- http://vpn:8080/version", "v1")?;
    // Its successor needs the same port.
    cluster.first().mill.ok(&["restart", "media/hub"]).map(drop)
}

/// A process of the machine passes no socket hook in a container's network, like the clients of a VPN server.
fn routed_packets_reach_services(cluster: &Cluster) -> Result<(), Failed> {
    let services = cluster.first().mill.json(&["services"])?;
    let address_of = |name: &str| {
        let mut all = services.as_array().into_iter().flatten();
        all.find(|it| it.to_string().contains(&format!("\"{name}\""))).or_fail(name)?.text("/address")
    };
    let request =
        format!("for n in 1 2 3 4 5 6; do curl -sm 5 http://{}:8080/version; done", address_of("vpn")?);
    let datagram =
        format!("exec 3<>/dev/udp/{}/20999; printf who >&3; timeout 5 head -c 4 <&3", address_of("turn")?);

    for (app, script, expected, count) in [("udp-echo", request, "v1", 6), ("sleeper", datagram, "172.", 1)] {
        let pids = processes::apps(app);
        expect(!pids.is_empty(), "the client's container runs", app)?;
        for pid in pids {
            let mut shell = Command::new("nsenter");
            let output = shell
                .arg(format!("--net=/proc/{pid}/ns/net"))
                .args(["bash", "-c", &script])
                .output()
                .or_fail("nsenter")?;
            let answers = String::from_utf8_lossy(&output.stdout).matches(expected).count();
            expect(answers == count, &format!("`{script}` is answered"), &output)?;
        }
    }
    Ok(())
}

fn ports_are_forwarded_from_inside(cluster: &Cluster) -> Result<(), Failed> {
    let here = cluster.first().address;
    for (service, port) in [(admin(cluster)?.as_str(), 7000), ("media/alone", 7000), ("media/hub", 8123)] {
        let ports = format!("13000:{port}");
        let forward =
            cluster.first().mill.begin(&["port-forward", service, &ports, "--address", &here.to_string()])?;
        forward.says("forwarding ")?;
        let answer = http::get(SocketAddr::new(here, 13000), SOME_FILE)?;
        expect(answer.status == 200, &format!("{service} answers"), &answer)?;
        forward.interrupt()?;
        forward.ended()?;
        let inside = cluster.first().mill.ok(&["debug", service, "--", "netstat", "-ltn"])?;
        expect(inside.out.contains(&format!(":{port} ")), "a debug shell is in its network", &inside)?;
    }
    Ok(())
}

fn pairs_are_updated_without_a_failed_request(cluster: &Cluster) -> Result<(), Failed> {
    let clients: Vec<_> = cluster
        .hosts
        .all
        .iter()
        .map(|host| SteadyClient::http(SocketAddr::new(host.address, 8080), "/health", "healthy\n"))
        .collect();
    cluster.up("v2")?;
    cluster.first().mill.ok(&["restart", "media/vpn"])?;
    super::lifecycle::keep_asking(&clients)?;
    cluster.expect(&admin(cluster)?, "wget -qO- http://127.0.0.1:8080/version", "v2")
}

/// The daemons are dead when the owners end, and must find out afterwards.
fn sidecars_follow_a_restarted_owner(cluster: &mut Cluster) -> Result<(), Failed> {
    for (round, are_daemons_dead) in [(2, false), (3, true)] {
        let dead = if are_daemons_dead { cluster.hosts.all.as_mut_slice() } else { &mut [] };
        dead.iter_mut().try_for_each(|host| host.node.end_daemon())?;
        processes::apps("sleeper").into_iter().try_for_each(processes::kill_9)?;
        dead.iter_mut().try_for_each(|host| host.node.begin_again())?;
        until("the sidecars have been restarted once", SETTLES_WITHIN, || {
            let allocs = settled(&cluster.first().mill, "media", "web", 2)?;
            let is_new = allocs.iter().all(|alloc| alloc.number("/incarnation").is_ok_and(|it| it == round));
            Ok(PollResult::at(is_new, allocs))
        })?;
        cluster.until("media/hub", "wget -qO- http://vpn:8080/version", "v2")?;
    }
    Ok(())
}

fn published_ports_outlive_the_plane(cluster: &mut Cluster) -> Result<(), Failed> {
    let [first, second] = [0, 1].map(|index| cluster.hosts.all[index].address);
    for round in 0..2 {
        for server in [(first, 10_999), (second, 10_999), (second, 53)] {
            until("the port answers", SETTLES_WITHIN, || Ok(PollResult::at(echoes(server.into())?, server)))?;
        }
        expect(!echoes((first, 53).into())?, "the port is open on one address only", first)?;
        if round == 0 {
            cluster.hosts.all[1].node.kill_plane()?;
        }
    }
    let sockets = cluster.hosts.all[1].run("ss --udp --listening --numeric")?;
    expect(
        sockets.contains("10.77.0.2:53 ") && !sockets.contains("*:53 "),
        "other addresses are free",
        &sockets,
    )
}

fn echoes(server: SocketAddr) -> Result<bool, Failed> {
    let socket = UdpSocket::bind((BRIDGE, 0)).or_fail("a socket")?;
    socket.connect(server).and_then(|()| socket.set_read_timeout(Some(ECHO_WITHIN))).or_fail("a socket")?;
    socket.send(b"who").or_fail("a datagram")?;
    let (mut buffer, own) = ([0; 64], socket.local_addr().or_fail("a socket")?.to_string());
    Ok(socket.recv(&mut buffer).is_ok_and(|length| buffer[..length] == *own.as_bytes()))
}

fn unknown_address_fails_the_command(cluster: &Cluster) -> Result<(), Failed> {
    write(&cluster.first().folder.join("compose.yaml"), FILE.replace("10.77.0.2:53", "10.77.0.9:53"))?;
    let ran = cluster.first().mill.run(&["up"])?;
    expect(
        ran.code == 1 && ran.err.contains("no node has the address 10.77.0.9"),
        "it names the address",
        &ran,
    )
}
