//! Five clients write and read through five nodes while daemons are killed, paused and cut off. All answers together must be
//! those of registers that one machine keeps (docs/reference/guarantees.md P1).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::register::RegisterOperation::{self, Read, Write};
use todc_utils::specifications::register::RegisterSpecification;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::local_api::{Connection, SOCKET};
use crate::harness::random::random;
use crate::harness::tool::Tool;
use crate::harness::until::let_pass;
use crate::harness::{Context as _, Failed, Machine, processes};

pub(super) const LINEARIZABLE: Scenario =
    Scenario { name: "linearizable_writes", setup: ScenarioSetup::Machine(linearizable) };

const HOSTS: u8 = 5;
const CLIENTS: usize = 5;
const LASTS: Duration = Duration::from_secs(60);
/// Labels of a node, each of which is a register.
const REGISTERS: u32 = 4;
/// Fewer answers in a minute would say little.
const ANSWERS_MIN: usize = 500;
/// Longest pause of a client that got no answer, so that few writes have an unknown outcome.
const REST: Duration = Duration::from_millis(200);

/// A request, with its place among the beginnings and ends of all others.
#[derive(Debug, Clone, Copy)]
struct Request {
    register: u32,
    begins: u32,
    /// `None` if it isn't known whether and when it was carried out.
    ends: Option<u32>,
    operation: RegisterOperation<u32>,
}

/// State that all clients share.
struct Play {
    sockets: Vec<PathBuf>,
    moments: AtomicU32,
    is_over: AtomicBool,
    requests: Mutex<Vec<Request>>,
}

fn linearizable(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, HOSTS)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all.iter().try_for_each(|host| host.knows(HOSTS.into()))?;
    let play = Play {
        sockets: hosts.all.iter().map(|host| host.path(SOCKET)).collect(),
        moments: AtomicU32::new(0),
        is_over: AtomicBool::new(false),
        requests: Mutex::default(),
    };
    let faults = thread::scope(|scope| {
        for client in 0..CLIENTS {
            let play = &play;
            scope.spawn(move || play.write_and_read(client));
        }
        let faults = disturb(&mut hosts.all);
        play.is_over.store(true, Ordering::Relaxed);
        faults
    })?;
    let requests = play.requests.into_inner().or_fail("the requests")?;
    let answered = requests.iter().filter(|request| request.ends.is_some()).count();
    expect(answered >= ANSWERS_MIN && faults > 0, "the clients were served", (answered, faults))?;
    for register in 0..REGISTERS {
        let history = history(&requests, register);
        let is_right =
            WGLChecker::<RegisterSpecification<u32>>::is_linearizable(History::from_actions(history));
        let seen = || requests.iter().filter(|request| request.register == register).collect::<Vec<_>>();
        expect(is_right, "the answers are those of one register", if is_right { vec![] } else { seen() })?;
    }
    Ok(())
}

/// Kills a daemon, pauses one or cuts one off, one after the other. Returns how often.
fn disturb(hosts: &mut [Host]) -> Result<usize, Failed> {
    let (begun, mut faults) = (Instant::now(), 0);
    while begun.elapsed() < LASTS {
        let victim = usize::try_from(random(HOSTS.into())).unwrap_or_default();
        let time = Duration::from_millis(random(4000));
        let Some(host) = hosts.get_mut(victim) else { continue };
        match random(3) {
            0 => {
                host.node.end_daemon()?;
                let_pass(time);
                host.node.begin_again()?;
            }
            1 => {
                let daemon = i32::try_from(host.node.daemon()).or_fail("a process id")?;
                processes::stop(daemon)?;
                let_pass(time);
                processes::go_on(daemon)?;
            }
            _ => {
                let link = |state| {
                    Tool::new("ip").args(["link", "set", &format!("host{}", victim + 1), state]).run()
                };
                link("down")?;
                let_pass(time);
                link("up")?;
            }
        }
        faults += 1;
        let_pass(Duration::from_millis(random(1500)));
    }
    Ok(faults)
}

impl Play {
    fn moment(&self) -> u32 {
        self.moments.fetch_add(1, Ordering::SeqCst)
    }

    /// Writes and reads by turns, at another node whenever one doesn't answer.
    fn write_and_read(&self, client: usize) {
        let (mut at, mut connection) = (client, None);
        while !self.is_over.load(Ordering::Relaxed) {
            let Some(open) = connection.take().or_else(|| Connection::open(self.sockets.get(at)?).ok())
            else {
                at = (at + 1) % self.sockets.len();
                let_pass(REST);
                continue;
            };
            connection = self.ask(open);
            if connection.is_none() {
                at = (at + 1) % self.sockets.len();
                let_pass(REST);
            }
        }
    }

    /// Returns the connection if it may be used again.
    fn ask(&self, mut connection: Connection) -> Option<Connection> {
        let register = u32::try_from(random(REGISTERS.into())).unwrap_or_default();
        let begins = self.moment();
        let (operation, answered) = if random(2) == 0 {
            // No two writes have the same value.
            let value = begins + 1;
            let body = format!(r#"{{"set":{{"r{register}":"{value}"}}}}"#);
            let answer = connection.ask_with("POST", "/v1/nodes/node-1/labels", &body);
            (Write(value), answer.is_ok_and(|answer| answer.status == 200))
        } else {
            let answer =
                connection.ask("GET", "/v1/nodes?consistent=true").ok().filter(|answer| answer.status == 200);
            let value = answer.and_then(|answer| read(&answer.body, register));
            (Read(value), value.is_some())
        };
        let ends = answered.then(|| self.moment());
        // It is unknown what a read without an answer has seen.
        if ends.is_some() || matches!(operation, Write(_)) {
            self.requests.lock().ok()?.push(Request { register, begins, ends, operation });
        }
        answered.then_some(connection)
    }
}

/// Reads a register from the list of nodes. One that was never written is 0.
fn read(nodes: &str, register: u32) -> Option<u32> {
    let nodes: Value = serde_json::from_str(nodes).ok()?;
    let node = nodes.as_array()?.iter().find(|node| node.is("/name", "node-1"))?;
    match node.pointer(&format!("/labels/r{register}")) {
        None => Some(0),
        Some(label) => label.as_str()?.parse().ok(),
    }
}

/// Returns the beginnings and ends of a register's requests in their order. Writes of unknown outcome may take effect at any
/// time, so they end after all others.
fn history(requests: &[Request], register: u32) -> Vec<(usize, Action<RegisterOperation<u32>>)> {
    let mut moments = BTreeMap::new();
    let of_register = requests.iter().filter(|request| request.register == register);
    for (process, request) in of_register.enumerate() {
        let end = request.ends.unwrap_or(u32::MAX / 2 + request.begins);
        moments.insert(request.begins, (process, Action::Call(request.operation)));
        moments.insert(end, (process, Action::Response(request.operation)));
    }
    moments.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_linearizable(requests: &[(u32, Option<u32>, RegisterOperation<u32>)]) -> bool {
        let request = |(begins, ends, operation): &(u32, Option<u32>, _)| Request {
            register: 0,
            begins: *begins,
            ends: *ends,
            operation: *operation,
        };
        let requests: Vec<Request> = requests.iter().map(request).collect();
        WGLChecker::<RegisterSpecification<u32>>::is_linearizable(History::from_actions(history(
            &requests, 0,
        )))
    }

    #[test]
    fn lost_write_and_old_answer_are_found_and_an_unknown_write_may_be_either() {
        let written = (0, Some(1), Write(7));
        assert!(is_linearizable(&[written, (2, Some(3), Read(Some(7)))]));
        assert!(!is_linearizable(&[written, (2, Some(3), Read(Some(0)))]), "it was confirmed");
        for seen in [0, 7] {
            assert!(is_linearizable(&[(0, None, Write(7)), (2, Some(3), Read(Some(seen)))]));
        }
        let back = [(0, None, Write(7)), (2, Some(3), Read(Some(7))), (4, Some(5), Read(Some(0)))];
        assert!(!is_linearizable(&back), "it was seen");
    }
}
