//! Defines the reasons for which an incarnation ends.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::advice::Advice;
use crate::exec_error::ExecError;
use crate::secret::Pin;

/// Reason why an incarnation ended or never began. The kind decides what Mill does. The detail is for people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Failure {
    /// The program exited by itself.
    Exited {
        /// Its exit code. 0 is a failure for a service that may not end.
        code: u8,
    },
    /// A signal that Mill didn't send ended it.
    Signalled {
        /// Number of the signal.
        signal: u8,
    },
    /// The kernel killed it at its memory ceiling.
    OutOfMemory,
    /// The node had no memory left, and the kernel killed it as the container furthest over its reservation.
    NodeOutOfMemory,
    /// Its checks failed too often.
    Unhealthy {
        /// Result of the last check.
        last: String,
    },
    /// A task ran longer than its timeout.
    TimedOut,
    /// There is no such image, or none that this machine can run.
    NoSuchImage {
        /// Request to the registry and its answer, or what is wrong with the image.
        detail: String,
    },
    /// The registry didn't give the image; it may later.
    PullFailed {
        /// Request to the registry, and its answer.
        detail: String,
    },
    /// The image has no such program, or it can't be executed.
    NoSuchCommand {
        /// Name of the program. Empty if neither the config nor the image names one.
        command: String,
        /// Reason for which it can't be executed. Absent if the image has no such program.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<Box<ExecError>>,
    },
    /// The image has no such user or group.
    NoSuchUser {
        /// As the config or image names it.
        user: String,
    },
    /// Another process holds a port that this one binds itself, ignoring `PORT`.
    PortTaken {
        /// Number of the port.
        port: u16,
        /// Holder of the port: an alloc, or a process by name and pid.
        holder: String,
    },
    /// A secret that it runs with can't be had on its node, or can't be what it is used for.
    SecretUnavailable {
        /// Secret that is unavailable.
        secret: Box<Pin>,
        /// Reason, without any part of the secret's value.
        detail: String,
    },
    /// The runtime couldn't make or start the container.
    Runtime {
        /// Message of the program.
        detail: String,
    },
    /// The container vanished behind Mill's back: no exit status is to be had.
    Vanished,
    /// Its node was removed from the cluster: what became of it isn't known.
    NodeRemoved,
    /// Its node went down. What becomes of a task isn't known; a service's replica starts again with the node.
    NodeDown,
}

/// A [`Failure`] without its detail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    Exited,
    Signalled,
    OutOfMemory,
    NodeOutOfMemory,
    Unhealthy,
    TimedOut,
    NoSuchImage,
    PullFailed,
    NoSuchCommand,
    NoSuchUser,
    PortTaken,
    SecretUnavailable,
    Runtime,
    Vanished,
    NodeRemoved,
    NodeDown,
}

crate::every!(
    FailureKind: Exited, Signalled, OutOfMemory, NodeOutOfMemory, Unhealthy, TimedOut, NoSuchImage, PullFailed, NoSuchCommand,
    NoSuchUser, PortTaken, SecretUnavailable, Runtime, Vanished, NodeRemoved,
    NodeDown
);

impl FailureKind {
    /// Its word in `kind` of a failure in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Exited => "exited",
            Self::Signalled => "signalled",
            Self::OutOfMemory => "out_of_memory",
            Self::NodeOutOfMemory => "node_out_of_memory",
            Self::Unhealthy => "unhealthy",
            Self::TimedOut => "timed_out",
            Self::NoSuchImage => "no_such_image",
            Self::PullFailed => "pull_failed",
            Self::NoSuchCommand => "no_such_command",
            Self::NoSuchUser => "no_such_user",
            Self::PortTaken => "port_taken",
            Self::SecretUnavailable => "secret_unavailable",
            Self::Runtime => "runtime",
            Self::Vanished => "vanished",
            Self::NodeRemoved => "node_removed",
            Self::NodeDown => "node_down",
        }
    }

    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        const LOGS: &str = "`mill logs NAME --all` shows the logs";
        match self {
            Self::Exited => Advice::mend("the program exited with the given code", LOGS),
            Self::Signalled => Advice::mend("the program was killed by a signal that Mill didn't send", LOGS),
            Self::OutOfMemory => Advice::mend(
                "the kernel killed the container when it reached its `memory` limit",
                "increase `memory`, or reduce the program's memory usage",
            ),
            Self::NodeOutOfMemory => Advice::mend(
                "the node ran out of memory, and this container was furthest over its reservation",
                "reserve enough with `memory reserve=…`; `mill top` shows the usage of containers, and `free` on the \
                 node shows the rest",
            ),
            Self::Unhealthy => Advice::mend(
                "too many consecutive health checks failed",
                "check the port, path and start-period of `health`; `mill logs NAME --all` shows the logs",
            ),
            Self::TimedOut => Advice::mend(
                "the task exceeded its timeout",
                "increase `timeout`; `mill logs NAME --all` shows the logs",
            ),
            Self::NoSuchImage => Advice::mend(
                "the registry has no such image, or none that the node can run",
                "check the image's name and tag, and that it was pushed; rebuild an image that is damaged or for \
                 another architecture",
            ),
            Self::PullFailed => Advice::mend(
                "the image pull failed, and will be retried",
                "check that the node can reach the registry and may pull the image; `mill registry login HOST` stores \
                 credentials; add a registry without TLS to `insecure-registries` in /etc/mill/node.kdl",
            ),
            Self::NoSuchCommand => Advice::mend(
                "the image has no such program, or it can't be run",
                "check `command` and `entrypoint` against the image",
            ),
            Self::NoSuchUser => Advice::mend(
                "the image has no such user or group",
                "check `user` and `groups` against the image, or use a numeric ID",
            ),
            Self::PortTaken => Advice::mend(
                "another process uses a port that the program binds",
                "make the program listen on $PORT, or stop the process that uses the port",
            ),
            Self::SecretUnavailable => Advice::mend(
                "a secret is unavailable on the node, or its value is invalid for this use",
                "see the daemon's log on the node; `mill secret set NAME --roll` sets a new value",
            ),
            Self::Runtime => Advice::mend(
                "the container couldn't be created or started, or its post-start command failed",
                "correct the command or mount that the message names; otherwise run `mill doctor` on the node",
            ),
            Self::Vanished => Advice::mend(
                "the container was removed outside of Mill, or exited while containerd was down",
                "run `mill doctor` on the node to check the container runtime",
            ),
            Self::NodeRemoved => Advice::mend(
                "the node was removed from the cluster while the container was running",
                "replicas are rescheduled automatically; a task must be run again manually",
            ),
            Self::NodeDown => Advice::mend(
                "the node went down while the container was running; a task may or may not have finished",
                "services need no action, except `mill start` for one that is never restarted. Run a task again if it is safe \
                 to run twice; if the node returns, the old container is stopped",
            ),
        }
    }
}

impl Failure {
    pub const fn kind(&self) -> FailureKind {
        match self {
            Self::Exited { .. } => FailureKind::Exited,
            Self::Signalled { .. } => FailureKind::Signalled,
            Self::OutOfMemory => FailureKind::OutOfMemory,
            Self::NodeOutOfMemory => FailureKind::NodeOutOfMemory,
            Self::Unhealthy { .. } => FailureKind::Unhealthy,
            Self::TimedOut => FailureKind::TimedOut,
            Self::NoSuchImage { .. } => FailureKind::NoSuchImage,
            Self::PullFailed { .. } => FailureKind::PullFailed,
            Self::NoSuchCommand { .. } => FailureKind::NoSuchCommand,
            Self::NoSuchUser { .. } => FailureKind::NoSuchUser,
            Self::PortTaken { .. } => FailureKind::PortTaken,
            Self::SecretUnavailable { .. } => FailureKind::SecretUnavailable,
            Self::Runtime { .. } => FailureKind::Runtime,
            Self::Vanished => FailureKind::Vanished,
            Self::NodeRemoved => FailureKind::NodeRemoved,
            Self::NodeDown => FailureKind::NodeDown,
        }
    }

    /// Returns true if a full disk kept a container from starting. Only the text of containerd's errors says so.
    pub fn is_full_disk(&self) -> bool {
        matches!(self, Self::Runtime { detail } if detail.to_ascii_lowercase().contains("no space left"))
    }

    /// Returns the meaning of the failure, and advice for the user.
    pub fn advice(&self) -> Advice {
        match self {
            Self::NoSuchCommand { reason: Some(reason), .. } => reason.kind.advice(),
            _ => self.kind().advice(),
        }
    }

    /// Returns true if a retry can't help until the user changes something.
    pub const fn is_permanent(&self) -> bool {
        matches!(self, Self::NoSuchImage { .. } | Self::NoSuchCommand { .. } | Self::NoSuchUser { .. })
    }

    /// Returns true if the program was started, and then exited or was killed.
    pub const fn is_crash(&self) -> bool {
        matches!(self, Self::Exited { .. } | Self::Signalled { .. } | Self::OutOfMemory)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited { code } => write!(f, "exited with code {code}"),
            Self::Signalled { signal } => write!(f, "killed by signal {signal}"),
            Self::OutOfMemory => f.write_str("out of memory: it reached its memory limit"),
            Self::NodeOutOfMemory => f.write_str(
                "out of memory: the node had none left, and this container was furthest over its reservation",
            ),
            Self::Unhealthy { last } => write!(f, "unhealthy: {last}"),
            Self::TimedOut => f.write_str("ran longer than its timeout"),
            Self::NoSuchImage { detail } => write!(f, "no usable image: {detail}"),
            Self::PullFailed { detail } => write!(f, "the image can't be pulled: {detail}"),
            Self::NoSuchCommand { command, reason: None } => {
                write!(f, "no such program in the image: `{command}`")
            }
            Self::NoSuchCommand { command, reason: Some(reason) } if command.is_empty() => {
                write!(f, "{reason}")
            }
            Self::NoSuchCommand { command, reason: Some(reason) } => {
                write!(f, "`{command}` can't be run: {reason}")
            }
            Self::NoSuchUser { user } => write!(f, "no such user in the image: `{user}`"),
            Self::PortTaken { port, holder } => {
                write!(
                    f,
                    "port {port} is taken by {holder}; a program that obeys $PORT can run several times on one node"
                )
            }
            Self::SecretUnavailable { secret, detail } => {
                write!(f, "the secret `{secret}` can't be used: {detail}")
            }
            Self::Runtime { detail } => write!(f, "the container can't be started: {detail}"),
            Self::Vanished => f.write_str("the container vanished"),
            Self::NodeRemoved => f.write_str("its node was removed from the cluster"),
            Self::NodeDown => f.write_str("its node went down while it ran"),
        }
    }
}
