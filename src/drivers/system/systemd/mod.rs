//! Talks to the service manager that started this process: reports the state of the process, and stores descriptors
//! that must outlive it.
//!
//! # Why
//!
//! - The protocol is a line or two in a datagram (sd_notify(3)). The crates that implement it look the socket up in
//!   the environment for every message. Here it is looked up once, so that a test can act as the service manager.
//! - Descriptors in the service manager's store stay open when this process is killed, no matter which other
//!   processes are dead at that moment. For the pipes of containers' output that closes the last gap in which bytes
//!   are lost: daemon and plane both dead while a container ends.
//! - Without a service manager all of this does nothing, so callers needn't check for one.

#[cfg(any(test, feature = "fakes"))]
mod fake;
mod socket;
mod store;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;
use tracing::warn;

#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeSystemd;
use socket::Socket;
pub use store::FdStore;

/// Environment variables that the service manager sets for this process. Child processes must not get them.
pub const VARIABLES: [&str; 6] =
    ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"];

/// Time for an answer of systemd. It leaves most of the 30 s that the daemon's unit has for its stop.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotifyState {
    /// This process does what it is there for.
    Ready,
    /// It still does. Unsaid for [`ServiceManager::watchdog`], the process is killed and started again.
    Alive,
    /// It is about to end, as it was told to.
    Stopping,
    /// Its start or stop may take this much longer, whatever the unit's timeout is.
    ExtendTimeout(Duration),
    /// This other process is the service from now on.
    MainProcess(u32),
    /// A line for `systemctl status`.
    Status(String),
}

/// Connection to the service manager; does nothing if there is none.
#[derive(Debug, Clone, Default)]
pub struct ServiceManager {
    socket: Option<Arc<Socket>>,
    watchdog: Option<Duration>,
}

impl ServiceManager {
    /// The one that this process's environment tells of.
    pub fn found() -> Self {
        Self::of(&|name| std::env::var_os(name), std::process::id())
    }

    /// The one that an environment tells process `pid` of.
    fn of(env: &dyn Fn(&str) -> Option<OsString>, pid: u32) -> Self {
        let Some(socket) = env("NOTIFY_SOCKET").and_then(|path| Socket::at(&path)) else {
            return Self::default();
        };
        let number = |name| env(name)?.to_str()?.parse::<u64>().ok();
        let mine = number("WATCHDOG_PID").is_none_or(|whose| whose == u64::from(pid));
        let limit = number("WATCHDOG_USEC").filter(|limit| mine && *limit > 0);
        Self { socket: Some(Arc::new(socket)), watchdog: limit.map(Duration::from_micros) }
    }

    /// One that listens at this path, and waits so long for a sign of life.
    pub fn at(path: &Path, watchdog: Option<Duration>) -> Self {
        Self { socket: Socket::at(path.as_os_str()).map(Arc::new), watchdog }
    }

    /// The same one, with a time limit for signs of life that this process has learned in another way.
    #[must_use]
    pub fn with_watchdog(self, watchdog: Option<Duration>) -> Self {
        Self { watchdog, ..self }
    }

    pub fn is_there(&self) -> bool {
        self.socket.is_some()
    }

    /// Returns the watchdog's time limit between two [`NotifyState::Alive`] messages; `None` if there is no watchdog.
    pub fn watchdog(&self) -> Option<Duration> {
        self.watchdog
    }

    /// Tells it. That it can't be told is logged: a service manager that counts on the word says the rest.
    pub fn tell(&self, news: &NotifyState) {
        let said = match news {
            NotifyState::Ready => "READY=1".to_owned(),
            NotifyState::Alive => "WATCHDOG=1".to_owned(),
            NotifyState::Stopping => "STOPPING=1".to_owned(),
            NotifyState::ExtendTimeout(time) => format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()),
            NotifyState::MainProcess(pid) => format!("MAINPID={pid}"),
            // One line is one word of the protocol.
            NotifyState::Status(status) => format!("STATUS={}", status.replace(['\n', '\r'], " ")),
        };
        self.say(&said, None);
    }

    /// Returns true if the whole machine is shutting down, and not only this service.
    pub async fn is_system_stopping(&self) -> bool {
        if !self.is_there() {
            return false;
        }
        let mut command = Command::new("systemctl");
        command.arg("is-system-running").kill_on_drop(true);
        for name in VARIABLES {
            command.env_remove(name);
        }
        let output =
            timeout(QUERY_TIMEOUT, command.output()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        output
            .inspect_err(|error| warn!(%error, "failed to ask systemd whether the machine shuts down"))
            .is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
    }

    fn say(&self, said: &str, descriptor: Option<std::os::fd::BorrowedFd<'_>>) -> bool {
        let Some(socket) = &self.socket else { return false };
        let sent = socket.send(said, descriptor);
        if let Err(error) = &sent {
            warn!(%error, said, "failed to notify the service manager");
        }
        sent.is_ok()
    }
}

/// The service that a process belongs to, as `mill.service`: killed, it is started again.
pub fn service_of(pid: u32) -> Option<String> {
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    service_in(&cgroups)
}

/// The service in a text like `/proc/PID/cgroup` (cgroups(7)): in systemd's own hierarchy, or in the only one.
fn service_in(cgroups: &str) -> Option<String> {
    let paths = cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let mut own = paths.filter(|(hierarchy, _)| hierarchy.is_empty() || *hierarchy == "name=systemd");
    let service = |path: &str| path.rsplit('/').find(|part| part.ends_with(".service")).map(str::to_owned);
    own.find_map(|(_, path)| service(path))
}
