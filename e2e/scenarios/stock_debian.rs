//! A laptop installs its own binary on stock Debian 12 and 13, deploys, builds and backs up. The data survives a reboot and a power cut.

use std::fs;

use super::compose::write;
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::servers::address;
use crate::harness::stock::{BOOKWORM, StockServers, TRIXIE, until_output};
use crate::harness::{Context as _, Failed, http, images};

pub(super) const INSTALL: Scenario = Scenario {
    name: "stock_debian",
    setup: ScenarioSetup::Stock(&[("bookworm", BOOKWORM), ("trixie", TRIXIE)], stock_debian),
};

/// A service on each server, in their order.
const SHELLS: [&str; 2] = ["on-bookworm", "on-trixie"];

/// Holds the lock of apt's lists, as cloud-init does, until Mill's installation has met it.
const HOLD_APT_LOCK: &str = r#"systemd-run apt-get update -o APT::Update::Pre-Invoke::='touch /run/locked
    until grep -qs "Could not get lock" /var/tmp/mill.*/errors; do sleep 1; done; exit 1'
until test -e /run/locked; do sleep 1; done"#;

fn stock_debian(mut servers: StockServers) -> Result<(), Failed> {
    install(&servers).or_fail("the installation")?;
    deploy(&servers).or_fail("the deploy")?;
    kernels_do_their_part(&servers)?;
    build(&servers).or_fail("the build on a node")?;
    paths_work(&servers)?;
    servers.all[1].run("firewall-cmd --reload")?;
    paths_work(&servers).or_fail("after a reload of firewalld")?;

    set_note(&servers, "saved")?;
    servers.laptop.ok(&["volume", "backup", "shop/data"])?;
    set_note(&servers, "before the reboot")?;
    for server in &servers.all {
        server.run(
            "touch /run/old; systemd-run --on-active=1 --timer-property=AccuracySec=1s systemctl reboot",
        )?;
    }
    for server in &servers.all {
        until_output("rebooted", || server.run("test -e /run/old || echo rebooted"))?;
    }
    has_note(&servers, "before the reboot")?;
    paths_work(&servers).or_fail("after the reboot")?;

    set_note(&servers, "before the power cut")?;
    servers.all.iter_mut().try_for_each(|server| server.cut_power().and_then(|()| server.power_on()))?;
    has_note(&servers, "before the power cut")?;
    paths_work(&servers).or_fail("after the power cut")?;

    servers.laptop.ok(&["volume", "restore", "shop/data", "--yes"])?;
    has_note(&servers, "saved")?;
    missing_parser_is_reported(&servers)
}

fn install(servers: &StockServers) -> Result<(), Failed> {
    servers.all[0].run(HOLD_APT_LOCK)?;
    servers.laptop.ok(&["init", &servers.all[0].login, &servers.all[1].login, "--yes"])?;
    // The BusyBox that came with the kernel is still there.
    servers
        .all
        .iter()
        .try_for_each(|server| server.run("dpkg-query --status busybox | grep 'ok installed'").map(drop))
}

/// Builds and runs an image on Debian 13, whose AppArmor mediates the builder's user namespace.
fn build(servers: &StockServers) -> Result<(), Failed> {
    let (laptop, registry) =
        (servers.laptop.clone().with_env("MILL_BUILDER", "node"), servers.registry.address());
    images::push_builder(registry)?;
    laptop.ok(&["node", "label", "trixie", "builder=yes"])?;
    laptop.ok(&["settings", &format!("builder={registry}/buildah:1")])?;
    let (directory, compose) = (laptop.home().join("site"), "site/compose.yaml");
    fs::create_dir(&directory).or_fail("the project's directory")?;
    write(&directory.join("Dockerfile"), format!("FROM {registry}/busybox:debian\nRUN uname -r >/kernel\n"))?;
    write(
        &laptop.home().join(compose),
        "services: {built: {build: ., command: sleep 1d, stop_signal: SIGKILL, x-mill: {node: trixie}}}",
    )?;
    laptop.ok(&["up", "--yes", "-f", compose])?;

    let (built_on, kernel) = (shell(servers, "site/built", "cat /kernel")?, servers.all[1].run("uname -r")?);
    expect(built_on.trim() == kernel.trim(), "the image was built on Debian 13", [built_on, kernel])
}

fn missing_parser_is_reported(servers: &StockServers) -> Result<(), Failed> {
    let server = &servers.all[0];
    server.run("mv /sbin/apparmor_parser /root; systemctl restart mill")?;
    until_output("can't load its AppArmor profile", || server.run("mill status || :"))
}

fn deploy(servers: &StockServers) -> Result<(), Failed> {
    let laptop = &servers.laptop;
    write(&laptop.home().join("compose.yaml"), include_str!("stock_debian.yaml"))?;
    write(&laptop.home().join(".env"), format!("REGISTRY={}\n", servers.registry.address()))?;
    laptop.ok(&[
        "up",
        "--allow-mount=on-bookworm=/mnt",
        "--allow-mount=on-trixie=/mnt",
        "--allow-mount=mounter=/media",
    ])?;

    for server in &servers.all {
        let key = server.run("cd .ssh; ssh-keygen -q -t ed25519 -N '' -f id_ed25519; echo StrictHostKeyChecking accept-new >config; cat id_ed25519.pub")?;
        servers.all[0].run(&format!("echo '{key}' >>.ssh/authorized_keys"))?;
    }
    let store = format!("sftp:{}:/srv/store", servers.all[0].login);
    laptop.feed(&["backup", "store", "set", &store, "--passphrase-file", "-"], "correct horse").map(drop)
}

fn kernels_do_their_part(servers: &StockServers) -> Result<(), Failed> {
    for (server, service) in servers.all.iter().zip(SHELLS) {
        let link = server.run("ip -details link show mill0")?;
        expect(link.contains("wireguard"), "the kernel carries the mesh", &link)?;

        server.run("mkdir /mnt/disk; mount -t tmpfs disk /mnt/disk; echo mounted >/mnt/disk/file")?;
        let seen = shell(servers, service, "cat /proc/1/attr/current /proc/self/attr/current /m/disk/file")?;
        expect(
            seen == "mill-default (enforce)\nmill-default (enforce)\nmounted\n",
            "the container is confined, and sees a later mount",
            &seen,
        )?;

        // The tool from the node's BusyBox, a signal and ptrace all work under the profile.
        let script = "sleep 60 & readlink /proc/$!/exe && kill $! && ls /dev/mill/tools-*/busybox";
        servers.laptop.ok(&["debug", service, "--", "sh", "-c", script])?;

        let read = |groups: &str| {
            Ok::<u64, Failed>(
                server
                    .run(&format!("cat /sys/fs/cgroup/{groups}/memory.low"))?
                    .lines()
                    .flat_map(str::parse::<u64>)
                    .sum(),
            )
        };
        for (parent, children) in [("mill", "mill/*"), ("system.slice", "system.slice/mill*")] {
            let protected = [read(parent)?, read(children)?];
            expect(
                protected[0] == protected[1] && protected[0] > 0,
                &format!("{parent} protects its groups' memory"),
                protected,
            )?;
        }
    }

    shell(servers, "mounter", "mkdir /m/own && mount -t tmpfs own /m/own")?;
    servers.all[1].run("mountpoint /media/own").map(drop)
}

/// Tries DNS, the mesh, the way out and the published port, on both servers.
fn paths_work(servers: &StockServers) -> Result<(), Failed> {
    let registry = servers.registry.address();
    for (index, (service, other)) in (0..).zip(SHELLS.iter().zip(SHELLS.iter().rev())) {
        let script = format!(
            "timeout 10 wget -qO- http://{other}/hostname && timeout 10 wget -qO- http://{registry}/v2/"
        );
        until_output("{}", || shell(servers, service, &script))?;
        until_output("on-bookworm", || Ok(http::get((address(index), 80).into(), "/hostname")?.body))?;
    }
    Ok(())
}

fn shell(servers: &StockServers, service: &str, script: &str) -> Result<String, Failed> {
    Ok(servers.laptop.ok(&["exec", service, "--", "sh", "-c", script])?.out)
}

fn set_note(servers: &StockServers, note: &str) -> Result<(), Failed> {
    servers.laptop.ok(&["exec", "db", "redis-cli", "set", "note", note]).map(drop)
}

/// Asks over a Unix socket, which AppArmor mediates apart from the network.
fn has_note(servers: &StockServers, note: &str) -> Result<(), Failed> {
    until_output(note, || {
        Ok(servers.laptop.ok(&["exec", "db", "--", "redis-cli", "-s", "/data/socket", "get", "note"])?.out)
    })
}
