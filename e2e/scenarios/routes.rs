//! Visitors reach a service by its host name on every node, and miss nothing while replicas, nodes and Mill's own processes
//! are replaced (docs/reference/guarantees.md P3).

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::http::{self, Answer};
use crate::harness::json::Fields as _;
use crate::harness::steady_client::SteadyClient;
use crate::harness::visitors::Site;
use crate::harness::world::{SETTLES_WITHIN, endpoint, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, processes, until};

pub(super) const ROUTES: Scenario = Scenario { name: "routes", setup: ScenarioSetup::Machine(routes) };

const HOST: &str = "shop.test";

const CONFIG: &str = r#"project "shop"
service "web" {
    image "REGISTRY/apps:1"
    command "hello"
    port 3000
    replicas 2
    cpu 0.1
    memory "32M"
    env { VERSION "v1"; REPLY_AFTER_MS "200" }
    health path="/health" interval="1s"
    route "shop.test"
    // Ends at once, whatever requests are open.
    stop signal="SIGKILL"
}
service "calls" {
    image "REGISTRY/apps:1"
    command "grpc-health"
    port 8080
    cpu 0.1
    memory "32M"
    env { VERSION "v1"; }
    route "calls.test" protocol="h2c"
}
// Lets its WebSockets end.
service "chat" {
    image "REGISTRY/apps:1"
    command "hello"
    port 3000
    cpu 0.1
    memory "32M"
    env { VERSION "v1"; }
    route "chat.test" websocket=#true
}
"#;

/// Updates in a long run.
const UPDATES: usize = 20;
/// A node is down after three seconds, and the others know it at once.
const LOST_WITHIN: Duration = Duration::from_secs(10);

/// Asks a node's ingress.
fn ask(host: &Host, path: &str) -> Result<Answer, Failed> {
    http::get_site(SocketAddr::new(host.address, 80), HOST, path)
}

fn site(node: &Host, host: &'static str) -> Site {
    Site { at: SocketAddr::new(node.address, 80), host }
}

/// Visitors of each node, by all protocols but WebSockets, who want every request answered.
fn visitors(hosts: &Hosts) -> Result<Vec<SteadyClient>, Failed> {
    let mut all = vec![];
    for node in &hosts.all {
        let (shop, calls) = (site(node, HOST), site(node, "calls.test"));
        all.extend([
            shop.by_new_connections(),
            shop.by_kept_connection(),
            shop.by_http2()?,
            calls.by_grpc_streams()?,
        ]);
    }
    Ok(all)
}

fn answers(host: &Host, version: &str) -> Result<(), Failed> {
    until(&format!("{version} answers"), SETTLES_WITHIN, || {
        let answer = ask(host, "/version")?;
        Ok(PollResult::at(answer.status == 200 && answer.body == version, answer))
    })
    .map(drop)
}

fn routes(machine: &mut Machine) -> Result<(), Failed> {
    let is_long = machine.long;
    let mut hosts = Hosts::start(machine, 3)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all[0].knows(3)?;
    let mill = hosts.all[0].mill.clone();
    let file = hosts.all[0].folder.join("mill.kdl");
    let path = file.to_str().or_fail("a path that is text")?;
    let registry = hosts.registry().to_string();
    let write = |version: &str| {
        let config = CONFIG.replace("REGISTRY", &registry).replace("v1", version);
        std::fs::write(&file, config).or_fail("a config file")
    };
    write("v1")?;
    mill.ok(&["deploy", "-f", path])?;
    hosts.all.iter().try_for_each(|host| answers(host, "v1"))?;

    let visitors = visitors(&hosts)?;
    let sockets: Vec<_> = hosts.all.iter().map(|node| site(node, "chat.test").by_websockets()).collect();
    let none_failed = |during: &str| {
        visitors.iter().chain(&sockets).try_for_each(SteadyClient::all_answered).or_fail(during)
    };
    for number in 1..=if is_long { UPDATES } else { 1 } {
        let version = format!("v1.{number}");
        write(&version)?;
        mill.ok(&["deploy", "-f", path])?;
        hosts.all.iter().try_for_each(|host| answers(host, &version))?;
    }
    none_failed("updates")?;
    for count in [4, 2] {
        mill.ok(&["scale", "web", &count.to_string()])?;
        settled(&mill, "shop", "web", count)?;
    }
    for node in ["node-1", "node-2", "node-3"].into_iter().take(if is_long { 3 } else { 1 }) {
        mill.ok(&["drain", node])?;
        mill.ok(&["resume", node])?;
    }
    none_failed("scaling and drains")?;
    // It leads.
    hosts.all[0].node.kill_daemon()?;
    hosts.all[0].node.ready()?;
    hosts.all.iter().try_for_each(replace_plane)?;
    none_failed("a change of leader, and replaced planes")?;
    // A plane that stops cuts them.
    drop(sockets);
    hosts.all[1].node.stop_plane()?;
    expect(ask(&hosts.all[1], "/version")?.status == 200, "the next plane answers", ())?;
    visitors.iter().try_for_each(SteadyClient::all_answered)?;
    drop(visitors);

    killed_processes_cost_no_later_request(&hosts)?;
    lost_node_is_waited_for_by_nobody(&hosts)?;
    mill.ok(&["scale", "web", "0"])?;
    let closed = until("without a replica it says so", SETTLES_WITHIN, || {
        let answer = ask(&hosts.all[2], "/")?;
        Ok(if answer.status == 503 { PollResult::Yes(answer) } else { PollResult::No(format!("{answer:?}")) })
    })?;
    expect(closed.body.contains("Request "), "a visitor can name the request", &closed)
}

/// The old plane goes on beside the new one for as long as it has a visitor.
fn replace_plane(host: &Host) -> Result<(), Failed> {
    let (old, mut socket) = (host.node.plane()?, site(host, "chat.test").websocket()?);
    host.mill.ok(&[
        "plane",
        "--replace",
        "--data-dir",
        host.node.data().to_str().or_fail("a path that is text")?,
    ])?;
    expect(ask(host, "/version")?.status == 200, "the new plane answers", ())?;
    socket.echoes()?;
    drop(socket);
    until("the old plane has ended", SETTLES_WITHIN, || {
        let now = host.node.plane();
        Ok(PollResult::at(now.as_ref().is_ok_and(|now| *now != old), now))
    })
}

/// Nothing is asked twice here: a connection waits for the next plane, and a request goes to the replica that is left.
fn killed_processes_cost_no_later_request(hosts: &Hosts) -> Result<(), Failed> {
    let all_answer = || {
        hosts.all.iter().try_for_each(|host| {
            let answer = http::post_site(site(host, HOST).at, HOST, "/health")?;
            expect(answer.status == 200, "the site answers", &answer)
        })
    };
    let kill = |pid: i32| {
        processes::kill_9(pid)?;
        until("it is gone", SETTLES_WITHIN, || {
            Ok(PollResult::at(!std::path::Path::new(&format!("/proc/{pid}/fd/0")).exists(), pid))
        })
    };
    kill(hosts.all[0].node.plane()?.try_into().or_fail("a process id")?)?;
    all_answer()?;
    let is_web = |pid: &i32| {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        String::from_utf8_lossy(&environment).contains("REPLY_AFTER_MS=200")
    };
    kill(processes::all().into_iter().map(|process| process.pid).find(is_web).or_fail("a replica")?)?;
    // A request that crosses with the end of a kept connection was in flight. The ingress repeats one that changes nothing.
    for host in &hosts.all {
        expect(ask(host, "/version")?.status == 200, "the other replica answers", host.address)?;
    }
    all_answer()
}

/// Replicas that take a minute for an answer, one on each node.
const SLOW: &str = r#"project "slow"
service "slow" {
    image "REGISTRY/apps:1"
    command "hello"
    port 3000
    replicas 3
    cpu 0.1
    memory "32M"
    env { REPLY_AFTER_MS "60000"; }
    health tcp=#true
    route "slow.test"
}
"#;

/// Visitors of a node's replica hear of its loss at once. Their own end of the connection would wait for ever.
fn lost_node_is_waited_for_by_nobody(hosts: &Hosts) -> Result<(), Failed> {
    let mill = &hosts.all[0].mill;
    let file = hosts.all[0].folder.join("slow.kdl");
    std::fs::write(&file, SLOW.replace("REGISTRY", &hosts.registry().to_string()))
        .or_fail("a config file")?;
    mill.ok(&["deploy", "-f", file.to_str().or_fail("a path that is text")?])?;
    let replicas = settled(mill, "slow", "slow", 3)?;
    let lost =
        endpoint(replicas.iter().find(|alloc| alloc.is("/node", "node-3")).or_fail("a replica on node-3")?)?;
    let at = SocketAddr::new(hosts.all[0].address, 80);
    let (answered, answers) = mpsc::channel();
    let mut waiting = vec![];
    // A request that hasn't been sent yet would be retried on another replica.
    until("a request waits at the replica on node-3", SETTLES_WITHIN, || {
        let mut visitor = TcpStream::connect(at).or_fail("the ingress")?;
        write!(visitor, "POST / HTTP/1.1\r\nHost: slow.test\r\nContent-Length: 0\r\n\r\n")
            .or_fail("a request")?;
        waiting.push(visitor.try_clone().or_fail("a second handle")?);
        let answered = answered.clone();
        std::thread::spawn(move || {
            let mut answer = [0; 12];
            // The scenario reads only the first answer.
            let _ = visitor.read_exact(&mut answer).map(|()| answered.send(answer));
        });
        let connections = hosts.all[0].run(&format!("ss --tcp --info --numeric dst {lost}"))?;
        Ok(PollResult::at(connections.contains("bytes_sent"), connections))
    })?;
    hosts.all[2].ip("link set eth0 down")?;
    let answer = answers.recv_timeout(LOST_WITHIN).or_fail("an answer to a visitor of the lost node")?;
    for visitor in waiting {
        // The ingress has closed some already.
        let _ = visitor.shutdown(Shutdown::Both);
    }
    hosts.all[2].ip("link set eth0 up")?;
    mill.ok(&["undeploy", "slow", "--yes"])?;
    expect(answer == *b"HTTP/1.1 502", "the visitor of the lost node gets 502", answer)
}
