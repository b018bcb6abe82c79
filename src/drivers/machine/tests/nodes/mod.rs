//! Two nodes next to each other, each a network of its own, and processes on them that have a mesh interface and do with it
//! what they are told. Needs root, iproute2 and util-linux.
//!
//! A test is run again and again, by itself: the first asks `unshare` for the second, which is the test proper, and that
//! one starts others as the processes. All of them die with the second, and so do the networks.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "what can't be asked of the machine fails the test"
)]

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mill_drivers_network::mesh::{
    Interface, KernelMesh, Mesh, MeshBackend, MeshSpec, Peer, Peers, TunnelMesh,
};
use mill_drivers_pki::mesh_keys::MeshKeys;
use mill_drivers_system::random::KernelRandom;
use mill_model::MeshPublicKey;

/// Environment variable with the role of this test process: `machine`, `network`, or the home of the node whose
/// process it is.
const ROLE: &str = "MILL_TEST_MESH";

/// Prefix of a process's answers: the test harness writes to the same output.
const ANSWER: &str = "answer: ";

/// Port on which each node echoes datagrams, even while its process doesn't run.
const ECHO: u16 = 7;

/// Time limit after which no answer is expected any more: ten times the time that the slowest machine needed.
const PATIENCE: Duration = Duration::from_secs(20);

/// Runs `test`, which is the test called `name`, with two nodes.
pub(crate) fn with_two_nodes(name: &str, test: impl FnOnce([Node; 2])) {
    match std::env::var(ROLE).as_deref() {
        Ok("machine") => test([Node::new(name, 1), Node::new(name, 2)]),
        Ok("network") => echo(),
        Ok(home) => obey(Path::new(home)),
        Err(_) => {
            assert!(rustix::process::geteuid().is_root(), "this test makes networks: it needs root");
            let mut inside = Command::new("unshare");
            inside.args(["--net", "--mount", "--pid", "--fork", "--kill-child=KILL", "--mount-proc"]);
            let status = again(&mut inside, name).env(ROLE, "machine").status();
            assert!(status.expect("util-linux is installed").success(), "{name} failed inside");
        }
    }
}

/// This very test, run by `command`.
fn again<'a>(command: &'a mut Command, name: &str) -> &'a mut Command {
    let this = std::env::current_exe().unwrap();
    command.arg(this).args([&format!("::{name}"), "--nocapture", "--test-threads=1"])
}

pub(crate) fn run(line: &str) {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A node: a network, a home, and while it runs a process.
pub(crate) struct Node {
    test: String,
    number: u8,
    /// The last byte of its address by cable.
    place: u8,
    home: tempfile::TempDir,
    /// Its network's, as long as it lives.
    network: Child,
    process: Option<Process>,
    pub(crate) key: MeshPublicKey,
}

impl Node {
    /// The first one is next to the second: `eth0` of both is one cable.
    fn new(test: &str, number: u8) -> Self {
        let mut network = Command::new("unshare");
        let command = again(network.arg("--net"), test).env(ROLE, "network");
        let mut network = command.stdout(Stdio::piped()).spawn().unwrap();
        answer(&mut BufReader::new(network.stdout.as_mut().unwrap())).expect("its network");
        let there = network.id();
        match number {
            1 => run(&format!("ip link add cable type veth peer name eth0 netns {there}")),
            _ => run(&format!("ip link set cable netns {there} name eth0")),
        }
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("keys")).unwrap();
        let key = MeshKeys::of(home.path()).make(&KernelRandom).unwrap();
        let node = Self { test: test.to_owned(), number, place: number, home, network, process: None, key };
        node.run(&format!("ip addr add {}/24 dev eth0", node.address()));
        node.run("ip link set eth0 up");
        node
    }

    /// Returns the address at which the other node reaches this one by cable.
    pub(crate) fn address(&self) -> Ipv4Addr {
        [10, 77, 0, self.place].into()
    }

    /// Has it elsewhere on the cable, and nowhere else.
    pub(crate) fn moves(&mut self, place: u8) {
        self.run(&format!("ip addr del {}/24 dev eth0", self.address()));
        self.place = place;
        self.run(&format!("ip addr add {}/24 dev eth0", self.address()));
    }

    /// Its addresses in the mesh.
    pub(crate) fn inside(&self) -> [String; 2] {
        [format!("10.99.0.{}", self.number), format!("fd99::{}", self.number)]
    }

    /// Runs a program in its network.
    pub(crate) fn run(&self, line: &str) {
        run(&format!("nsenter -t {} -n {line}", self.network.id()));
    }

    /// Its interfaces, as `ip` tells of them.
    pub(crate) fn links(&self) -> String {
        let (pid, command) = (self.network.id().to_string(), ["-n", "ip", "-details", "address"]);
        let output = Command::new("nsenter").args(["-t", &pid]).args(command).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts its process.
    pub(crate) fn start(&mut self) {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.network.id().to_string(), "-n"]);
        let command = again(&mut command, &self.test).env(ROLE, self.home.path());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (input, output) = (child.stdin.take().unwrap(), BufReader::new(child.stdout.take().unwrap()));
        self.process = Some(Process { child, input, output });
    }

    /// Kills its process, as the kernel does when memory is short.
    pub(crate) fn kill(&mut self) {
        self.process.take();
    }

    /// Tells its process; the answer.
    pub(crate) fn told(&mut self, order: &str) -> String {
        let process = self.process.as_mut().expect("its process was started");
        writeln!(process.input, "{order}").unwrap();
        answer(&mut process.output).unwrap_or_else(|| panic!("it ended over `{order}`"))
    }

    /// Has it know `others`; what it changed.
    pub(crate) fn meets(&mut self, others: &[&Self]) -> String {
        let mut order = format!("apply {} {}", self.number, self.key);
        for other in others {
            write!(order, " {}={}={}", other.number, other.key, other.address()).unwrap();
        }
        self.told(&order)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.network.kill();
        let _ = self.network.wait();
    }
}

struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The next answer of a process, unless it ends.
fn answer(output: &mut impl BufRead) -> Option<String> {
    loop {
        let mut line = String::new();
        if output.read_line(&mut line).unwrap() == 0 {
            return None;
        }
        if let Some((_, answer)) = line.split_once(ANSWER) {
            return Some(answer.trim_end().to_owned());
        }
    }
}

fn say(answer: &str) {
    let mut out = std::io::stdout();
    writeln!(out, "\n{ANSWER}{answer}").unwrap();
}

/// Sends back all datagrams that come to a node.
fn echo() {
    run("ip link set lo up");
    let socket = UdpSocket::bind(("::", ECHO)).unwrap();
    say("ready");
    let mut buffer = [0; 2048];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).unwrap();
        let _ = socket.send_to(&buffer[..length], from);
    }
}

/// Runs as a node's process until no more orders can come. The kernel carries the mesh if it can, else this process
/// does.
fn obey(home: &Path) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let kernel = KernelMesh::new(home);
    match runtime.block_on(kernel.kind()).unwrap() {
        MeshBackend::Kernel => runtime.block_on(serve(&kernel)),
        MeshBackend::Userspace => runtime.block_on(serve(&TunnelMesh::new(home))),
    }
}

/// Takes orders:
///
/// - `apply NUMBER KEY NUMBER=KEY=ADDRESS…`: what was changed
/// - `clear`: the same
/// - `peers`: where each is reached, and whether it is heard
/// - `ping ADDRESS`: whether it answers; `push ADDRESS`: whether it answers to a large packet
/// - `fit`: the paths that take no full packets, after they were measured
/// - `watch ADDRESS`: sends a datagram a millisecond; `watched`: for how long none was answered
async fn serve(mesh: &dyn Mesh) {
    let (mut watched, mut spec) = (None, None);
    for order in std::io::stdin().lock().lines() {
        let order = order.unwrap();
        let words: Vec<&str> = order.split(' ').collect();
        let changes = match words[..] {
            ["apply", number, key, ref others @ ..] => {
                mesh.apply(spec.insert(wanted(number, key, others))).await
            }
            ["clear"] => mesh.clear().await,
            ["peers"] => {
                say(&peers(&mesh.peers().await.unwrap()));
                continue;
            }
            ["ping", address] => {
                say(ping(address, 5));
                continue;
            }
            ["push", address] => {
                say(ping(address, 1350));
                continue;
            }
            ["fit"] => {
                let paths = mesh.fit(spec.as_ref().unwrap(), Duration::from_secs(1)).await.unwrap();
                let paths = paths.iter().map(|(node, mtu)| format!("{node} {mtu}"));
                say(&paths.collect::<Vec<_>>().join(", "));
                continue;
            }
            ["watch", address] => {
                watched = Some(Watch::start(address));
                say("watching");
                continue;
            }
            ["watched"] => {
                say(&watched.take().unwrap().end().as_millis().to_string());
                continue;
            }
            _ => panic!("no such order: {order}"),
        };
        match changes {
            Ok(changes) => say(&changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
            Err(error) => say(&format!("{error}: {:?}", std::error::Error::source(&error))),
        }
    }
}

fn wanted(number: &str, key: &str, others: &[&str]) -> MeshSpec {
    let interface = Interface {
        name: "mill0".to_owned(),
        addresses: [format!("10.99.0.{number}/16"), format!("fd99::{number}/64")]
            .map(|net| net.parse().unwrap())
            .into(),
        port: 51_820.try_into().unwrap(),
        mtu: 1420,
        key: key.parse().unwrap(),
    };
    let peer = |other: &&str| {
        let (number, rest) = other.split_once('=').unwrap();
        // A key ends with the same sign.
        let (key, address) = rest.rsplit_once('=').unwrap();
        let peer = Peer {
            endpoint: SocketAddr::new(address.parse().unwrap(), 51_820),
            addresses: [format!("10.99.0.{number}"), format!("fd99::{number}")]
                .map(|at| at.parse().unwrap())
                .into(),
            keepalive: 25.try_into().unwrap(),
            subnet: None,
            next: None,
        };
        (key.parse().unwrap(), peer)
    };
    MeshSpec { interface, peers: others.iter().map(peer).collect() }
}

fn peers(peers: &Peers) -> String {
    let each = peers.values().map(|peer| {
        let endpoint = peer.endpoint.map_or("nowhere".to_owned(), |endpoint| endpoint.ip().to_string());
        format!("{endpoint} {}", if peer.handshake_ago.is_some() { "heard" } else { "silent" })
    });
    each.collect::<Vec<_>>().join(", ")
}

fn socket(address: &str) -> UdpSocket {
    let any = if address.contains(':') { "[::]:0" } else { "0.0.0.0:0" };
    let socket = UdpSocket::bind(any).unwrap();
    socket.connect((address, ECHO)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    socket
}

fn ping(address: &str, bytes: usize) -> &'static str {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        // The kernel chooses the source when a socket is connected. An address that was just added can't be it yet.
        let socket = socket(address);
        for _ in 0..100 {
            let _ = socket.send(&vec![0; bytes]);
            if socket.recv(&mut [0; 2048]).is_ok() {
                return "answers";
            }
        }
    }
    "silent"
}

/// Measures the longest time without an answer from the other end.
struct Watch {
    ends: Arc<AtomicBool>,
    longest: JoinHandle<Duration>,
}

impl Watch {
    fn start(address: &str) -> Self {
        let (socket, ends) = (socket(address), Arc::new(AtomicBool::new(false)));
        let ended = Arc::clone(&ends);
        let longest = std::thread::spawn(move || {
            let (mut heard, mut longest) = (Instant::now(), Duration::ZERO);
            while !ended.load(Ordering::Relaxed) {
                let _ = socket.send(b"hello");
                // Until its millisecond is over.
                while socket.recv(&mut [0; 8]).is_ok() {
                    longest = longest.max(heard.elapsed());
                    heard = Instant::now();
                }
            }
            longest.max(heard.elapsed())
        });
        Self { ends, longest }
    }

    fn end(self) -> Duration {
        self.ends.store(true, Ordering::Relaxed);
        self.longest.join().unwrap()
    }
}
