//! Explains why a daemon doesn't start, or gave up, to the person who has to fix it (docs/reference/guarantees.md P10): what,
//! where, why, and what to do.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use mill_actors::kit::{ActorInfo, Introspect, LifecycleState};
use mill_cli::CliError;
use mill_drivers_machine::clean_up;
use mill_drivers_pki::node_directory::NodeDirectory;
use mill_drivers_pki::node_files::NodeDirectoryError;
use mill_drivers_runtime::containerd::claimed_at;
use mill_drivers_storage::disk::{Disk as _, LogFiles, RealDisk};
use mill_drivers_system::cgroups::Cgroups;
use mill_drivers_system::host;
use mill_drivers_system::mounts::resolved;
use mill_drivers_system::process::{Lock, ProcessError};
use mill_drivers_system::sockets::{PortFilter, ProcSockets, Sockets as _};
use mill_model::{Bytes, Timings};
use mill_wal::{Recovery, WalError, recover};
use tokio::time::Instant;

use super::failed;
use crate::settings::{NodeConfig, PlaneStarter};

/// Rooms without which a daemon isn't one.
pub(super) const ROOMS: [&str; 3] = ["daemon", "daemon/raft", "daemon/http"];

/// Less than one segment of the log and a snapshot take: writes fail soon.
const DISK_FULL: Bytes = Bytes(1 << 20);

/// Returns the advice for a node that has lost the data of its identity.
fn lost(data: &Path) -> String {
    let data = data.display();
    format!(
        "restore the data from a backup; if the node doesn't need it, reset the node with `mill clean --data --data-dir {data}`"
    )
}

/// A daemon is root's.
pub(super) fn root() -> Result<(), CliError> {
    match host::is_root() {
        true => Ok(()),
        false => Err(failed("a daemon needs root")
            .because("this user isn't allowed to create containers, cgroups and mounts")
            .hint("try again with sudo")),
    }
}

/// The data directory can't be used.
pub(super) fn home(error: &NodeDirectoryError, data: &Path) -> CliError {
    let hint = match error {
        NodeDirectoryError::Locked { path } => return taken(&path.join("lock")).because(error.to_string()),
        NodeDirectoryError::Exposed { path, .. } => {
            format!(
                "run `chmod 600 {}` if you know that no other user has read it; otherwise reset the node",
                path.display()
            )
        }
        NodeDirectoryError::Foreign { path, .. } => {
            format!(
                "run `chown root: {}` if you know that no other user has read it; otherwise reset the node",
                path.display()
            )
        }
        NodeDirectoryError::Identity { .. } | NodeDirectoryError::Missing { .. } => lost(data),
        NodeDirectoryError::Io { source, what, .. } => match source.kind() {
            io::ErrorKind::NotFound if *what == "read" => lost(data),
            kind => hint_for(kind),
        },
    };
    failed("the data directory can't be used").source(error).hint(hint)
}

fn hint_for(kind: io::ErrorKind) -> String {
    let hint = match kind {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free up disk space, or put the data elsewhere: `--data-dir DIR`"
        }
        io::ErrorKind::ReadOnlyFilesystem => "mount it writable, or put the data elsewhere: `--data-dir DIR`",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            "a file is in the way: move it, or put the data elsewhere: `--data-dir DIR`"
        }
        io::ErrorKind::PermissionDenied => {
            "check its permissions: root must be able to write it; or use `--data-dir DIR`"
        }
        _ => "run `mill doctor` to find the cause, or put the data elsewhere: `--data-dir DIR`",
    };
    hint.to_owned()
}

/// Another daemon has what this one needs: the lock at `path`; named if it can be seen.
fn taken(path: &Path) -> CliError {
    let error = failed("another daemon is running on this machine");
    let Ok(Some(owner)) = clean_up::holder(path) else {
        return error
            .because(format!("another process holds {}", path.display()))
            .hint("`mill status` shows its state");
    };
    let kill = owner.pid.map(|pid| format!("; `kill {pid}` stops it")).unwrap_or_default();
    error.because(format!("{owner} runs")).hint(format!("`mill status` shows its state{kill}"))
}

/// Attempts for a moment to get what another may hold: see [`Timings::lock_patience`].
async fn patiently<T, E>(
    timings: &Timings,
    attempt: impl Fn() -> Result<T, E>,
    is_taken: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let end = Instant::now() + timings.lock_patience;
    loop {
        match attempt() {
            Err(error) if is_taken(&error) && Instant::now() < end => {
                tokio::time::sleep(timings.lock_look).await;
            }
            result => return result,
        }
    }
}

/// Takes the data directory for this daemon.
pub(super) async fn open(data: &Path, timings: &Timings) -> Result<NodeDirectory, CliError> {
    let is_taken = |error: &NodeDirectoryError| matches!(error, NodeDirectoryError::Locked { .. });
    patiently(timings, || NodeDirectory::open(data), is_taken).await.map_err(|error| home(&error, data))
}

/// Takes the containers of a cgroup for this daemon: two that took each other's for leftovers would kill them.
pub(super) async fn claim(config: &NodeConfig, timings: &Timings) -> Result<Lock, CliError> {
    let cgroups = |error| {
        failed("containers can't be run on this machine")
            .source(&error)
            .hint("`mill doctor` says what is missing")
    };
    let all = Cgroups::detect(&config.cgroup_parent).map_err(cgroups)?;
    let path = all.claimed_at().map_err(cgroups)?;
    let claim = patiently(timings, || all.claim().map_err(Some)?.ok_or(None), Option::is_none).await;
    claim.map_err(|error| match error {
        Some(error) => cgroups(error),
        None => taken(&path)
            .because(format!("both would keep their containers in the cgroup {}", all.parent()))
            .hint(
                "stop the other daemon first; each daemon on a machine needs its own `--cgroup-parent`, \
                 sockets, port and containerd",
            ),
    })
}

/// Takes containerd for this daemon: two in it would remove each other's containers and images.
pub(super) async fn containerd(socket: &Path, timings: &Timings) -> Result<Lock, CliError> {
    let path = claimed_at(socket);
    let is_taken = |error: &ProcessError| matches!(error, ProcessError::Locked { .. });
    patiently(timings, || Lock::take(&path), is_taken).await.map_err(|error| match error {
        ProcessError::Locked { .. } => taken(&path)
            .because(format!("both would keep their containers in the containerd at {}", socket.display()))
            .hint("stop the other daemon first, or use a separate containerd: `--containerd own`"),
        error => failed("failed to lock containerd")
            .source(&error)
            .hint("check that the directory of containerd's socket is writable, or use `--containerd own`"),
    })
}

/// A plane that keeps the logs of another home: its containers run on, and would be taken for leftovers here.
pub(super) fn plane(config: &NodeConfig) -> Result<(), CliError> {
    let Some(owner) = clean_up::listener(&config.plane_socket) else { return Ok(()) };
    let lock = config.data_dir.join("plane/lock");
    let ours =
        clean_up::holder(&lock).map_err(|error| failed("failed to find the data plane").source(&error))?;
    if ours.is_some_and(|ours| ours.pid.is_none() || ours.pid == owner.pid) {
        return Ok(());
    }
    let (socket, data) = (config.plane_socket.display(), config.data_dir.display());
    let kill = owner.pid.map(|pid| format!("`kill {pid}`")).unwrap_or_else(|| "stop it".to_owned());
    Err(failed("this machine has containers from another data directory")
        .because(format!("{owner} listens on {socket}, and this daemon's data is in {data}"))
        .hint(format!(
            "start the daemon with that data directory and `mill undeploy` its projects; or {kill} \
             and run `mill clean` with that `--data-dir`"
        )))
}

/// A plane of a home that never was a node's leans on nothing: ends it, unless it is a unit's.
pub(super) fn end_plane(config: &NodeConfig) {
    if config.plane == PlaneStarter::Unit {
        return;
    }
    let planes = clean_up::living().into_iter().filter(|owner| owner.what == "`mill plane`");
    let is_ours = |data: &PathBuf| resolved(data) == config.data_dir;
    planes.filter(|plane| plane.data.as_ref().is_some_and(is_ours)).for_each(|plane| clean_up::end(&plane));
}

/// Checks that the API can listen on its address.
pub(super) async fn port(listen: SocketAddr) -> Result<(), CliError> {
    let Err(error) = TcpListener::bind(listen) else { return Ok(()) };
    let refused = failed("failed to open the API port");
    Err(match error.kind() {
        io::ErrorKind::AddrInUse => {
            let found = ProcSockets::default().listeners(&PortFilter::Ports([listen.port()].into())).await;
            let holder = found.ok().and_then(|found| found.first().map(ToString::to_string));
            let holder = holder.unwrap_or_else(|| "another program".to_owned());
            refused
                .because(format!("{holder} listens on {listen}"))
                .hint("stop it, or give the API another port: `--listen ADDRESS:PORT`")
        }
        io::ErrorKind::AddrNotAvailable => refused
            .because(format!("this machine has no address {}", listen.ip()))
            .hint("pass an address from `ip address` to `--listen ADDRESS:PORT`"),
        _ => refused
            .because(format!("failed to listen on {listen}"))
            .source(&error)
            .hint("`--listen ADDRESS:PORT`"),
    })
}

/// Returns once the daemon is up; with the reason when one of its rooms crashes again and again instead.
pub(super) async fn up(tree: &Introspect, timings: &Timings) -> Result<(), String> {
    loop {
        match state(&tree.tree().await) {
            Some(state) => return state,
            None => tokio::time::sleep(timings.startup_look).await,
        }
    }
}

/// Never returns but with the reason why a room crashes again and again.
pub(super) async fn crashing(tree: &Introspect, timings: &Timings) -> String {
    loop {
        if let Some(Err(reason)) = state(&tree.tree().await) {
            return reason;
        }
        tokio::time::sleep(timings.startup_look).await;
    }
}

/// Returns the reason of the last crash of an actor, also if the actor runs again.
pub(super) async fn last_crash(tree: &Introspect) -> Option<String> {
    let tree = tree.tree().await;
    let rooms = ROOMS.iter().rev().filter_map(|path| tree.find(path));
    rooms.filter_map(|room| room.last_error.as_ref()).map(|error| error.text.clone()).next()
}

/// `None`: neither yet.
fn state(tree: &ActorInfo) -> Option<Result<(), String>> {
    let rooms: Vec<&ActorInfo> = ROOMS.iter().filter_map(|path| tree.find(path)).collect();
    // One crash may be chance, the next start tells; the innermost room has the reason.
    let crashed = rooms.iter().rev().find(|room| room.status != LifecycleState::Running && room.restarts > 0);
    if let Some(error) = crashed.and_then(|room| room.last_error.as_ref()) {
        return Some(Err(error.text.clone()));
    }
    let is_up = rooms.len() > 1 && rooms.iter().all(|room| room.status == LifecycleState::Running);
    is_up.then_some(Ok(()))
}

/// Explains the cause of a daemon's crash, and what to do. The daemon has ended, so its directory is free.
pub(super) fn explain(reason: String, config: &NodeConfig, was_member: bool) -> CliError {
    let data = &config.data_dir;
    let error = failed("the daemon can't continue").because(reason);
    if data.join(mill_drivers_pki::node_directory::CLONED).exists() {
        return error;
    }
    if let Some(remedy) = log_trouble(data, was_member) {
        return error.because(format!("the Raft log is in {}", data.join("raft").display())).hint(remedy);
    }
    if let Err(reason) = host::writable(data) {
        return error.because(format!("{} can't be written", data.display())).hint(hint_for(reason.kind()));
    }
    match host::disk(data) {
        Some(disk) if disk.free < DISK_FULL => error
            .because(format!("the disk that holds {} is full", data.display()))
            .hint(hint_for(io::ErrorKind::StorageFull)),
        _ => error.hint("run `mill doctor` to find the cause, or `mill daemon --log debug` for details"),
    }
}

/// Returns the advice for a log that can't be trusted or written. `None` if the log is in order.
fn log_trouble(data: &Path, was_member: bool) -> Option<String> {
    let directory = data.join("raft");
    if !directory.exists() {
        return was_member.then(|| lost(data));
    }
    let opened = match RealDisk.open(&directory) {
        Ok(opened) => opened,
        Err(error) => {
            let kind = std::error::Error::source(&error)
                .and_then(|source| source.downcast_ref::<io::Error>())
                .map_or(io::ErrorKind::Other, io::Error::kind);
            return Some(hint_for(kind));
        }
    };
    match recover(&LogFiles(&*opened), mill_wal::Limits::default()) {
        Ok(Recovery::Empty) => was_member.then(|| lost(data)),
        Ok(Recovery::Log(_)) => None,
        Err(WalError::Read { .. }) => Some("check `dmesg` for disk errors".to_owned()),
        Err(WalError::Version { .. }) => {
            Some("start the version of Mill that wrote it, or a later one".to_owned())
        }
        Err(_) => Some(lost(data)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(data: &Path) -> NodeConfig {
        use crate::settings::{RunMode, Sources};
        use mill_cli::NodeArgs;
        let args = NodeArgs { data_dir: Some(data.display().to_string()), ..NodeArgs::default() };
        NodeConfig::resolve(&args, RunMode::Dev, &Sources { env: &|_| None, file: None, hostname: "n" })
            .unwrap()
    }

    #[test]
    fn every_trouble_with_the_data_directory_says_what_to_do() {
        let io = |what, kind: io::ErrorKind| NodeDirectoryError::Io {
            what,
            path: "/d/x".into(),
            source: kind.into(),
        };
        for (error, hint) in [
            (io("create", io::ErrorKind::PermissionDenied), "check its permissions"),
            (io("create", io::ErrorKind::ReadOnlyFilesystem), "mount it writable"),
            (io("create", io::ErrorKind::NotADirectory), "a file is in the way"),
            (io("write", io::ErrorKind::StorageFull), "free up disk space"),
            (io("read", io::ErrorKind::NotFound), "from a backup"),
            (io("open", io::ErrorKind::Interrupted), "mill doctor"),
            (NodeDirectoryError::Exposed { path: "/d/keys/k".into(), mode: 0o644 }, "chmod 600 /d/keys/k"),
            (NodeDirectoryError::Foreign { path: "/d/keys/k".into(), owner: 1000 }, "chown root: /d/keys/k"),
            (NodeDirectoryError::Missing { path: "/d/keys/k".into() }, "from a backup"),
        ] {
            let told = home(&error, Path::new("/d"));
            assert!(told.because[0].reason.contains("/d"), "{told:?}");
            assert!(told.hint.as_ref().unwrap().contains(hint), "{told:?}");
        }
        let locked = home(&NodeDirectoryError::Locked { path: "/d".into() }, Path::new("/d"));
        assert_eq!(locked.message, "another daemon is running on this machine");
    }

    #[tokio::test(start_paused = true)]
    async fn what_somebody_holds_that_is_about_to_be_gone_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let (data, timings) = (dir.path().join("data"), Timings::default());
        let theirs = NodeDirectory::open(&data).unwrap();
        let begun = Instant::now();
        let refused = open(&data, &timings).await.unwrap_err();
        assert_eq!(refused.message, "another daemon is running on this machine");
        assert!(begun.elapsed() >= timings.lock_patience);
        let going = async {
            tokio::time::advance(timings.lock_patience / 2).await;
            drop(theirs);
        };
        let (ours, ()) = tokio::join!(open(&data, &timings), going);
        ours.unwrap();
    }

    #[test]
    fn a_log_that_can_not_be_trusted_is_told_from_one_that_is_well() {
        let dir = tempfile::tempdir().unwrap();
        let (data, log) = (dir.path(), dir.path().join("raft"));
        let lost = lost(data);
        assert_eq!(log_trouble(data, false), None);
        assert_eq!(log_trouble(data, true).as_deref(), Some(&*lost));
        std::fs::create_dir(&log).unwrap();
        assert_eq!(log_trouble(data, false), None);
        assert_eq!(log_trouble(data, true).as_deref(), Some(&*lost), "it was emptied");
        std::fs::write(log.join("00000000000000000001.log"), "nonsense").unwrap();
        let told = explain("raft: it is damaged".to_owned(), &config(dir.path()), true);
        assert_eq!(told.because.len(), 2, "{told:?}");
        assert!(told.because[1].reason.contains("/raft") && told.hint.as_deref() == Some(&*lost), "{told:?}");
        std::fs::remove_dir_all(&log).unwrap();
        std::fs::write(&log, "a file").unwrap();
        assert!(log_trouble(data, true).unwrap().contains("a file is in the way"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_containerd_that_another_mill_uses_is_refused_by_whatever_name() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, link) = (dir.path().join("c.sock"), dir.path().join("link.sock"));
        std::fs::write(&socket, "").unwrap();
        std::os::unix::fs::symlink(&socket, &link).unwrap();
        let timings = Timings::default();
        let claim = containerd(&socket, &timings).await.unwrap();
        let told = containerd(&link, &timings).await.unwrap_err();
        let (who, why) = (&told.because[0].reason, &told.because[1].reason);
        assert!(who.contains(&std::process::id().to_string()) && why.contains("link.sock"), "{told:?}");
        assert!(told.hint.unwrap().contains("--containerd own"));
        drop(claim);
        containerd(&link, &timings).await.unwrap();
        let told = containerd(Path::new("/proc/no/c.sock"), &timings).await.unwrap_err();
        assert!(told.hint.unwrap().contains("writable"));
    }

    #[tokio::test]
    async fn who_has_the_port_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let told = port(address).await.unwrap_err();
        let pid = std::process::id().to_string();
        assert!(
            told.because[0].reason.contains(&pid) && told.because[0].reason.contains("127.0.0.1:"),
            "{told:?}"
        );
        drop(taken);
        port(address).await.unwrap();
        let told = port("192.0.2.1:4400".parse().unwrap()).await.unwrap_err();
        assert!(told.because[0].reason.contains("no address 192.0.2.1"), "{told:?}");
    }
}
