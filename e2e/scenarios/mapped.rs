//! Mapped ports in the kernel: any image, unmodified, in any number on one node; and the same node where
//! the kernel can't.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use serde_json::Value;

use super::{Scenario, ScenarioSetup};
use crate::harness::containerd;
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::processes;
use crate::harness::world::{ADDRESS, SETTLES_WITHIN, endpoint};
use crate::harness::{Context as _, Failed, PollResult, World, http, until};

pub(super) const PORTS: Scenario =
    Scenario { name: "mapped_ports", setup: ScenarioSetup::Addressed(all_ports) };
/// The same with fewer images, for machines that are slow: other kernels are emulated.
pub(super) const SOME: Scenario =
    Scenario { name: "some_mapped_ports", setup: ScenarioSetup::Addressed(|world| ports(world, &FEW)) };
pub(super) const NO_BPF: Scenario = Scenario { name: "no_bpf", setup: ScenarioSetup::Unmapped(no_bpf) };

const POOL: std::ops::RangeInclusive<u16> = 20_000..=29_999;
const REPLICAS: usize = 3;
/// It is looked for as soon as it is healthy.
const SEEN_WITHIN: Duration = Duration::from_secs(10);
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// Debian's nginx as its packages are set up: a listener for IPv4 and one for IPv6 alone; one for both; one for IPv6
/// alone. Debian's redis, which listens on loopback addresses only, asked by its own client on localhost. Debian's
/// postgres, asked likewise. Debian's dnsmasq, a server over UDP, which also binds the same port over TCP without
/// that being declared. Debian's nats-server, which binds three ports, of which one is declared; another is asked on
/// localhost. And a program of the tests, which will be told to bind and connect in ways that those wouldn't. Checks
/// that run a program have ten seconds: other scenarios may keep the processor busy.
const SERVICES: [(&str, &str); 8] = [
    (
        "nginx",
        r#"service "nginx" {
    image IMAGE(nginx-light:debian)
    port 80
    replicas 3
    cpu 0.05
    memory "48M"
    health path="/" interval="1s"
}
"#,
    ),
    (
        "dual",
        r#"service "dual" {
    image IMAGE(nginx-light:debian)
    command "-c" "/etc/nginx/dual.conf" "-g" "daemon off;"
    port 80
    replicas 3
    cpu 0.05
    memory "48M"
    health path="/" interval="1s"
}
"#,
    ),
    (
        "six",
        r#"service "six" {
    image IMAGE(nginx-light:debian)
    command "-c" "/etc/nginx/v6only.conf" "-g" "daemon off;"
    port 80
    replicas 3
    cpu 0.05
    memory "48M"
    health path="/" interval="1s"
}
"#,
    ),
    (
        "redis",
        r#"service "redis" {
    image IMAGE(redis-server:debian)
    port 6379
    replicas 3
    cpu 0.05
    memory "48M"
    health exec="redis-cli -e -h localhost -p 6379 ping" interval="1s" timeout="10s"
}
"#,
    ),
    (
        "postgres",
        r#"service "postgres" {
    image IMAGE(postgresql:debian)
    port 5432
    replicas 3
    cpu 0.2
    memory "256M"
    health exec="/usr/local/pgsql/bin/pg_isready -h localhost -p 5432" interval="1s" timeout="10s" start-period="2m"
}
"#,
    ),
    (
        "dns",
        r#"service "dns" {
    image IMAGE(dnsmasq-base:debian)
    command "--keep-in-foreground" "--no-resolv" "--address=/mill.test/192.0.2.7"
    port 53 protocol="udp"
    replicas 3
    cpu 0.05
    memory "32M"
}
"#,
    ),
    (
        "nats",
        r#"service "nats" {
    image IMAGE(nats-server:debian)
    command "--addr" "0.0.0.0" "--http_port" "8222" "--cluster_name" "three" "--cluster" "nats://0.0.0.0:6222"
    port 4222
    replicas 3
    cpu 0.05
    memory "64M"
    health exec="busybox wget -q -O /dev/null http://localhost:8222/healthz" interval="1s" timeout="10s"
}
"#,
    ),
    (
        "three",
        r#"service "three" {
    image IMAGE(apps:1)
    command "hello"
    port 8080
    replicas 3
    cpu 0.05
    memory "32M"
    health path="/health" interval="1s"
}
"#,
    ),
];

/// Services that an emulated machine can start in time: one with IPv6 only, one with UDP, and a program that accepts
/// commands for what to try.
const FEW: [&str; 3] = ["six", "dns", "three"];

/// Ports that nats-server binds and no config declares: its monitor's, and the one for others of its cluster.
const UNDECLARED: [u16; 2] = [8222, 6222];

fn all_ports(world: &mut World) -> Result<(), Failed> {
    ports(world, &SERVICES.map(|(name, _)| name))
}

fn ports(world: &mut World, names: &[&'static str]) -> Result<(), Failed> {
    let held = world.held()?;
    let reserved = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports");
    let reserved = reserved.or_fail("the reserved ports")?;
    expect(reserved.trim() == "20000-29999", "the pool is reserved", &reserved)?;
    expect(finding(world)?.is("/level", "ok"), "doctor says that the kernel maps ports", finding(world)?)?;
    let wanted = SERVICES.iter().filter(|(name, _)| names.contains(name)).map(|(_, config)| *config);
    world.deploy_ok(&format!("project \"ports\"\n{}", wanted.collect::<String>()))?;
    let runs = runs(world, names)?;
    all_answer(world, names)?;
    side_ports(world, 9001)?;

    world.node.kill_plane()?;
    world.node.kill_daemon()?;
    // Mapped ports need neither daemon nor plane: this check runs before the new daemon can be up.
    all_answer_at(&places(&runs)?)?;
    world.node.ready()?;
    all_answer(world, names)?;
    side_ports(world, 9101)?;
    let now = self::runs(world, names)?;
    expect(ids(&now)? == ids(&runs)?, "no container was restarted", (&now, &runs))?;

    refusals(world)?;
    crash(world)?;

    world.mill.ok(&["undeploy", "ports", "--yes"])?;
    world.holds_again(&held)
}

/// The living allocs of all services, each healthy.
fn runs(world: &World, names: &[&'static str]) -> Result<Vec<(&'static str, Vec<Value>)>, Failed> {
    names.iter().map(|name| Ok((*name, world.settled("ports", name, REPLICAS)?))).collect()
}

fn ids(runs: &[(&str, Vec<Value>)]) -> Result<BTreeSet<(String, u64)>, Failed> {
    let allocs = runs.iter().flat_map(|(_, allocs)| allocs);
    allocs.map(|alloc| Ok((alloc.text("/id")?.to_owned(), alloc.number("/incarnation")?))).collect()
}

/// Returns the address of each alloc's port, except for allocs that speak IPv6 only: their address is observed, not
/// known in advance.
fn places(runs: &[(&'static str, Vec<Value>)]) -> Result<Vec<(&'static str, SocketAddr)>, Failed> {
    let of = |(name, allocs): &(&'static str, Vec<Value>)| {
        let name = *name;
        allocs.iter().map(move |alloc| Ok((name, endpoint(alloc)?))).collect::<Vec<_>>()
    };
    runs.iter().filter(|(name, _)| *name != "six").flat_map(of).collect()
}

/// Every replica of every service, where Mill says that it is.
fn all_answer(world: &World, names: &[&'static str]) -> Result<(), Failed> {
    for &service in names {
        let found = until(&format!("{service} is seen where it is"), SEEN_WITHIN, || {
            let services = world.mill.json(&["services"])?;
            let all = services.as_array().into_iter().flatten();
            let of_it = all.filter(|one| one["name"] == service).flat_map(|one| one["endpoints"].as_array());
            let addresses: BTreeSet<SocketAddr> =
                of_it.flatten().filter_map(|one| one["address"].as_str()?.parse().ok()).collect();
            let wanted = |at: &SocketAddr| {
                POOL.contains(&at.port())
                    && match at.ip() {
                        IpAddr::V4(_) => service != "six" && at.ip().to_string() == ADDRESS,
                        IpAddr::V6(v6) => service == "six" && v6.to_string().starts_with("fd6d:696c:6c"),
                    }
            };
            match addresses.len() == REPLICAS && addresses.iter().all(wanted) {
                true => Ok(PollResult::Yes(addresses)),
                false => Ok(PollResult::No(format!("{addresses:?}"))),
            }
        })?;
        let found: Vec<_> = found.into_iter().map(|address| (service, address)).collect();
        all_answer_at(&found)?;
    }
    Ok(())
}

fn all_answer_at(places: &[(&str, SocketAddr)]) -> Result<(), Failed> {
    for (service, address) in places {
        match *service {
            "redis" => {
                let mut redis = TcpStream::connect(address).or_fail("redis")?;
                // It wants no strangers without a password: what it says then is its own word too.
                redis.write_all(b"PING\r\nQUIT\r\n").or_fail("redis")?;
                let mut answer = String::new();
                let _ = redis.read_to_string(&mut answer);
                let is_its = answer.starts_with("+PONG") || answer.starts_with("-DENIED Redis");
                expect(is_its, "redis answers", &answer)?;
            }
            "postgres" => {
                let answer = ask_postgres(*address).or_fail(format_args!("postgres at {address}"))?;
                expect(answer == "42", "postgres counts", &answer)?;
            }
            "dns" => {
                let answer = ask_dns(*address).or_fail(format_args!("dnsmasq at {address}"))?;
                expect(answer.ends_with(&[192, 0, 2, 7]), "dnsmasq knows the address", &answer)?;
            }
            "nats" => {
                let mut nats = TcpStream::connect(address).or_fail("nats-server")?;
                nats.set_read_timeout(Some(ANSWERS_WITHIN)).or_fail("nats-server")?;
                let mut greeting = [0; 5];
                nats.read_exact(&mut greeting).or_fail(format_args!("nats-server at {address}"))?;
                expect(&greeting == b"INFO ", "nats-server introduces itself", greeting)?;
            }
            "three" => {
                let answer = http::get(*address, "/env/PORT")?;
                expect(answer.body == "8080", "PORT is the declared port", &answer)?;
            }
            _ => {
                let page = http::get(*address, "/")?;
                expect(page.body.contains("Welcome to nginx"), "nginx serves its first page", &page)?;
            }
        }
    }
    Ok(())
}

/// Returns PostgreSQL's answer to `SELECT 6 * 7` (PostgreSQL's documentation, "Frontend/Backend Protocol").
fn ask_postgres(address: SocketAddr) -> io::Result<String> {
    let mut postgres = TcpStream::connect(address)?;
    postgres.set_read_timeout(Some(ANSWERS_WITHIN))?;
    let length = |body: &[u8]| u32::try_from(body.len() + 4).unwrap_or_default().to_be_bytes();
    let (hello, query) = (b"\0\x03\0\0user\0postgres\0database\0postgres\0\0", b"SELECT 6 * 7\0");
    postgres.write_all(&[&length(hello)[..], hello, b"Q", &length(query), query].concat())?;
    loop {
        let mut head = [0; 5];
        postgres.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let mut body = vec![0; (u32::from_be_bytes(length) as usize).saturating_sub(4)];
        postgres.read_exact(&mut body)?;
        match kind {
            // one column: how many there are, how long it is, and it
            b'D' => return Ok(String::from_utf8_lossy(body.get(6..).unwrap_or_default()).into_owned()),
            b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body).into_owned())),
            _ => {}
        }
    }
}

/// Returns the answer to the DNS query `mill.test A` (RFC 1035, section 4). The answer must come from the address
/// that was queried, else it isn't received.
fn ask_dns(address: SocketAddr) -> io::Result<Vec<u8>> {
    const QUERY: &[u8] = b"\x2a\x2a\x01\0\0\x01\0\0\0\0\0\0\x04mill\x04test\0\0\x01\0\x01";
    let socket = UdpSocket::bind((ADDRESS, 0))?;
    socket.connect(address)?;
    socket.set_read_timeout(Some(ANSWERS_WITHIN))?;
    socket.send(QUERY)?;
    let mut answer = vec![0; 512];
    let length = socket.recv(&mut answer)?;
    answer.truncate(length);
    Ok(answer)
}

/// Checks ports that no config declares: each replica has its own, shared with no other.
fn side_ports(world: &World, port: u16) -> Result<(), Failed> {
    let allocs = world.settled("ports", "three", REPLICAS)?;
    for alloc in &allocs {
        // RabbitMQ's lies in the pool.
        for bound in
            [format!("0.0.0.0:{port}"), format!("[::]:{}", port + 1), format!("127.0.0.1:{}", port + 16_571)]
        {
            let came = tries(alloc, &format!("bind/{bound}"))?;
            expect(came == bound, "an undeclared port is bound by all", &came)?;
        }
        for own in [format!("127.0.0.1:{port}"), format!("[::1]:{}", port + 1), "127.0.0.1:8080".to_owned()] {
            let came = tries(alloc, &format!("connect/{own}"))?;
            expect(came == own, "localhost is its own", &came)?;
        }
    }
    for host in ["127.0.0.1", ADDRESS] {
        for port in UNDECLARED.into_iter().chain([port]) {
            let reached = TcpStream::connect((host, port));
            expect(reached.is_err(), "an undeclared port isn't reached", &reached)?;
        }
    }
    Ok(())
}

/// One that crashes is mapped again, to the same port.
fn crash(world: &World) -> Result<(), Failed> {
    let [one, ..] = world.settled("ports", "three", REPLICAS)?.try_into().or_fail_three()?;
    let (id, incarnation) = (one.text("/id")?, one.number("/incarnation")?);
    processes::kill_9(containerd::pid_of(&format!("{id}.{incarnation}"))?)?;
    until("another run of it is healthy", SETTLES_WITHIN, || {
        let allocs = world.settled("ports", "three", REPLICAS)?;
        let again = allocs.iter().find(|alloc| alloc.is("/id", id)).cloned().or_fail("the same alloc")?;
        Ok(PollResult::at(again.number("/incarnation")? > incarnation, again))
    })?;
    let answer = http::get(endpoint(&one)?, "/env/PORT")?;
    expect(answer.body == "8080", "it answers where it did", &answer)
}

/// Each refusal, seen by a program.
fn refusals(world: &World) -> Result<(), Failed> {
    let [one, other, ..] = world.settled("ports", "three", REPLICAS)?.try_into().or_fail_three()?;
    let theirs = endpoint(&other)?.port();
    for (tried, wanted) in [
        ("bind/10.9.9.9:80".to_owned(), "PermissionDenied"),
        // The scenario's registry, and the API: the node's own.
        ("connect/127.0.0.1:5000".to_owned(), "ConnectionRefused"),
        ("connect/127.0.0.1:4400".to_owned(), "ConnectionRefused"),
        ("connect/[::1]:5000".to_owned(), "ConnectionRefused"),
    ] {
        let came = tries(&one, &tried)?;
        expect(came == wanted, &format!("{tried} is refused"), &came)?;
    }
    let came = tries(&one, &format!("connect/{ADDRESS}:{theirs}"))?;
    expect(came == format!("{ADDRESS}:{theirs}"), "another's mapped port is there for all", &came)?;
    for port in [theirs, 4400] {
        let came = tries(&one, &format!("bind/{ADDRESS}:{port}"))?;
        expect(
            came == format!("{ADDRESS}:{port}"),
            "a number that is taken on the node is mapped too",
            &came,
        )?;
    }
    all_answer(world, &["three"])
}

/// Has a program of `three` try something.
fn tries(alloc: &Value, what: &str) -> Result<String, Failed> {
    Ok(http::get(endpoint(alloc)?, &format!("/try/{what}"))?.body)
}

/// Returns the finding of `mill doctor` about mapped ports.
fn finding(world: &World) -> Result<Value, Failed> {
    let report = world.mill.json(&["doctor"])?;
    let found = report.list("/findings")?.iter().find(|one| one.is("/check", "mapped ports")).cloned();
    found.or_fail(format_args!("no finding about mapped ports in {report}"))
}

trait Three {
    fn or_fail_three(self) -> Result<[Value; 3], Failed>;
}

impl Three for Result<[Value; 3], Vec<Value>> {
    fn or_fail_three(self) -> Result<[Value; 3], Failed> {
        self.map_err(|allocs| Failed::because(format!("three allocs, not {}", allocs.len())))
    }
}

fn web(greeting: &str) -> String {
    format!(
        r#"project "plain"
service "web" {{
    image IMAGE(hello:v1)
    port 8080
    replicas 2
    cpu 0.1
    memory "32M"
    env {{ GREETING "{greeting}" }}
    health path="/health" interval="1s"
}}
"#
    )
}

fn no_bpf(world: &mut World) -> Result<(), Failed> {
    warned(world, true)?;
    let found = finding(world)?;
    let told = found.is("/level", "warn") && found.text("/what")?.contains("$PORT");
    expect(told, "doctor says it with its reason", &found)?;
    let held = world.held()?;
    world.deploy_ok(&web("mapped by itself"))?;
    let before = told_ports(world, true)?;

    // A kernel that can, from now on: what runs is left alone.
    world.node.let_bpf(true);
    world.node.kill_daemon()?;
    world.node.ready()?;
    let after = told_ports(world, true)?;
    expect(after == before, "what ran before runs on as it was", (&after, &before))?;
    warned(world, false)?;
    expect(finding(world)?.is("/level", "ok"), "nor has doctor", finding(world)?)?;
    world.deploy_ok(&web("mapped by the kernel"))?;
    let mapped = told_ports(world, false)?;

    // And one that can't again: what is mapped stays so.
    world.node.let_bpf(false);
    world.node.kill_daemon()?;
    world.node.ready()?;
    let still = told_ports(world, false)?;
    expect(still == mapped, "what was mapped stays mapped", (&still, &mapped))?;
    world.deploy_ok(&web("mapped by itself again"))?;
    told_ports(world, true)?;
    world.node.let_bpf(true);
    world.node.kill_daemon()?;
    world.node.ready()?;
    world.mill.ok(&["undeploy", "plain", "--yes"])?;
    world.holds_again(&held)
}

/// Status says that the kernel maps no ports, or doesn't any more: the daemon has to have looked.
fn warned(world: &World, wanted: bool) -> Result<(), Failed> {
    until("status says whether the kernel maps ports", SETTLES_WITHIN, || {
        let status = world.mill.json(&["status"])?;
        let warned = status.list("/warnings")?.iter().any(|one| one.to_string().contains("can't map ports"));
        Ok(PollResult::at(warned == wanted, status))
    })
}

/// Both replicas answer at their mapped ports, and were told these, or the declared one. Which runs they are.
fn told_ports(world: &World, told_mapped: bool) -> Result<BTreeSet<(String, u64)>, Failed> {
    let allocs = world.settled("plain", "web", 2)?;
    for alloc in &allocs {
        let at = endpoint(alloc)?;
        let told = http::get(at, "/env/PORT")?.body;
        let wanted = if told_mapped { at.port() } else { 8080 };
        expect(told == wanted.to_string(), "PORT is what it can bind", (&told, at))?;
    }
    ids(&[("web", allocs)])
}
