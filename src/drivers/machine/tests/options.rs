//! Tests the options and ceilings of containers with containerd and runc.

use std::fs;
use std::path::PathBuf;
use std::task::Poll;
use std::time::Duration;

use mill_drivers_runtime::containers::{Containers as _, LEASE_EXPIRED, Launch};
use mill_model::spec::{ConfigFile, FileContent, FileEntry, NodeMount, Ulimit};
use mill_model::{Bytes, ContainerOptions, Millicores, Resources};
use rustix::mount::{MountFlags, UnmountFlags, unmount};

use crate::host::{Build, Host, is_v2_alone, output_of, shell, until};

fn file(path: &str, name: &str, text: &str, executable: bool) -> ConfigFile {
    let entry = FileEntry {
        name: name.to_owned(),
        content: FileContent(text.as_bytes().into()),
        executable,
        summary: None,
    };
    ConfigFile { path: path.to_owned(), from: None, entries: vec![entry], image: None }
}

#[tokio::test]
async fn options_reach_the_program() {
    let host = Host::start().await;
    let image = host.image(&Build { name: "web", ..Build::default() }).await;
    let data = tempfile::tempdir().unwrap();
    fs::write(data.path().join("old"), "of the node\n").unwrap();
    let source = data.path().display().to_string();
    let pair = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
    let default = ContainerOptions::default;
    let mount = |read_only| ContainerOptions {
        mounts: vec![NodeMount::new(&source, "/data", read_only)],
        ..default()
    };
    let files =
        vec![file("/etc/app", "a/b", "text\n", false), file("/hook", "", "#!/bin/sh\necho ran\n", true)];
    let limits = [("nofile".to_owned(), Ulimit { soft: Some(100), hard: Some(200) })].into();
    let may_mount =
        "mount -t tmpfs t /dev/shm 2>/dev/null && echo may || echo no; test -c /dev/loop-control && echo all";
    for (options, script, wanted) in [
        (
            ContainerOptions { extra_hosts: pair("db", "10.0.0.9"), ..default() },
            "head -1 /etc/hosts",
            "10.0.0.9 db\n",
        ),
        (ContainerOptions { ulimits: limits, ..default() }, "ulimit -n; ulimit -Hn", "100\n200\n"),
        (
            ContainerOptions { sysctls: pair("kernel.msgmax", "1234"), ..default() },
            "cat /proc/sys/kernel/msgmax",
            "1234\n",
        ),
        (ContainerOptions { groups: vec!["999".to_owned()], ..default() }, "id -G | grep -ow 999", "999\n"),
        (
            ContainerOptions { pids: Some(77), ..default() },
            "cat /sys/fs/cgroup/pids/pids.max /sys/fs/cgroup/pids.max 2>&-",
            "77\n",
        ),
        (ContainerOptions { tty: true, ..default() }, "test -t 0 && echo $TERM >&2", "xterm\r\n"),
        (
            ContainerOptions { init: true, ..default() },
            "trap 'echo $PPID; exit' TERM; kill 1; sleep 20 & wait",
            "1\n",
        ),
        (default(), may_mount, "no\n"),
        (ContainerOptions { privileged: true, ..default() }, may_mount, "may\nall\n"),
        (
            ContainerOptions { files, user: Some("7".to_owned()), ..default() },
            "cat /etc/app/a/b; /hook",
            "text\nran\n",
        ),
        (mount(true), "cat /data/old; touch /data/new 2>&- || echo no", "of the node\nno\n"),
        (mount(false), "touch /data/new && echo made", "made\n"),
    ] {
        let launch =
            Launch { options, mount_roots: vec![source.clone()], ..shell("web-2222.1", &image, script) };
        assert_eq!(output_of(&host, launch).await.0, wanted, "{script}");
    }
    assert!(data.path().join("new").exists(), "the node's files outlive the container");
}

#[tokio::test]
async fn container_ends_with_its_lease_and_only_then() {
    let host = Host::start().await;
    let image = host.image(&Build { name: "web", ..Build::default() }).await;
    let runtime = host.runtime();
    let launch = Launch {
        lease: Some(tokio::time::Instant::now() + Duration::from_secs(600)),
        options: ContainerOptions { user: Some("7".to_owned()), ..ContainerOptions::default() },
        ..shell("web-2222.1", &image, "trap '' TERM; sleep 600")
    };
    runtime.start(&launch).await.unwrap();

    let expiry = tokio::time::Instant::now() + Duration::from_secs(2);
    runtime.extend_lease(&launch.name, expiry).unwrap();
    assert_eq!(runtime.wait(&launch.name).await.unwrap().code, LEASE_EXPIRED);
    assert!(tokio::time::Instant::now() >= expiry);

    let late = Launch { lease: Some(expiry), ..shell("web-3333.1", &image, "echo ran") };
    assert_eq!(output_of(&host, late).await.0, "");
}

/// A tmpfs that is unmounted when the test ends.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(path: PathBuf) -> std::io::Result<Self> {
        fs::create_dir(&path)?;
        rustix::mount::mount("tmpfs", &path, "tmpfs", MountFlags::empty(), None)?;
        Ok(Self(path))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

#[tokio::test]
async fn read_only_mount_covers_submounts_but_not_the_containers_other_mounts() {
    let data = tempfile::tempdir().unwrap();
    let disk = Tmpfs::mount(data.path().join("disk")).unwrap();
    fs::create_dir(disk.0.join("cache")).unwrap();
    let host = Host::start().await;
    let image = host.image(&Build { name: "web", ..Build::default() }).await;
    let source = data.path().display().to_string();
    let mounts = vec![
        NodeMount::new(source.clone(), "/data", true),
        NodeMount::new(format!("{source}/disk/cache"), "/data/disk/cache", false),
    ];
    let options = ContainerOptions { mounts, ..ContainerOptions::default() };
    let script = "cd /data/disk; touch new cache/new 2>&-; find . -type f";
    let launch = Launch { options, mount_roots: vec![source], ..shell("web-2222.1", &image, script) };
    assert_eq!(output_of(&host, launch).await.0, "./cache/new\n");
    fs::write(disk.0.join("new"), "the node can still write").unwrap();
}

#[tokio::test]
async fn kept_writes_outlive_a_run_and_its_links_lead_mill_nowhere() {
    let host = Host::start().await;
    let image = host.image(&Build { name: "web", ..Build::default() }).await;
    let (layer, node) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let outside = node.path().display();
    let options = ContainerOptions { keep_writes: true, ..ContainerOptions::default() };
    for (run, script, wanted) in [
        (1, format!("echo one > /note; ln -sf {outside}/hosts /etc/hosts"), ""),
        (2, "cat /note /etc/hostname".to_owned(), "one\nweb-2222\n"),
    ] {
        let launch = shell(&format!("web-2222.{run}"), &image, &script);
        let launch = Launch { options: options.clone(), layer: Some(layer.path().to_owned()), ..launch };
        assert_eq!(output_of(&host, launch).await.0, wanted);
    }
    assert_eq!(fs::read_dir(node.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn ceilings_hold_and_usage_is_told() {
    let host = Host::start().await;
    let image = host.image(&Build { name: "web", ..Build::default() }).await;
    let runtime = host.runtime();
    let resources = Resources { cpu: Millicores(200), memory: Bytes(32 << 20) };
    let script = "ulimit -t 60; while :; do :; done";
    let busy = Launch { resources, ceilings: resources.into(), ..shell("web-2222.1", &image, script) };
    runtime.start(&busy).await.unwrap();
    runtime.limit_cpu(&busy.name, resources.cpu).await.unwrap();
    let used = async || runtime.usage().await.unwrap()[&busy.name];
    let first = used().await;
    let begun = std::time::Instant::now();
    until("it has used some processor time", async || {
        used().await.cpu_time > first.cpu_time + Duration::from_millis(100)
    })
    .await;
    let used = used().await;
    let share = (used.cpu_time - first.cpu_time).as_secs_f64() / begun.elapsed().as_secs_f64();
    // A fifth of a core; one period of 100 ms may be counted in full.
    assert!(share < 0.6, "used {share} of a core");
    assert!(used.memory.0 > 0 && used.memory.0 < 32 << 20, "{used:?}");
    let group = host.cgroup_parent.trim_start_matches('/');
    let memory = (32 << 20).to_string();
    let limits: &[(&str, &str)] = match is_v2_alone() {
        // Swap is counted by itself there.
        true => &[
            ("memory.max", &memory),
            ("memory.swap.max", "0"),
            ("pids.max", "4096"),
            ("cpu.max", "20000 100000"),
        ],
        false => &[
            ("memory/memory.limit_in_bytes", &memory),
            ("memory/memory.memsw.limit_in_bytes", &memory),
            ("pids/pids.max", "4096"),
            ("cpu/cpu.cfs_quota_us", "20000"),
        ],
    };
    for (file, limit) in limits {
        let (controller, file) = file.split_once('/').unwrap_or((".", file));
        let path = format!("/sys/fs/cgroup/{controller}/{group}/web-2222.1/{file}");
        assert_eq!(fs::read_to_string(&path).unwrap().trim(), *limit, "{path}");
    }
    // JVMs and databases size themselves by this file.
    let file = if is_v2_alone() { "memory.max" } else { "memory/memory.limit_in_bytes" };
    let look = ["cat".to_owned(), format!("/sys/fs/cgroup/{file}")];
    let seen = runtime.exec(&busy.name, &look, Duration::from_secs(20)).await.unwrap();
    assert_eq!(seen.output.trim(), memory, "{seen:?}");
    runtime.remove(&busy.name).await.unwrap();
    assert!(runtime.usage().await.unwrap().is_empty());
    assert!(runtime.limit_cpu(&busy.name, resources.cpu).await.unwrap_err().is_not_found());
}

#[tokio::test]
async fn paused_container_delays_programs_and_is_thawed_by_a_daemon_that_finds_it() {
    let host = Host::start().await;
    let image = host.image(&Build { name: "web", ..Build::default() }).await;
    let launch = shell("web-2222.1", &image, "sleep 100");
    let (runtime, name) = (host.runtime(), &launch.name);
    runtime.start(&launch).await.unwrap();
    let command = ["/bin/sh", "-c", ":"].map(str::to_owned);
    for is_requested_first in [false, true] {
        let mut program = std::pin::pin!(runtime.exec(name, &command, Duration::from_secs(60)));
        if is_requested_first {
            std::future::poll_fn(|context| Poll::Ready(program.as_mut().poll(context).is_pending())).await;
        }
        runtime.pause(name).await.unwrap();
        let early = tokio::time::timeout(Duration::from_millis(500), &mut program).await;
        assert!(early.is_err(), "{is_requested_first}: {early:?}");
        runtime.resume(name).await.unwrap();
        assert_eq!(program.await.unwrap().code, 0);
    }
    runtime.pause(name).await.unwrap();
    runtime.list(&name.alloc).await.unwrap();
    assert!(runtime.resume(name).await.is_err(), "a backup learns that its pause was cut short");
    assert_eq!(runtime.exec(name, &command, Duration::from_secs(60)).await.unwrap().code, 0);
    runtime.remove(name).await.unwrap();
}
