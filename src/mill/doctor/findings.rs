//! Judges the results of inspecting a machine.

use std::path::Path;

use mill_api::doctor::{Check, Finding};
use mill_cli::ui::memory;
use mill_drivers_network::datapath::Mode;
use mill_drivers_system::host::Disk;
use mill_drivers_system::sockets::Listener;
use mill_model::{Bytes, mesh};

use super::host::{Answers, Cgroups, Host};
use super::{abstracts, firewall, mirrors, private_mode, units, upkeep};

/// The first with `PIDFD_NONBLOCK`, by which Mill waits for its own containerd. Containers need `openat2` (5.6).
const KERNEL_MIN: (u64, u64) = (5, 10);
/// Oldest version of containerd that Mill supports (docs/architecture.md).
const CONTAINERD_MIN: (u64, u64) = (1, 6);
/// The first with cgroup v2 that isn't experimental.
const RUNC_MIN: (u64, u64) = (1, 0);
/// Less than an image and its logs need.
const DISK_MIN: Bytes = Bytes(512 << 20);
/// Less than a handful of images needs.
const DISK_GOOD: Bytes = Bytes(5 << 30);
/// An unpacked image has tens of thousands of files.
const INODES_GOOD: u64 = 100_000;

/// One finding per check, each with its fix unless all is well.
pub(super) fn judge(host: &Host) -> Vec<Finding> {
    let mut findings = vec![
        root(host.is_root),
        kernel(&host.kernel),
        program(Check::Containerd, host.containerd.as_ref(), CONTAINERD_MIN),
        program(Check::Runc, host.runc.as_ref(), RUNC_MIN),
        cgroups(&host.cgroups),
        overlay(host.overlay),
        volumes(host.mkfs, host.loops),
        disk(host.disk.as_ref()),
    ];
    let is_used = host.open_files.is_some();
    findings.extend(host.socket.as_ref().map(|(path, answers)| socket(path, *answers, is_used)));
    findings.push(port(host.port.0, &host.port.1));
    findings.push(mapping(&host.mapping));
    findings.push(upkeep::pool(&host.pool));
    findings.extend(units::judge(host.units.as_ref()));
    findings.extend(host.open_files.map(upkeep::open_files));
    findings.push(upkeep::swap(host.swap));
    findings.push(upkeep::clock(host.clock));
    findings.push(mesh_port(&host.mesh_port, host.has_mesh));
    // A daemon that runs has its mesh, unless the cluster does without.
    let does_without_mesh = host.open_files.is_some() && !host.has_mesh && host.is_member;
    let iptables =
        host.iptables.as_ref().and_then(|rules| firewall::judge_iptables(rules, does_without_mesh));
    findings.push(iptables.unwrap_or_else(|| firewall::judge(host.firewall, does_without_mesh)));
    findings.push(private_mode::judge(host));
    findings.push(mirrors::judge(host.mirrors));
    findings.push(web_ports(&host.web_ports));
    findings.push(abstracts::judge(&host.abstracts));
    findings
}

fn root(is_root: bool) -> Finding {
    match is_root {
        true => Finding::ok(Check::Root, "yes"),
        false => Finding::warn(
            Check::Root,
            "not root: the daemon requires root, and some checks are incomplete",
            "run it with sudo",
        ),
    }
}

fn kernel(release: &str) -> Finding {
    let (major, minor) = KERNEL_MIN;
    match version_in(release) {
        Some(version) if version >= KERNEL_MIN => Finding::ok(Check::Kernel, release),
        Some(_) => {
            Finding::fail(Check::Kernel, release, format!("upgrade to Linux {major}.{minor} or later"))
        }
        None => Finding::warn(
            Check::Kernel,
            format!("{release}: not a version"),
            format!("Linux {major}.{minor} or later is known to work"),
        ),
    }
}

fn program(check: Check, said: Option<&Result<String, String>>, min: (u64, u64)) -> Finding {
    let said = match said {
        Some(Ok(said)) => said,
        Some(Err(failure)) => return Finding::fail(check, failure, "install its package again"),
        None => return Finding::fail(check, "not found in PATH", check.advice().todo),
    };
    match said.split_whitespace().find_map(version_in) {
        Some(version) if version >= min => Finding::ok(check, said),
        Some(_) => Finding::fail(check, said, format!("upgrade to {}.{} or later", min.0, min.1)),
        None => Finding::warn(
            check,
            format!("{said}: no version number found"),
            format!("{}.{} or later is needed", min.0, min.1),
        ),
    }
}

/// Two numbers with a dot between, at the beginning: `v1.7.24`, `1.6.20~ds1`, `6.1.0-18-amd64`.
pub(super) fn version_in(word: &str) -> Option<(u64, u64)> {
    let word = word.strip_prefix('v').unwrap_or(word);
    let (major, rest) = word.split_once('.')?;
    let minor: String = rest.chars().take_while(char::is_ascii_digit).collect();
    Some((major.parse().ok()?, minor.parse().ok()?))
}

fn cgroups(cgroups: &Cgroups) -> Finding {
    let fix = Check::Cgroups.advice().todo;
    let controllers = |list: &[String]| {
        let missing: Vec<&str> = ["cpu", "memory", "pids"]
            .into_iter()
            .filter(|need| !list.iter().any(|have| have == need))
            .collect();
        missing.join(", ")
    };
    let (layout, all) = match (&cgroups.v2, cgroups.v1.is_empty()) {
        (None, true) => return Finding::fail(Check::Cgroups, "not mounted", fix),
        (Some(_), true) => ("v2", cgroups.v2_controllers.clone()),
        (Some(_), false) => ("hybrid", [cgroups.v1.clone(), cgroups.v2_controllers.clone()].concat()),
        (None, false) => ("v1", cgroups.v1.clone()),
    };
    match controllers(&all) {
        missing if missing.is_empty() => Finding::ok(Check::Cgroups, layout),
        missing => Finding::fail(
            Check::Cgroups,
            format!("{layout}, without {missing}: container limits can't be enforced"),
            "boot without `cgroup_disable`, and with `cgroup_enable=memory` where the kernel asks for it",
        ),
    }
}

fn overlay(known: bool) -> Finding {
    match known {
        true => Finding::ok(Check::Overlayfs, "supported by the kernel"),
        false => Finding::fail(
            Check::Overlayfs,
            "not available in the kernel",
            "run `modprobe overlay`, and add the module to /etc/modules",
        ),
    }
}

fn disk(disk: Option<&Disk>) -> Finding {
    let Some(disk) = disk else {
        return Finding::warn(
            Check::Disk,
            "free space can't be measured",
            "check that the data directory's parent exists and is readable",
        );
    };
    let what = format!("{} of {} free at {}", memory(disk.free), memory(disk.size), disk.path.display());
    let fix = Check::Disk.advice().todo;
    match disk.free {
        free if free < DISK_MIN => Finding::fail(Check::Disk, what, fix),
        free if free < DISK_GOOD => Finding::warn(Check::Disk, what, fix),
        _ if disk.inodes_free > 0 && disk.inodes_free < INODES_GOOD => {
            Finding::warn(Check::Disk, format!("{what}, but only {} free inodes", disk.inodes_free), fix)
        }
        _ => Finding::ok(Check::Disk, what),
    }
}

/// Checks the tools that volumes are made with (drivers::volumes).
fn volumes(mkfs: bool, loops: bool) -> Finding {
    match (mkfs, loops) {
        (true, true) => Finding::ok(Check::Volumes, "can be created"),
        (false, _) => Finding::warn(
            Check::Volumes,
            "mkfs.ext4 not found: volumes with a size can't be mounted",
            "`apt-get install e2fsprogs`",
        ),
        (true, false) => Finding::warn(
            Check::Volumes,
            "no loop devices: volumes with a size can't be mounted",
            "run `modprobe loop`, and add the module to /etc/modules",
        ),
    }
}

fn socket(path: &Path, answers: Answers, is_used: bool) -> Finding {
    let (check, path) = (Check::ContainerdSocket, path.display());
    match answers {
        Answers::Yes => Finding::ok(check, format!("{path} answers")),
        Answers::No if is_used => Finding::fail(
            check,
            format!("{path} is unreachable: containers keep running, but none can be started or stopped"),
            "run `systemctl start containerd`; a Mill-managed containerd restarts automatically",
        ),
        Answers::Silent => Finding::fail(
            check,
            format!(
                "{path} accepts connections but doesn't answer: containers keep running, but none \
                 can be started or stopped"
            ),
            "run `systemctl restart containerd`; containers keep running",
        ),
        Answers::No => Finding::warn(
            check,
            format!("{path} is unreachable"),
            "run `systemctl start containerd`; `mill dev` and `--containerd own` start their own containerd",
        ),
        Answers::Forbidden => Finding::warn(
            check,
            format!("{path} exists, but requires root"),
            "run this command with sudo to check it",
        ),
    }
}

/// The API's port must be free, or Mill's.
fn port(port: u16, holder: &Result<Option<Listener>, String>) -> Finding {
    let check = Check::ApiPort;
    match holder {
        Ok(None) => Finding::ok(check, format!("{port} is free")),
        Ok(Some(holder)) if is_mill(holder) => Finding::ok(check, format!("{port} is held by mill")),
        Ok(Some(holder)) => Finding::fail(
            check,
            format!("{port} is held by {holder}"),
            "stop it, or give the API another port with `--listen`",
        ),
        Err(why) => Finding::warn(check, why.clone(), "is /proc mounted?"),
    }
}

/// The mesh's port must be free, or Mill's: other nodes look for it nowhere else.
fn mesh_port(holder: &Result<Option<Listener>, String>, has_mesh: bool) -> Finding {
    let check = Check::MeshPort;
    match holder {
        Ok(None) => Finding::ok(check, format!("{} is free", mesh::PORT)),
        Ok(Some(holder)) if is_mill(holder) => Finding::ok(check, format!("{} is held by mill", mesh::PORT)),
        // The kernel's own sockets belong to no process.
        Ok(Some(Listener { process: None, .. })) if has_mesh => {
            Finding::ok(check, format!("{} is held by {}", mesh::PORT, mesh::INTERFACE))
        }
        Ok(Some(holder)) => {
            Finding::warn(check, format!("{} is held by {holder}", mesh::PORT), check.advice().todo)
        }
        Err(why) => Finding::warn(check, why.clone(), "is /proc mounted?"),
    }
}

/// Checks the ports of websites. They aren't needed without routes.
fn web_ports(holders: &Result<Vec<Listener>, String>) -> Finding {
    let check = Check::WebPorts;
    match holders {
        Ok(holders) => match holders.iter().find(|holder| !is_mill(holder)) {
            Some(other) => {
                Finding::warn(check, format!("{} is held by {other}", other.port), check.advice().todo)
            }
            None if holders.is_empty() => Finding::ok(check, "80 and 443 are free"),
            None => Finding::ok(check, "held by mill"),
        },
        Err(why) => Finding::warn(check, why.clone(), "is /proc mounted?"),
    }
}

fn is_mill(holder: &Listener) -> bool {
    holder.process.as_ref().is_some_and(|process| process.name == "mill")
}

/// Without the kernel's help Mill works, but not any image does.
fn mapping(mode: &Mode) -> Finding {
    let check = Check::MappedPorts;
    match mode {
        Mode::Kernel => Finding::ok(check, "by the kernel: containers can listen on their usual ports"),
        Mode::Fallback { reason } => Finding::warn(
            check,
            format!("not by the kernel ({reason}): programs must listen on $PORT"),
            check.advice().todo,
        ),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use mill_api::doctor::Level;

    use mill_drivers_system::sockets::{AbstractListener, SocketHolder};
    use mill_model::ports::Protocol;

    use super::*;
    use crate::doctor::abstracts::ReachableSockets;
    use crate::doctor::firewall::Firewall;

    fn held(port: u16, process: Option<(u32, &str)>) -> (u16, Result<Option<Listener>, String>) {
        let process = process.map(|(pid, name)| SocketHolder { pid, name: name.into(), container: None });
        let address = std::net::Ipv4Addr::UNSPECIFIED.into();
        (port, Ok(Some(Listener { port, protocol: Protocol::Tcp, address, process })))
    }

    pub(in super::super) fn well() -> Host {
        Host {
            is_root: true,
            kernel: "6.1.0-18-amd64".into(),
            containerd: Some(Ok(
                "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u1".into(),
            )),
            runc: Some(Ok("runc version 1.1.5+ds1".into())),
            cgroups: Cgroups {
                v2: Some("/sys/fs/cgroup".into()),
                v1: vec![],
                v2_controllers: ["cpu", "memory", "pids"].map(str::to_owned).to_vec(),
            },
            overlay: true,
            disk: Some(Disk {
                path: "/var/lib/mill".into(),
                free: Bytes(50 << 30),
                size: Bytes(100 << 30),
                inodes_free: 1_000_000,
            }),
            mkfs: true,
            loops: true,
            socket: Some(("/run/containerd/containerd.sock".into(), Answers::Yes)),
            port: (4400, Ok(None)),
            mesh_port: Ok(None),
            web_ports: Ok(vec![]),
            firewall: Firewall::Open,
            iptables: None,
            is_member: true,
            private_mode: private_mode::PrivateMode { has_nft: true },
            has_mesh: false,
            mapping: Mode::Kernel,
            pool: Ok(vec![]),
            units: Some(units::tests::well()),
            open_files: Some(65_536),
            swap: upkeep::Swap::None,
            clock: Some(true),
            abstracts: ReachableSockets::Kept,
            mirrors: mirrors::Mirrors::Available,
        }
    }

    /// A machine where nothing is right.
    pub(in super::super) fn broken() -> Host {
        Host {
            is_root: false,
            kernel: "3.10.0-1160.el7.x86_64".into(),
            containerd: None,
            runc: Some(Ok("runc version 0.1".into())),
            cgroups: Cgroups { v2: None, v1: vec!["cpu".into(), "pids".into()], v2_controllers: vec![] },
            overlay: false,
            disk: Some(Disk {
                path: "/var".into(),
                free: Bytes(100 << 20),
                size: Bytes(20 << 30),
                inodes_free: 9,
            }),
            mkfs: false,
            loops: false,
            socket: Some(("/run/containerd/containerd.sock".into(), Answers::No)),
            port: held(4400, Some((77, "nginx"))),
            mesh_port: held(mesh::PORT, Some((81, "openvpn"))).1,
            firewall: Firewall::DropsMesh,
            iptables: None,
            is_member: false,
            private_mode: private_mode::PrivateMode { has_nft: false },
            web_ports: Ok(held(443, Some((80, "caddy"))).1.unwrap().into_iter().collect()),
            has_mesh: true,
            mapping: Mode::Fallback { reason: "no cgroup v2 hierarchy is mounted".into() },
            pool: Ok(held(20_080, Some((78, "nginx"))).1.unwrap().into_iter().collect()),
            units: Some(units::tests::broken()),
            open_files: Some(1024),
            swap: upkeep::Swap::Unlimited,
            clock: Some(false),
            abstracts: ReachableSockets::Listeners(Ok(vec![AbstractListener {
                name: "@agent".into(),
                process: Some(SocketHolder { pid: 79, name: "agentd".into(), container: None }),
            }])),
            mirrors: mirrors::Mirrors::InUserspace,
        }
    }

    fn levels(host: &Host) -> String {
        let letter = |finding: &Finding| match finding.level {
            Level::Ok => 'o',
            Level::Warn => 'w',
            Level::Fail => 'F',
        };
        // The first repeats the results of others, and the golden file has the second.
        let left_out = [Check::PrivateMode, Check::Mirrors].map(Check::as_str);
        judge(host).iter().filter(|finding| !left_out.contains(&finding.check.as_str())).map(letter).collect()
    }

    #[test]
    fn a_machine_that_is_well_passes_and_a_broken_one_fails_everywhere() {
        assert_eq!(levels(&well()), "ooooooooooo".to_owned() + "ooooooooooo");
        assert_eq!(levels(&broken()), "wFFFFFwFFFw".to_owned() + "wwwwwwwwwww");
        let before_a_daemon = Host { open_files: None, ..broken() };
        assert!(levels(&before_a_daemon).starts_with("wFFFFFwFwFw"), "a daemon may bring its own containerd");
        for finding in judge(&broken()) {
            assert!(finding.fix.is_some() && finding.why.is_some(), "{finding:?} has no fix");
        }
        let words: Vec<&str> = Check::EVERY.iter().map(|check| check.as_str()).collect();
        let elsewhere =
            ["settings", "container paths", "nodes", "quorum", "certificates", "backups", "daemon"];
        for word in &words {
            let found = judge(&well()).iter().any(|finding| finding.check == *word);
            assert_eq!(found, !elsewhere.contains(word), "{word}");
        }
    }

    #[test]
    fn each_check_sees_its_own_trouble() {
        type Change = fn(&mut Host);
        let cases: [(&str, Change); 18] = [
            ("woooooooooo", |host| host.is_root = false),
            ("owooooooooo", |host| host.kernel = "custom".into()),
            ("oFooooooooo", |host| host.kernel = "5.9.16".into()),
            ("ooooooooooo", |host| host.kernel = "5.10.0-28-amd64".into()),
            ("ooFoooooooo", |host| host.containerd = Some(Ok("containerd x v1.5.9 abc".into()))),
            ("oowoooooooo", |host| host.containerd = Some(Ok("hello".into()))),
            ("oooFooooooo", |host| host.runc = Some(Err("runc version 1.1.5: no libseccomp".into()))),
            ("ooooFoooooo", |host| host.cgroups = Cgroups::default()),
            ("oooooowoooo", |host| host.mkfs = false),
            ("oooooowoooo", |host| host.loops = false),
            ("ooooooowooo", |host| host.disk = None),
            ("ooooooowooo", |host| host.disk.as_mut().unwrap().inodes_free = 5),
            ("oooooooowoo", |host| host.socket.as_mut().unwrap().1 = Answers::Forbidden),
            ("oooooooooo", |host| host.socket = None),
            ("ooooooooooo", |host| host.port = held(4400, Some((9, "mill")))),
            ("oooooooooFo", |host| host.port = held(4400, None)),
            ("ooooooooowo", |host| host.port = (4400, Err("can't read".into()))),
            ("oooooooooow", |host| host.mapping = broken().mapping),
        ];
        for (expected, change) in cases {
            let mut host = well();
            change(&mut host);
            assert_eq!(levels(&host), expected.to_owned() + "ooooooooooo", "{host:?}");
            let unmended =
                judge(&host).into_iter().find(|found| found.level != Level::Ok && found.fix.is_none());
            assert_eq!(unmended, None);
        }
        let later: [(&str, Change); 14] = [
            ("wwwwwwwwwww", |host| *host = Host { mapping: Mode::Kernel, ..broken() }),
            ("wooooooooooo", |host| host.pool = Err("can't read".into())),
            ("ooooooooo", |host| host.units = None),
            ("oooooooooo", |host| host.open_files = None),
            ("ooooowooooo", |host| host.swap = upkeep::Swap::Unlimited),
            ("ooooooooooo", |host| host.swap = upkeep::Swap::Limited),
            ("ooooooooooo", |host| host.clock = None),
            ("ooooooowooo", |host| host.mesh_port = held(mesh::PORT, Some((5, "openvpn"))).1),
            ("ooooooooooo", |host| host.mesh_port = held(mesh::PORT, Some((5, "mill"))).1),
            ("ooooooooooo", |host| {
                host.mesh_port = held(mesh::PORT, None).1;
                host.has_mesh = true;
            }),
            ("oooooooooooo", |host| host.firewall = Firewall::Unknown),
            ("oooooooowoo", |host| (host.firewall, host.has_mesh) = (Firewall::DropsMesh, true)),
            ("ooooooooowo", |host| {
                host.web_ports = Ok(held(80, Some((5, "nginx"))).1.unwrap().into_iter().collect());
            }),
            ("ooooooooooo", |host| {
                host.web_ports = Ok(held(80, Some((5, "mill"))).1.unwrap().into_iter().collect());
            }),
        ];
        for (expected, change) in later {
            let mut host = well();
            change(&mut host);
            let found = levels(&host);
            assert_eq!(found.get(11..), expected.get(..found.len() - 11), "{host:?}");
        }
        let mut hybrid = well();
        hybrid.cgroups.v1 = ["cpu", "memory", "pids"].map(str::to_owned).to_vec();
        hybrid.cgroups.v2_controllers.clear();
        assert_eq!(levels(&hybrid), "o".repeat(22));
    }

    #[test]
    fn versions_are_read_as_programs_print_them() {
        for (word, version) in [
            ("v1.7.24", Some((1, 7))),
            ("1.6.20~ds1", Some((1, 6))),
            ("2.0.0-rc.1", Some((2, 0))),
            ("6.18", Some((6, 18))),
            ("github.com/containerd", None),
            ("version", None),
            ("v.1", None),
        ] {
            assert_eq!(version_in(word), version, "{word}");
        }
    }
}
