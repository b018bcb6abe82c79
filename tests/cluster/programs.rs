//! The programs in a machine's containers: each listens on the port that it was given, soon after it was started, and
//! for as long as it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mill_drivers::fakes::Fakes;
use mill_drivers_network::mesh::FakeMesh;
use mill_drivers_network::probes::Answer;
use mill_model::ContainerName;
use tokio::time::Instant;

use super::ms;

/// Time from a program's start until it listens.
const WAKING: Duration = ms(200);

/// Those of one machine. Clones share what went wrong.
#[derive(Clone)]
pub(super) struct Programs {
    /// The machine's own address.
    address: IpAddr,
    /// Mesh that may give the machine a second address.
    mesh: FakeMesh,
    running: BTreeMap<ContainerName, Program>,
    wrong: Arc<Mutex<Vec<String>>>,
}

#[derive(Clone)]
struct Program {
    at: Instant,
    /// Port from the program's environment.
    port: Option<u16>,
    listens: bool,
}

impl Programs {
    /// None yet, on a machine at this address.
    pub(super) fn at(address: IpAddr, mesh: FakeMesh) -> Self {
        Self { address, mesh, running: BTreeMap::new(), wrong: Arc::default() }
    }

    /// Goes on with all of them.
    pub(super) fn go_on(&mut self, fakes: &Fakes) {
        let running = fakes.containers.running();
        let addresses = self.addresses();
        self.running.retain(|name, program| {
            let runs = running.contains(name);
            if let Some(port) = program.port.filter(|_| !runs && program.listens) {
                fakes.sockets.close(port);
                answer(fakes, &addresses, port, None);
            }
            runs
        });
        if running.len() > self.running.len() {
            for launch in fakes.containers.started().iter().filter(|launch| running.contains(&launch.name)) {
                let port = launch.env.iter().find(|(name, _)| name == "PORT");
                let port = port.and_then(|(_, port)| port.parse().ok());
                let program = Program { at: Instant::now() + WAKING, port, listens: false };
                self.running.entry(launch.name.clone()).or_insert(program);
            }
        }
        self.listen(fakes);
    }

    fn listen(&mut self, fakes: &Fakes) {
        let addresses = self.addresses();
        let mut taken: BTreeSet<u16> = self
            .running
            .values()
            .filter(|program| program.listens)
            .filter_map(|program| program.port)
            .collect();
        for (name, program) in &mut self.running {
            let Some(port) = program.port.filter(|_| !program.listens && program.at <= Instant::now()) else {
                continue;
            };
            if !taken.insert(port) {
                self.wrong.lock().unwrap().push(format!("{name} was given port {port}, and so was another"));
            }
            program.listens = true;
            fakes.sockets.container_listens(name, port);
            answer(fakes, &addresses, port, Some(Answer::Well));
        }
    }

    /// Returns the addresses of the machine. A program listens on its port on all of them.
    fn addresses(&self) -> Vec<IpAddr> {
        let mesh = self.mesh.held().into_iter().flat_map(|held| held.interface.addresses);
        mesh.map(|net| net.address).chain([self.address]).collect()
    }

    /// Returns the recorded events that should never have happened.
    pub(super) fn wrong(&self) -> Vec<String> {
        self.wrong.lock().unwrap().clone()
    }
}

fn answer(fakes: &Fakes, addresses: &[IpAddr], port: u16, answer: Option<Answer>) {
    for address in addresses {
        fakes.probes.answer(SocketAddr::new(*address, port), answer);
    }
}
