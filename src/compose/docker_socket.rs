//! Mounts Docker's socket, or leaves out the services or the mounts that need it, as `x-mill` or the command line asks.

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote};

use crate::Model;
use crate::tree::{Map, Node, Value};

const KEY: &str = "x-mill.docker-socket";

/// Treatment of a service that mounts Docker's socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DockerSocket {
    /// It runs without the socket.
    DropMount,
    /// It doesn't run.
    DropService,
    /// It gets the socket of a Docker Engine on its node, if an admin grants that.
    Mount,
}

impl DockerSocket {
    pub fn from_word(word: &str) -> Option<Self> {
        match word {
            "drop-mount" => Some(Self::DropMount),
            "drop-service" => Some(Self::DropService),
            "mount" => Some(Self::Mount),
            _ => None,
        }
    }
}

pub(crate) fn is_socket(source: &str) -> bool {
    source.ends_with("/docker.sock")
}

/// Returns the last part of an image's name, without its tag.
pub(crate) fn program(service: &Node) -> &str {
    let last = service.text_at("image").rsplit('/').next().unwrap_or_default();
    last.split([':', '@']).next().unwrap_or_default()
}

impl Model {
    /// A service's own choice comes before the command line's, and that before the project's.
    pub(crate) fn drop_docker_socket(&mut self, option: Option<DockerSocket>) {
        let of_project = self.socket_choice(self.tree.get(KEY).cloned().as_ref());
        let all =
            self.tree.child_mut("services").and_then(Node::map_mut).map(std::mem::take).unwrap_or_default();
        let mut kept = Map::new();
        for (name, mut service) in all {
            let is_its_mount = |mount: &Node| is_socket(mount.text_at("source"));
            let choice = self.socket_choice(service.get(KEY)).or(option).or(of_project);
            match choice.filter(|_| service.items("volumes").iter().any(is_its_mount)) {
                Some(DockerSocket::DropService) => _ = self.dropped.insert(name, service),
                Some(DockerSocket::Mount) => {
                    self.socket_users.insert(name.clone());
                    kept.insert(name, service);
                }
                choice => {
                    if choice.is_some()
                        && let Some(Node { value: Value::List(mounts), .. }) = service.child_mut("volumes")
                    {
                        mounts.retain(|mount| !is_its_mount(mount));
                    }
                    kept.insert(name, service);
                }
            }
        }
        if let Some(services) = self.tree.child_mut("services") {
            services.value = Value::Map(kept);
        }
    }

    fn socket_choice(&mut self, node: Option<&Node>) -> Option<DockerSocket> {
        let node = node?;
        let choice = DockerSocket::from_word(node.text());
        if choice.is_none() {
            let problem = RawDiagnostic::new(
                Code::BadChoice,
                node.span,
                format!("`docker-socket` can't be {}", quote(node.text())),
            );
            self.report.error(problem.hint("write `mount`, `drop-mount` or `drop-service`"));
        }
        choice
    }
}
