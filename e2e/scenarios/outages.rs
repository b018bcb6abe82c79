//! Tests that clients notice neither a silent daemon nor a short network fault, and that real failures are still
//! repaired (promise P2).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::thread;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::steady_client::SteadyClient;
use crate::harness::tool::Tool;
use crate::harness::until::let_pass;
use crate::harness::world::{SETTLES_WITHIN, allocs, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, processes, until};

pub(super) const OUTAGES: Scenario =
    Scenario { name: "clients_survive_outages", setup: ScenarioSetup::Machine(outages) };

/// Twice the time after which a node is down.
const OUTAGE: Duration = Duration::from_secs(6);

/// Duration of a stopped daemon and of packet loss in a long run. It exceeds all 30-second deadlines.
const LONG_OUTAGE: Duration = Duration::from_secs(45);

/// TCP doubles its retransmission timeout, so an answer can take twice as long as an outage.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

const CONFIG: &str = r#"project "shop"
service "redis" {
    image "REGISTRY/redis-server:open"
    port 6379
    cpu 0.2
    volume "redis" path="/var/lib/redis"
    place node="node-3"
}
service "site" {
    image "REGISTRY/apps:1"
    command "hello"
    port 3000
    cpu 0.2
    env { VERSION "v1" }
    health path="/health"
    volume "site" path="/data"
    route "shop.test" https="off"
    place node="node-3"
}
service "worker" { image "REGISTRY/apps:1"; command "sleeper"; replicas 6; cpu 0.05; memory "32M"; }
"#;

const WORKERS: usize = 6;

fn outages(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all[0].knows(3)?;
    hosts.all[0].mill.ok(&["settings", "rebalance=off"])?;
    deploy(&hosts, "v1")?;
    let clients = start_clients(&hosts.all[1])?;
    let before = healthy_workers(&hosts)?;
    let long = if machine.long { LONG_OUTAGE } else { OUTAGE };

    let daemon = i32::try_from(hosts.all[2].node.daemon()).or_fail("a process id")?;
    processes::stop(daemon)?;
    let_pass(OUTAGE);
    processes::go_on(daemon)?;
    check(&hosts, &clients).or_fail("a paused daemon")?;

    hosts.all[2].node.end()?;
    let_pass(long);
    hosts.all[2].node.start_again()?;
    check(&hosts, &clients).or_fail("a stopped daemon")?;
    expect(healthy_workers(&hosts)? == before, "a silent daemon costs no replica", &before)?;

    replica_exits_without_daemon(&mut hosts)?;
    check(&hosts, &clients).or_fail("a killed daemon")?;

    deploy(&hosts, "v2")?;
    check(&hosts, &clients).or_fail("a stop-first update")?;

    Tool::new("ip").args(["link", "set", "host3", "down"]).run()?;
    let_pass(OUTAGE);
    Tool::new("ip").args(["link", "set", "host3", "up"]).run()?;
    check(&hosts, &clients).or_fail("a link that is down")?;

    packet_loss(&hosts, long)?;
    check(&hosts, &clients).or_fail("packet loss")
}

fn deploy(hosts: &Hosts, version: &str) -> Result<(), Failed> {
    let file = hosts.all[0].folder.join("mill.kdl");
    let config = CONFIG.replace("REGISTRY", &hosts.registry().to_string()).replace("v1", version);
    fs::write(&file, config).or_fail("a config file")?;
    hosts.all[0].mill.ok(&["deploy", "-f", &file.to_string_lossy()]).map(drop)
}

/// The worker has no port, so only the data plane can tell that it has exited.
fn replica_exits_without_daemon(hosts: &mut Hosts) -> Result<(), Failed> {
    let before = healthy_workers(hosts)?;
    hosts.all[2].node.end_daemon()?;
    until("status names the daemon", SETTLES_WITHIN, || {
        let status = hosts.all[0].mill.run(&["status"])?;
        Ok(PollResult::at(status.all().contains("daemon down"), status))
    })?;
    let is_on_third =
        |pid: &i32| fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|it| it.contains("/host-3/"));
    processes::kill_9(
        processes::apps("sleeper").into_iter().find(is_on_third).or_fail("a worker on node-3")?,
    )?;
    until("only that worker is replaced", SETTLES_WITHIN, || {
        let now = healthy_workers(hosts)?;
        Ok(PollResult::at(now.len() == WORKERS && now.difference(&before).count() == 1, now))
    })?;
    let_pass(OUTAGE);
    hosts.all[2].node.start_again()
}

fn packet_loss(hosts: &Hosts, time: Duration) -> Result<(), Failed> {
    let before = healthy_workers(hosts)?;
    for host in &hosts.all {
        host.run("nft add table ip loss")?;
        host.run("nft add chain ip loss in { type filter hook input priority 0 ; }")?;
        host.run("nft add rule ip loss in iifname eth0 numgen random mod 10 == 0 drop")?;
    }
    let_pass(time);
    hosts.all.iter().try_for_each(|host| host.run("nft delete table ip loss").map(drop))?;
    expect(healthy_workers(hosts)? == before, "packet loss costs no replica", &before)
}

fn healthy_workers(hosts: &Hosts) -> Result<BTreeSet<String>, Failed> {
    let all = allocs(&hosts.all[0].mill, "shop", "worker")?;
    all.iter()
        .filter(|alloc| alloc.is("/phase", "healthy"))
        .map(|alloc| Ok(alloc.text("/id")?.to_owned()))
        .collect()
}

/// Waits for the cluster and for each client's open request, and checks that none has failed.
fn check(hosts: &Hosts, clients: &[SteadyClient]) -> Result<(), Failed> {
    hosts.all.iter().try_for_each(|host| host.knows(3))?;
    settled(&hosts.all[0].mill, "shop", "worker", WORKERS)?;
    for client in clients {
        let asked = client.asked();
        until("a client continues", SETTLES_WITHIN, || {
            Ok(PollResult::at(client.asked() > asked + 1, asked))
        })?;
        client.all_answered()?;
    }
    Ok(())
}

/// Starts the clients in a host's network namespace, which their threads inherit.
fn start_clients(host: &Host) -> Result<[SteadyClient; 3], Failed> {
    const POST: &str = "POST /version HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 0\r\n\r\n";
    let services = host.mill.json(&["services"])?;
    let redis =
        services.list("")?.iter().find(|service| service.to_string().contains("redis")).or_fail("redis")?;
    let redis = SocketAddr::new(redis.text("/address")?.parse().or_fail("a service address")?, 6379);
    let ingress = SocketAddr::new(host.address, 80);
    let namespace = File::open(format!("/proc/{}/ns/net", host.node.daemon())).or_fail("a namespace")?;
    let ping = |stream: &TcpStream| ask(stream, "PING\r\n", "+PONG");
    let post = move || ask(&connect(ingress)?, POST, "HTTP/1.1 200");
    let start = move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).or_fail("setns")?;
        until("the site answers", SETTLES_WITHIN, || post().map(PollResult::Yes))?;
        let held = until("Redis answers", SETTLES_WITHIN, || connect(redis).map(PollResult::Yes))?;
        Ok([
            SteadyClient::asks("a held connection", move || ping(&held)),
            SteadyClient::asks("new connections", move || ping(&connect(redis)?)),
            SteadyClient::asks("requests at the ingress", post),
        ])
    };
    thread::spawn(start).join().ok().or_fail("the clients start")?
}

fn connect(address: SocketAddr) -> Result<TcpStream, Failed> {
    let stream = TcpStream::connect_timeout(&address, CLIENT_TIMEOUT).or_fail(address)?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT)).or_fail(address)?;
    Ok(stream)
}

fn ask(mut stream: &TcpStream, request: &str, expected: &str) -> Result<(), Failed> {
    stream.write_all(request.as_bytes()).or_fail("a request")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).or_fail("a response")?;
    expect(line.starts_with(expected), expected, line)
}
