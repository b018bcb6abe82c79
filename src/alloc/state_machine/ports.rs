//! The ports of an alloc: first the declared ones, which it keeps, then those that its current container has opened.

use std::net::SocketAddr;

use mill_model::Incarnation;
use mill_model::ports::MappedPort;

use super::{AllocStateMachine, Container, Effect};

impl AllocStateMachine {
    /// The mapped ports of those that its config declares.
    pub fn declared_ports(&self) -> &[MappedPort] {
        let ports = &self.record.status.ports;
        ports.get(..self.record.assignment.container.ports.len()).unwrap_or(ports)
    }

    /// The container starts with other ports than it was to. They are on disk before that.
    pub(super) fn ports_replaced(&mut self, incarnation: Incarnation, ports: Vec<MappedPort>) {
        if incarnation == self.current() && self.container == Container::Starting {
            self.record.status.ports = ports;
            self.effects.push(Effect::Start { incarnation });
        }
    }

    pub(super) fn located(&mut self, incarnation: Incarnation, seen: Vec<Option<SocketAddr>>) {
        if incarnation == self.current() && self.is_up() {
            for (port, seen) in self.record.status.ports.iter_mut().zip(seen) {
                port.seen = seen;
            }
        }
    }

    /// A port stays open even if the kernel has forgotten it: the program's socket is still bound there.
    pub(super) fn opened(&mut self, incarnation: Incarnation, ports: Vec<MappedPort>) {
        if incarnation == self.current() && self.container == Container::Running {
            let known = &mut self.record.status.ports;
            for port in ports {
                if known.iter().all(|other| other.mapped != port.mapped) {
                    known.push(port);
                }
            }
        }
    }

    /// The kernel gives the opened ports of a container that has ended to others.
    pub(super) fn close_ports(&mut self) {
        let declared = self.declared_ports().len();
        self.record.status.ports.truncate(declared);
    }
}
