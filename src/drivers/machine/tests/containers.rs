//! Tests what a container may do and see, from inside a real one.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_drivers_runtime::containers::managed_containerd::{ManagedContainerd, OwnConfig, OwnError};
use mill_drivers_runtime::containers::{
    ContainerError, Containers as _, Launch, Mount, MountOwner, Signal, StartError, TargetError,
};
use mill_drivers_system::cgroups::Oom;
use mill_model::{Bytes, ContainerOptions, ExecErrorKind, ImageRef, Millicores, Resources, Timings};

use crate::host::{Build, Host, LINK, as_user, is_v2_alone, output_of, shell, until};

const PASSWD: &str = "root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n";
const GROUP: &str = "root:x:0:\nextra:x:2000:app\n";

async fn image(host: &Host) -> ImageRef {
    host.image(&Build {
        name: "web",
        layers: &[
            &[("etc/passwd", PASSWD, 0o644), ("etc/group", GROUP, 0o644)],
            &[("bin/bad-script", "#!/bin/bash\n", 0o755), ("bin/plain", "text", 0o644)],
        ],
        config: &[
            "--config.env",
            "FROM_IMAGE=1",
            "--config.stopsignal",
            "SIGINT",
            "--config.workingdir",
            "/made/here",
        ],
        ..Build::default()
    })
    .await
}

fn texts(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[tokio::test]
async fn a_container_is_what_its_launch_and_its_image_say() {
    let host = Host::start().await;
    let image = image(&host).await;
    let script = "id -u; id -g; id -G; pwd; echo $FROM_IMAGE $PORT $HOME $HOSTNAME; cat /proc/sys/kernel/hostname; tail -n 1 /etc/hosts; \
                  grep -E '^(NoNewPrivs|Seccomp|CapEff|CapBnd):' /proc/self/status; echo $$; grep /dev/shm /proc/mounts | grep -o 'size=[0-9]*k'";
    let launch = Launch {
        options: ContainerOptions { shm_size: Some(Bytes(256 << 20)), ..as_user("app") },
        env: vec![("PORT".into(), "20001".into())],
        ..shell("web-2222.1", &image, script)
    };
    let (output, exit) = output_of(&host, launch).await;
    let wanted = "1000\n1001\n1001 2000\n/made/here\n1 20001 /home/app web-2222\nweb-2222\n10.9.8.7 web-2222\n\
                  CapEff:\t0000000000000000\nCapBnd:\t00000000a80405fb\nNoNewPrivs:\t1\nSeccomp:\t2\n1\nsize=262144k\n";
    // Docker's set is a80425fb; NET_RAW is 0x2000.
    let sorted = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    assert_eq!((sorted(&output), exit.code), (sorted(wanted), 0), "{output}");
}

#[tokio::test]
async fn the_root_is_read_only_when_asked_and_dangerous_calls_and_files_are_out_of_reach() {
    let host = Host::start().await;
    let image = image(&host).await;
    let script = "touch /x && echo root-written; touch /tmp-vol/x && echo volume-written; touch /ro/x && echo ro-written; \
                  echo 1 > /proc/sys/kernel/panic && echo sys-written; cat /proc/kcore | dd bs=1 count=1 2>/dev/null | wc -c; \
                  busybox mount -t tmpfs none /tmp-vol && echo mounted; busybox unshare -m true && echo unshared; \
                  mkdir /sys/fs/cgroup/memory/x && echo cgroup-written; busybox ls /sys/class/net | grep -c lo";
    let volume = host.dir.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    let mount = |path: &str, read_only| Mount {
        source: volume.clone(),
        path: path.into(),
        read_only,
        owner: MountOwner::Unchanged,
        copies_image: false,
    };
    let launch = Launch {
        options: ContainerOptions { read_only_root: true, ..Default::default() },
        mounts: vec![mount("/tmp-vol", false), mount("/ro", true)],
        ..shell("web-2222.1", &image, &format!("{{ {script}; }} 2>/dev/null"))
    };
    let (output, _) = output_of(&host, launch).await;
    assert_eq!(output, "volume-written\n0\n1\n");
    assert!(volume.join("x").exists());
}

#[tokio::test]
async fn names_can_be_changed_from_inside_and_a_volume_belongs_to_the_program() {
    let host = Host::start().await;
    let image = image(&host).await;
    let volume = |name: &str, owner| {
        let source = host.dir.path().join(name);
        std::fs::create_dir(&source).unwrap();
        Mount { source, path: format!("/{name}"), read_only: false, owner, copies_image: false }
    };
    let script = "busybox sed -i 's/web-2222/renamed/' /etc/hosts; busybox tail -n 1 /etc/hosts; cat /etc/hostname; \
                  busybox stat -c '%U %a' /etc /etc/hosts /scratch /other";
    let launch = Launch {
        mounts: vec![volume("scratch", MountOwner::Program), volume("other", MountOwner::Unchanged)],
        ..shell("web-2222.1", &image, script)
    };
    let (output, _) = output_of(&host, launch.clone()).await;
    assert_eq!(output, "10.9.8.7 renamed\nweb-2222\nroot 755\nroot 644\nroot 755\nroot 755\n");
    let script = "busybox chmod 700 /scratch && touch /scratch/x; busybox stat -c '%U %a' /scratch /other; \
                  { echo x >> /etc/hosts; } 2>/dev/null";
    let app =
        Launch { options: as_user("app"), mounts: launch.mounts, ..shell("web-2222.2", &image, script) };
    let (output, exit) = output_of(&host, app).await;
    assert_eq!(output, "app 700\nroot 755\n");
    assert_ne!(exit.code, 0, "the hosts file is root's");
}

#[tokio::test]
async fn signals_memory_and_exit_codes_are_told_apart() {
    let host = Host::start().await;
    let image = image(&host).await;
    let runtime = host.runtime();
    let (_, exit) = output_of(&host, shell("web-2222.1", &image, "exit 42")).await;
    assert_eq!((exit.code, exit.signal, exit.oom), (42, None, None));

    let told = host.dir.path().join("told");
    std::fs::create_dir(&told).unwrap();
    let mount = Mount {
        source: told.clone(),
        path: "/told".into(),
        read_only: false,
        owner: MountOwner::Unchanged,
        copies_image: false,
    };
    let script = "trap 'exit 5' INT; : > /told/trap; while :; do sleep 0.02; done";
    let sleeper = Launch { mounts: vec![mount], ..shell("web-2222.2", &image, script) };
    runtime.start(&sleeper).await.unwrap();
    let signal = runtime.stop_signal(&sleeper.name).await.unwrap();
    assert_eq!(signal.to_string(), "SIGINT", "the image's");
    // A first process without a trap ignores the signal, and one that is in it already ends otherwise at a second.
    until("the trap is set", async || told.join("trap").exists()).await;
    runtime.signal(&sleeper.name, signal).await.unwrap();
    let exit = runtime.wait(&sleeper.name).await.unwrap();
    assert_eq!((exit.code, exit.signal), (5, None));
    assert!(runtime.signal(&sleeper.name, Signal::TERM).await.unwrap_err().is_not_found(), "it has ended");
    runtime.remove(&sleeper.name).await.unwrap();

    let killed = shell("web-2222.3", &image, "sleep 600");
    runtime.start(&killed).await.unwrap();
    runtime.signal(&killed.name, Signal::KILL).await.unwrap();
    let exit = runtime.wait(&killed.name).await.unwrap();
    assert_eq!((exit.code, exit.signal, exit.oom), (137, Some(9), None));
    runtime.remove(&killed.name).await.unwrap();

    let resources = Resources { cpu: Millicores(1000), memory: Bytes(16 << 20) };
    let script = "exec dd if=/dev/zero of=/dev/null bs=64M count=1";
    let hog = Launch { resources, ceilings: resources.into(), ..shell("web-2222.4", &image, script) };
    runtime.start(&hog).await.unwrap();
    let exit = runtime.wait(&hog.name).await.unwrap();
    assert_eq!((exit.code, exit.signal, exit.oom.unwrap().whose), (137, Some(9), Oom::Ceiling));
    let list = runtime.list(&hog.name.alloc).await.unwrap();
    assert_eq!(
        list[0].state,
        mill_drivers_runtime::containers::State::Ended(exit),
        "also for who asks later"
    );
    runtime.remove(&hog.name).await.unwrap();
}

#[tokio::test]
async fn what_cannot_start_says_why_and_leaves_nothing() {
    let host = Host::start().await;
    let image = image(&host).await;
    let runtime = host.runtime();
    let before = host.traces();
    let plain = shell("web-2222.1", &image, "true");
    let run = |argv: &[&str]| Launch { command: Some(texts(argv)), ..plain.clone() };
    let volume = Mount {
        source: host.dir.path().to_owned(),
        path: "/volume".into(),
        read_only: true,
        owner: MountOwner::Unchanged,
        copies_image: false,
    };
    let absent: ImageRef = image.pinned(format!("sha256:{}", "0".repeat(64)).parse().unwrap());
    let command = |error: &StartError| match error {
        StartError::NoSuchCommand { command, reason } => Some((command.clone(), reason.kind)),
        _ => None,
    };
    use ExecErrorKind::{Interpreter, NotExecutable, NotFound};
    let commands = [
        (run(&["nope"]), "nope", NotFound),
        (run(&["/etc/nope"]), "/etc/nope", NotFound),
        (run(&["plain"]), "plain", NotExecutable),
        (run(&["/etc"]), "/etc", NotExecutable),
        (run(&["bad-script"]), "bad-script", Interpreter),
        // By the first process's own word.
        (Launch { mounts: vec![volume.clone()], ..run(&["nope"]) }, "nope", NotFound),
        (Launch { mounts: vec![volume.clone()], ..run(&["/volume/nope"]) }, "/volume/nope", NotFound),
        (
            Launch { mounts: vec![volume], ..run(&["/volume/config.toml"]) },
            "/volume/config.toml",
            NotExecutable,
        ),
    ];
    for (launch, program, reason) in commands {
        let error = runtime.start(&launch).await.unwrap_err();
        assert_eq!(command(&error), Some((program.to_owned(), reason)), "{error:?}");
        assert!(error.is_permanent());
    }
    let error = runtime.start(&Launch { options: as_user("nobody"), ..plain.clone() }).await.unwrap_err();
    assert!(matches!(&error, StartError::NoSuchUser { user } if user == "nobody"), "{error:?}");
    let error = runtime.start(&Launch { image: absent, ..plain.clone() }).await.unwrap_err();
    assert!(matches!(error, StartError::NoImage { .. }), "{error:?}");
    let error = runtime
        .start(&Launch {
            options: ContainerOptions { devices: texts(&["/dev/nope"]), ..Default::default() },
            ..plain.clone()
        })
        .await
        .unwrap_err();
    assert!(matches!(error, StartError::NoSuchDevice { .. }), "{error:?}");
    let error = runtime
        .start(&Launch {
            options: ContainerOptions { cap_add: texts(&["NOPE"]), ..Default::default() },
            ..plain.clone()
        })
        .await
        .unwrap_err();
    assert!(matches!(error, StartError::Spec(_)), "{error:?}");
    let missing = Mount {
        source: "/no/such/source".into(),
        path: "/x".into(),
        read_only: true,
        owner: MountOwner::Unchanged,
        copies_image: false,
    };
    let error = runtime.start(&Launch { mounts: vec![missing], ..plain.clone() }).await.unwrap_err();
    let failure = mill_model::Failure::from(&error);
    assert!(failure.to_string().contains("/no/such/source"), "{failure}");
    host.until_nothing_but(&before).await;
    assert_eq!(runtime.leftovers(&BTreeSet::new()).await.unwrap(), BTreeSet::new());
}

#[tokio::test]
async fn an_image_whose_dev_is_a_link_is_refused_and_writes_nothing_on_the_node() {
    let host = Host::start().await;
    let outside = host.dir.path().join("outside");
    std::fs::create_dir(&outside).unwrap();
    let outside = outside.to_str().unwrap();
    let image = async |name, links: &[(&str, &str, u32)]| {
        host.image(&Build { name, layers: &[links], ..Build::default() }).await
    };
    let hostile = image("hostile", &[("dev", outside, LINK)]).await;
    let error = host.runtime().start(&shell("web-2222.1", &hostile, "true")).await.unwrap_err();
    let wanted = TargetError::Link { path: "/dev".into(), target: outside.into() };
    assert!(matches!(&error, StartError::Target(error) if *error == wanted), "{error:?}");
    assert_eq!(std::fs::read_dir(outside).unwrap().count(), 0);

    let usual = [("etc/resolv.conf", "../run/resolv.conf", LINK), ("etc/hosts", "/run/names/hosts", LINK)];
    let usual = image("usual", &usual).await;
    let (output, _) = output_of(&host, shell("web-2222.1", &usual, "cat /etc/hosts")).await;
    assert!(output.ends_with("10.9.8.7 web-2222\n"), "{output}");
}

#[tokio::test]
async fn programs_are_executed_inside_with_their_output_bounded_and_killed_at_the_deadline() {
    let host = Host::start().await;
    let image = image(&host).await;
    let runtime = host.runtime();
    let service = Launch { options: as_user("app"), ..shell("web-2222.1", &image, "sleep 600") };
    runtime.start(&service).await.unwrap();
    let exec = async |script: &str, deadline: Duration| {
        runtime.exec(&service.name, &texts(&["sh", "-c", script]), deadline).await
    };
    let long = Duration::from_secs(20);
    let outcome = exec("echo out; echo err >&2; id -u; exit 3", long).await.unwrap();
    assert_eq!(outcome.code, 3);
    assert!(["out", "err", "1000"].iter().all(|word| outcome.output.contains(word)), "{outcome:?}");
    let outcome = exec("dd if=/dev/zero bs=1000 count=300 2>/dev/null; echo the end", long).await.unwrap();
    assert!(outcome.output.len() <= 4096 && outcome.output.ends_with("the end\n"));

    let error = exec("sleep 60123 & sleep 60124", Duration::from_millis(300)).await.unwrap_err();
    assert!(matches!(error, ContainerError::ExecDeadline { .. }), "{error:?}");
    // An init process that doesn't reap its children leaves zombies. They have no command line.
    until("what the check started is dead", async || !runs("sleep 60123") && !runs("sleep 60124")).await;
    let error = runtime.exec(&service.name, &texts(&["nope"]), long).await.unwrap_err();
    assert!(
        matches!(&error, ContainerError::NoSuchCommand { command, .. } if command == "nope"),
        "{error:?}"
    );
    // A shell says the same of a program that it doesn't find, and that is the shell's own end.
    assert_eq!(exec("nope", long).await.unwrap().code, 127);
    assert_eq!(std::fs::read_dir(host.dir.path().join("run/exec")).unwrap().count(), 0);
    runtime.remove(&service.name).await.unwrap();
    assert!(exec("true", long).await.unwrap_err().is_not_found());
}

/// Returns true if any process has these words in its command line.
fn runs(words: &str) -> bool {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut lines = processes.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
    lines.any(|line| line.replace('\0', " ").contains(words))
}

#[tokio::test]
async fn a_program_that_outlives_its_deadline_or_whoever_asked_leaves_nothing() {
    let host = Host::start().await;
    let image = image(&host).await;
    let runtime = host.runtime();
    let service = shell("web-2222.1", &image, "sleep 600");
    runtime.start(&service).await.unwrap();
    let sleeps = texts(&["sleep", "61234"]);
    let seen = || std::fs::read_dir(host.dir.path().join("run/exec")).unwrap().flatten().next();
    // The first is left while it runs, and tells how the others are called.
    let asked = tokio::spawn({
        let (runtime, name, sleeps) = (runtime.clone(), service.name.clone(), sleeps.clone());
        async move { runtime.exec(&name, &sleeps, Duration::from_secs(600)).await }
    });
    until("the program runs", async || runs("sleep 61234")).await;
    let fifo = seen().unwrap().file_name().into_string().unwrap();
    let prefix = fifo.strip_prefix("web-2222.1-").unwrap().strip_suffix('0').unwrap().to_owned();
    asked.abort();
    // Deadlines that come before it is made, while it is, while it is started, and while it runs.
    let deadlines = [0, 1, 2, 4, 7, 10, 15, 20, 30, 50, 100, 200];
    for millis in deadlines {
        let error = runtime.exec(&service.name, &sleeps, Duration::from_millis(millis)).await.unwrap_err();
        assert!(matches!(error, ContainerError::ExecDeadline { .. }), "{millis} ms: {error:?}");
    }
    until("nothing runs any more", async || !runs("sleep 61234") && seen().is_none()).await;
    for count in 0..=deadlines.len() {
        let id = format!("{prefix}{count}");
        let mut ctr = std::process::Command::new("ctr");
        ctr.arg("--address").arg(host.socket()).args(["--namespace", "mill", "tasks", "delete", "--exec-id"]);
        let output = ctr.args([&id, "web-2222.1"]).output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && told.contains("not found"), "{id} is remembered: {told}");
    }
    runtime.remove(&service.name).await.unwrap();
}

#[tokio::test]
async fn whatever_a_crash_leaves_is_found_by_name_and_removed() {
    let host = Host::start().await;
    let image = image(&host).await;
    let runtime = host.runtime();
    let before = host.traces();
    // A container that runs on, one whose shim was killed, and what is left when only parts were made.
    let running = shell("web-2222.1", &image, "sleep 600");
    let orphan = shell("web-2222.2", &image, "sleep 600");
    runtime.start(&running).await.unwrap();
    let known_shims = host.shims();
    runtime.start(&orphan).await.unwrap();
    let shim = host.shims().into_iter().find(|pid| !known_shims.contains(pid)).unwrap();
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(shim).unwrap(),
        rustix::process::Signal::KILL,
    )
    .unwrap();
    for controller in if is_v2_alone() { ["."].as_slice() } else { &["memory", "unified"] } {
        std::fs::create_dir(format!("/sys/fs/cgroup/{controller}{}/web-3333.1", host.cgroup_parent)).unwrap();
    }
    std::fs::create_dir(host.dir.path().join("run/runc/mill/web-4444.7")).unwrap();
    let bundle = host.dir.path().join("state/io.containerd.runtime.v2.task/mill/web-5555.1");
    std::fs::create_dir(&bundle).unwrap();

    let restarted = host.runtime();
    let known = [running.name.clone()].into();
    let leftovers = restarted.leftovers(&known).await.unwrap();
    let names: Vec<String> = leftovers.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["web-2222.2", "web-3333.1", "web-4444.7", "web-5555.1"]);
    for name in &leftovers {
        restarted.remove(name).await.unwrap();
    }
    assert_eq!(restarted.leftovers(&known).await.unwrap(), BTreeSet::new());
    assert!(!bundle.exists());
    // The name can be used again, also over a container that runs.
    restarted.start(&shell("web-4444.7", &image, "sleep 600")).await.unwrap();
    restarted.start(&shell("web-4444.7", &image, "sleep 600")).await.unwrap();
    for name in restarted.leftovers(&BTreeSet::new()).await.unwrap() {
        restarted.remove(&name).await.unwrap();
    }
    host.until_nothing_but(&before).await;
}

#[tokio::test]
async fn an_own_containerd_is_started_once_found_again_and_leaves_containers_alone() {
    let mut host = Host::start().await;
    host.kill_containerd();
    let dir = host.dir.path();
    let config = OwnConfig { root: dir.join("root"), state: dir.join("own") };
    let timings = std::sync::Arc::new(Timings::default());
    let own = ManagedContainerd::ensure(&config, timings.clone()).await.unwrap();
    assert!(own.was_started());
    let session = rustix::process::getsid(rustix::process::Pid::from_raw(own.pid().cast_signed())).unwrap();
    assert_eq!(session.as_raw_nonzero().get(), own.pid().cast_signed(), "a session of its own");

    let again = ManagedContainerd::ensure(&config, timings.clone()).await.unwrap();
    assert_eq!((again.pid(), again.was_started()), (own.pid(), false));
    again.stop().await.unwrap();
    own.ended().await.unwrap();
    let third = ManagedContainerd::ensure(&config, timings.clone()).await.unwrap();
    assert!(third.was_started() && third.pid() != own.pid());
    assert_eq!(third.socket(), own.socket());

    std::fs::remove_dir_all(&config.root).unwrap();
    let fourth = ManagedContainerd::ensure(&config, timings).await.unwrap();
    assert!(fourth.was_started(), "one whose files are gone can store nothing");
    third.ended().await.unwrap();
    assert!(config.root.join("io.containerd.metadata.v1.bolt/meta.db").exists());
    fourth.stop().await.unwrap();
}

#[tokio::test]
async fn an_own_containerd_that_does_not_answer_is_not_left_running() {
    let dir = tempfile::Builder::new().prefix("mill-t").tempdir().unwrap();
    let config = OwnConfig { root: dir.path().join("root"), state: dir.path().join("own") };
    // No containerd answers as fast.
    let hasty = Timings { runtime_deadline: Duration::from_millis(1), ..Timings::default() };
    let error = ManagedContainerd::ensure(&config, std::sync::Arc::new(hasty)).await.unwrap_err();
    assert!(matches!(error, OwnError::Silent { .. }), "{error:?}");
    assert!(config.state.join("containerd.pid").exists(), "it was started");
    until("it has ended", async || ManagedContainerd::find(&config).unwrap().is_none()).await;
    let line = format!("--config {}", config.state.display());
    until("nothing of it runs", async || !runs(&line)).await;
}

#[tokio::test]
async fn a_shim_that_containerd_has_lost_is_ended_and_that_of_another_machine_is_not() {
    const SHIM: &str =
        "exec -a containerd-shim-runc-v2 perl -e 'sleep 600' -- -namespace mill -id $1 -address $0";
    let host = Host::start().await;
    let runtime = host.runtime();
    let socket = runtime.containerd().socket();
    let start = |script: &str, id: &str| {
        let mut command = std::process::Command::new("unshare");
        command.args(["--mount", "bash", "-c", script]).arg(socket).arg(id).spawn().unwrap()
    };
    // Its containerd has a socket of the same name.
    let other = format!("mount -t tmpfs none $(dirname $0) && touch $0 && {SHIM}");
    let (mut lost, mut other) = (start(SHIM, "web-2222.1"), start(&other, "web-3333.1"));
    for pid in [lost.id(), other.id()] {
        let line = format!("/proc/{pid}/cmdline");
        until("it is called so", async || std::fs::read(&line).unwrap().starts_with(b"containerd-shim"))
            .await;
    }
    let left = BTreeSet::from(["web-2222.1".parse().unwrap()]);
    assert_eq!(runtime.leftovers(&BTreeSet::new()).await.unwrap(), left);
    for name in &left {
        runtime.remove(name).await.unwrap();
    }
    assert!(!lost.wait().unwrap().success());
    assert_eq!(runtime.leftovers(&BTreeSet::new()).await.unwrap(), BTreeSet::new());
    assert_eq!(other.try_wait().unwrap(), None);
    other.kill().unwrap();
    other.wait().unwrap();
}
