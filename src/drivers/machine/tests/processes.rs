//! Tests the programs of containers that Linux refuses to run, what is left of those that it ran, and where they write.

#![expect(clippy::unwrap_used, reason = "a test that can't set up its host fails")]

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use mill_drivers_runtime::containers::{
    Containers as _, ExecRequest, Launch, Mount, MountOwner, Runtime, Size,
};
use mill_drivers_storage::volumes::EphemeralVolumes as _;
use mill_drivers_volumes::LoopScratch;
use mill_model::{Bytes, ContainerOptions, ImageRef, limits};

use crate::host::{Build, Host, output_of, shell, until};

async fn image(host: &Host) -> ImageRef {
    let layers = &[&[("bin/plain", "text", 0o644)][..]][..];
    host.image(&Build { name: "web", layers, ..Build::default() }).await
}

fn texts(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// The value of `security.capability` that `setcap cap_net_raw+ep` writes.
const NET_RAW_CAPABILITY: &[u8] = &[1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

#[tokio::test]
async fn a_program_that_linux_refuses_says_what_it_lacks() {
    let host = Host::start().await;
    let image = image(&host).await;
    let runtime = host.runtime();
    let volume = host.dir.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    let foreign = [&b"\x7fELF\x02\x01\x01"[..], &[0; 9], &[2, 0, 243, 0], &[0; 100]].concat();
    let busybox = std::fs::read("/bin/busybox").unwrap();
    for (name, bytes) in [
        ("sleep", &busybox[..]),
        ("script", b"exec sleep 1\n"),
        ("windows", b"#!/bin/sh\r\n"),
        ("foreign", &foreign),
    ] {
        let path = volume.join(name);
        std::fs::write(&path, bytes).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::setxattr(volume.join("sleep"), "security.capability", NET_RAW_CAPABILITY, flags).unwrap();
    let mount = Mount {
        source: volume,
        path: "/volume".into(),
        read_only: true,
        owner: MountOwner::Unchanged,
        copies_image: false,
    };
    let run = |argv: &[&str]| Launch {
        command: Some(texts(argv)),
        mounts: vec![mount.clone()],
        ..shell("web-2222.1", &image, "")
    };
    let [largest, large] = [0, 1].map(|more| "x".repeat(limits::EXEC_STRING_BYTES_MAX + more));
    for (argv, said) in [
        (&["/volume/sleep"][..], "it needs the capability NET_RAW, which the container lacks"),
        (&["/volume/script"], "it is a script whose first line doesn't begin with `#!`"),
        (&["/volume/windows"], "its first line ends in a carriage return (Windows line endings)"),
        (&["/volume/foreign"], "it is made for riscv64, and this machine is "),
        (&["sleep", &large], "its arguments and variables are larger than Linux allows"),
    ] {
        let error = runtime.start(&run(argv)).await.unwrap_err();
        let wanted = format!("`{}` can't be run: {said}", argv[0]);
        assert!(error.to_string().starts_with(&wanted), "{error}");
    }
    let may = Launch {
        options: ContainerOptions { cap_add: texts(&["NET_RAW"]), ..Default::default() },
        ..run(&["/volume/sleep", "600"])
    };
    runtime.start(&may).await.unwrap();
    runtime.remove(&may.name).await.unwrap();
    runtime.start(&run(&["sh", "-c", "sleep 600", &largest])).await.unwrap();
    runtime.remove(&may.name).await.unwrap();
}

/// States of the processes in a container, by the kernel's letters: `Z` is a zombie.
async fn states(runtime: &Runtime, service: &Launch) -> String {
    let script =
        "for stat in /proc/[0-9]*/stat; do read -r _ _ state _ < $stat && echo -n $state; done 2>/dev/null";
    let argv = texts(&["sh", "-c", script]);
    runtime.exec(&service.name, &argv, Duration::from_secs(20)).await.unwrap().output
}

#[tokio::test]
async fn what_is_executed_leaves_no_zombie_with_a_program_that_reaps_none() {
    let host = Host::start().await;
    let image = image(&host).await;
    let runtime = host.runtime();
    // `sleep` never waits for children.
    let service = Launch { command: Some(texts(&["sleep", "600"])), ..shell("web-2222.1", &image, "") };
    runtime.start(&service).await.unwrap();
    let count = states(&runtime, &service).await.len();
    let exec = async |script: &str, deadline: u64| {
        let argv = texts(&["sh", "-c", script]);
        runtime.exec(&service.name, &argv, Duration::from_millis(deadline)).await
    };
    // One that ends before what it started, one that is killed at its deadline, and one whose client leaves.
    assert_eq!(exec("sleep 0.3 & exit 3", 20_000).await.unwrap().code, 3);
    exec("sleep 600 & sleep 600", 300).await.unwrap_err();
    for terminal in [None, Some(Size { columns: 80, rows: 24 })] {
        let argv = texts(&["sh", "-c", "sleep 600 & sleep 600"]);
        drop(
            runtime
                .attach(
                    &service.name,
                    &ExecRequest { argv, terminal, has_tools: false, overrides: Default::default() },
                )
                .await
                .unwrap(),
        );
    }
    until("only the service and those who look are there", async || {
        let states = states(&runtime, &service).await;
        states.len() == count && !states.contains('Z')
    })
    .await;
    runtime.remove(&service.name).await.unwrap();
}

#[tokio::test]
async fn a_container_with_a_disk_limit_fills_its_own_layer_and_not_the_nodes_disk() {
    let host = Host::start().await;
    let image = image(&host).await;
    let scratch = LoopScratch::new(host.dir.path().join("scratch"));
    let alloc = "web-2222".parse().unwrap();
    let script = "cat /bin/plain; dd if=/dev/zero of=/big bs=1M count=40 2>/dev/null; echo $?; test -e /old && echo old; : > /old";
    for run in ["web-2222.1", "web-2222.2"] {
        let layer = Some(scratch.make_layer(&alloc, Some(Bytes(16 << 20))).await.unwrap());
        let (output, exit) = output_of(&host, Launch { layer, ..shell(run, &image, script) }).await;
        assert_eq!((output.as_str(), exit.code), ("text1\n", 0), "each run begins with the image's files");
    }
    let runtime = host.runtime();
    let writer = shell("web-2222.3", &image, "dd if=/dev/zero of=/big bs=1M count=8 2>/dev/null; sleep 600");
    runtime.start(&writer).await.unwrap();
    until("its disk use is told", async || {
        runtime.disk_use().await.get(&writer.name).is_some_and(|used| used.0 >= 8 << 20)
    })
    .await;
    runtime.remove(&writer.name).await.unwrap();
    scratch.remove(&alloc).await.unwrap();
}
