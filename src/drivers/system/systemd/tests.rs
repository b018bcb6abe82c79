//! The test is the service manager.

use std::fs::{File, OpenOptions};
use std::os::fd::AsFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use super::*;

fn fifo(path: &Path) -> File {
    rustix::fs::mkfifoat(rustix::fs::CWD, path, rustix::fs::Mode::RWXU).unwrap();
    OpenOptions::new().read(true).write(true).open(path).unwrap()
}

fn inode(file: impl std::os::fd::AsFd) -> u64 {
    rustix::fs::fstat(file).unwrap().st_ino
}

#[test]
fn each_word_is_as_the_protocol_has_it() {
    let directory = tempfile::tempdir().unwrap();
    let (systemd, manager) = FakeSystemd::in_directory(directory.path()).unwrap();
    assert!(manager.is_there());
    for (news, word) in [
        (NotifyState::Ready, "READY=1"),
        (NotifyState::Alive, "WATCHDOG=1"),
        (NotifyState::Stopping, "STOPPING=1"),
        (NotifyState::MainProcess(7), "MAINPID=7"),
        (NotifyState::Status("leads\nREADY=1".into()), "STATUS=leads READY=1"),
    ] {
        manager.tell(&news);
        assert_eq!(systemd.receive().unwrap().0, word);
    }
    assert!(systemd.receive().is_none());
}

#[test]
fn a_name_in_the_abstract_namespace_is_reached_too() {
    let name = format!("mill-test-{}", std::process::id());
    let listens = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name.as_bytes()).unwrap()).unwrap();
    let manager =
        ServiceManager::of(&|asked| (asked == "NOTIFY_SOCKET").then(|| format!("@{name}").into()), 7);
    manager.tell(&NotifyState::Ready);
    let mut bytes = [0; 16];
    assert_eq!(listens.recv(&mut bytes).unwrap(), "READY=1".len());
}

#[test]
fn only_a_watch_that_is_kept_over_this_process_counts() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("notify");
    let of = |variables: &[(&str, &str)]| {
        let env = |name: &str| match name {
            "NOTIFY_SOCKET" => Some(socket.clone().into_os_string()),
            name => variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).into()),
        };
        ServiceManager::of(&env, 7).watchdog()
    };
    let seconds = |count| Some(Duration::from_secs(count));
    assert_eq!(of(&[]), None);
    assert_eq!(of(&[("WATCHDOG_USEC", "20000000")]), seconds(20));
    assert_eq!(of(&[("WATCHDOG_USEC", "20000000"), ("WATCHDOG_PID", "7")]), seconds(20));
    assert_eq!(of(&[("WATCHDOG_USEC", "20000000"), ("WATCHDOG_PID", "8")]), None);
    assert_eq!(of(&[("WATCHDOG_USEC", "0")]), None);
    assert_eq!(of(&[("WATCHDOG_USEC", "soon")]), None);
}

#[test]
fn without_a_service_manager_nothing_is_said_and_nothing_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    for manager in [ServiceManager::default(), ServiceManager::of(&|_| Some("relative".into()), 7)] {
        assert!(!manager.is_there());
        manager.tell(&NotifyState::Ready);
        let store = FdStore::empty(&manager);
        store.keep("web.1.stdout", File::open(directory.path()).unwrap().as_fd());
        assert!(store.names().is_empty());
    }
}

#[test]
fn what_is_kept_is_passed_once_and_let_go_of_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let (systemd, manager) = FakeSystemd::in_directory(directory.path()).unwrap();
    let store = FdStore::empty(&manager);
    let (first, second) = (fifo(&directory.path().join("1")), fifo(&directory.path().join("2")));
    for _ in 0..2 {
        store.keep("web.1.stdout", first.as_fd());
    }
    let (word, passed) = systemd.receive().unwrap();
    assert_eq!(word, "FDSTORE=1\nFDNAME=web.1.stdout\nFDPOLL=0");
    assert_eq!(passed.iter().map(inode).collect::<Vec<_>>(), [inode(&first)]);
    assert!(systemd.receive().is_none());

    // A start that failed is tried again under the same name, with another pipe.
    store.keep("web.1.stdout", second.as_fd());
    assert_eq!(systemd.receive().unwrap().0, "FDSTOREREMOVE=1\nFDNAME=web.1.stdout");
    assert_eq!(systemd.receive().unwrap().1.iter().map(inode).collect::<Vec<_>>(), [inode(&second)]);

    store.keep("web.1.stderr", first.as_fd());
    assert!(systemd.receive().unwrap().0.starts_with("FDSTORE=1"));
    store.keep("http.socket", second.as_fd());
    systemd.receive().unwrap();
    store.keep_only(|name| name.ends_with("stdout"));
    assert_eq!(systemd.receive().unwrap().0, "FDSTOREREMOVE=1\nFDNAME=web.1.stderr");
    assert_eq!(store.names(), ["http.socket", "web.1.stdout"]);
    assert!(systemd.receive().is_none());
}

#[test]
fn what_could_not_be_passed_is_tried_again() {
    let directory = tempfile::tempdir().unwrap();
    let (systemd, manager) = FakeSystemd::in_directory(directory.path()).unwrap();
    drop(systemd);
    let store = FdStore::empty(&manager);
    let pipe = fifo(&directory.path().join("1"));
    store.keep("web.1.stdout", pipe.as_fd());
    assert!(store.names().is_empty());
    std::fs::remove_file(directory.path().join("notify")).unwrap();
    let (systemd, _) = FakeSystemd::in_directory(directory.path()).unwrap();
    store.keep("web.1.stdout", pipe.as_fd());
    assert!(systemd.receive().unwrap().0.starts_with("FDSTORE=1"));
}

#[test]
fn descriptors_are_passed_by_number_to_one_process() {
    let of = |variables: &[(&str, &str)]| {
        let env = |name: &str| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| OsString::from(value))
        };
        store::passed(&env, 7)
    };
    let names = ("LISTEN_FDNAMES", "a.1.stdout:a.1.stderr");
    let passed = of(&[("LISTEN_PID", "7"), ("LISTEN_FDS", "2"), names]);
    assert_eq!(passed, [(3, "a.1.stdout".to_owned()), (4, "a.1.stderr".to_owned())]);
    assert_eq!(of(&[("LISTEN_PID", "8"), ("LISTEN_FDS", "2"), names]), []);
    assert_eq!(of(&[("LISTEN_PID", "7"), names]), []);
    assert_eq!(of(&[]), []);
}

#[test]
fn a_process_of_a_service_is_known_by_its_cgroup() {
    for (cgroups, service) in [
        ("0::/system.slice/mill.service\n", Some("mill.service")),
        ("4:memory:/\n1:name=systemd:/system.slice/mill-plane.service\n0::/\n", Some("mill-plane.service")),
        ("4:memory:/system.slice/other.service\n0::/mill/web-7k2f.1\n", None),
        ("0::/user.slice/user-0.slice/session-1.scope\n", None),
        ("nonsense", None),
    ] {
        assert_eq!(service_in(cgroups).as_deref(), service, "{cgroups}");
    }
}
