//! A tour: a node, a service, an update, a bad update, and what can be seen of it all.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use crate::guard::Guard;
use crate::install;
use crate::shell::{CommandError, PathContext as _, Shell, say};
use crate::workspace::{Profile, Workspace};

/// Compose file that the demo deploys. Its image is in the registry at the usual port. Another port is set by `--image`.
const CONFIG: &str = "config-examples/hello/compose.yaml";
const PROJECT: &str = "hello";
const SERVICE: &str = "web";
/// Host name of the demo. Browsers and curl resolve it to this machine without a query.
const HOST: &str = "hello.localhost";
const REGISTRY_PORT: u16 = 5000;

/// Time limits for a part of the demo to come up, and to go away.
const UP_WITHIN: Duration = Duration::from_secs(30);
const GONE_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Paths of everything that the demo creates.
struct DemoPaths {
    folder: PathBuf,
    mill: PathBuf,
}

impl DemoPaths {
    fn of(house: &Workspace) -> Self {
        let folder =
            std::env::var_os("MILL_DEMO_DIR").map_or_else(|| house.target.join("demo"), PathBuf::from);
        Self { folder, mill: house.mill(Profile::Dev) }
    }

    fn mill(&self, args: &[&str]) -> Shell {
        Shell::new(&self.mill).args(args)
    }

    /// Starts a program that stays when this one ends, out of reach of the terminal's Ctrl-C.
    fn start(&self, name: &str, shell: Shell) -> Result<(), CommandError> {
        let log = self.log(name);
        let file = fs::File::create(&log).about(&log)?;
        let program = shell.shown().to_owned();
        let mut command = shell.command();
        command.stdin(Stdio::null()).stdout(file.try_clone().about(&log)?).stderr(file).process_group(0);
        command.spawn().map_err(|source| CommandError::CantRun { program, source }).map(drop)
    }

    fn log(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.log"))
    }
}

pub(crate) fn run(house: &Workspace) -> Result<(), CommandError> {
    install::must_be_root()?;
    say("── install missing packages and build Mill");
    install::for_demo()?;
    house.build_for_scenarios()?;
    let place = DemoPaths::of(house);
    if place.folder.exists() {
        say("── remove the previous demo");
        stop(house)?;
    }
    fs::create_dir_all(&place.folder).about(&place.folder)?;
    let guard = Guard::begin(house)?;
    let registry = start_registry(house, &place)?;
    start_node(&place)?;
    tour(house, &place, registry)?;
    guard.keep();
    farewell(&place);
    Ok(())
}

fn start_registry(house: &Workspace, place: &DemoPaths) -> Result<SocketAddr, CommandError> {
    say("\n── start a local registry with a small image");
    let usual = TcpListener::bind((Ipv4Addr::LOCALHOST, REGISTRY_PORT));
    let listener = match usual {
        Ok(listener) => listener,
        Err(_) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).about(&place.folder)?,
    };
    let address = listener.local_addr().about(&place.folder)?;
    drop(listener);
    let (config, storage) = (place.folder.join("registry.yml"), place.folder.join("registry"));
    let text = format!(
        "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: \"{}\"}}}}\nhttp: {{addr: \"{address}\"}}\n",
        storage.display()
    );
    fs::write(&config, text).about(&config)?;
    place.start("registry", Shell::new("docker-registry").args(["serve"]).args([&config]))?;
    until("the registry", &place.log("registry"), || TcpStream::connect(address).is_ok())?;
    Shell::new(house.runner())
        .args(["images", "--registry", &address.to_string(), "--apps"])
        .args([house.apps()?])
        .args(["--folder"])
        .args([place.folder.join("images")])
        .run()?;
    say(&format!("{address}/hello has the tags v1, v2 and broken"));
    Ok(address)
}

fn start_node(place: &DemoPaths) -> Result<(), CommandError> {
    say("\n── start a single-node cluster");
    let data = place.folder.join("mill");
    let shell = place.mill(&["dev", "--data-dir"]).args([&data]);
    say(&format!("$ {} &", shell.shown()));
    place.start("mill", shell)?;
    until("the node", &place.log("mill"), || place.mill(&["status"]).succeeds())
}

fn tour(house: &Workspace, place: &DemoPaths, registry: SocketAddr) -> Result<(), CommandError> {
    let image = |tag: &str| format!("{SERVICE}={registry}/hello:{tag}");
    let config = house.top.join(CONFIG);
    let config = config.to_string_lossy();
    let deploy = |tag: &str| show(place, &["up", "-f", &config, "--image", &image(tag)]);

    say("\n── deploy a Compose file");
    succeed(deploy("v1")?)?;
    succeed(show(place, &["status"])?)?;
    curl(place, "v1")?;

    say("\n── rolling update: each new replica is healthy before an old one stops");
    succeed(deploy("v2")?)?;
    curl(place, "v2")?;

    say("\n── broken release: Mill rolls it back, and the old version keeps serving");
    let failed = deploy("broken")?;
    if failed {
        return Err(CommandError::Unexpected {
            what: "a broken version to be rolled back",
            seen: "a success".to_owned(),
        });
    }
    curl(place, "v2")?;
    succeed(show(place, &["history", PROJECT])?)?;

    say("\n── container logs");
    succeed(show(place, &["logs", SERVICE, "-n", "5"])?)
}

/// Shows a command and what it prints; whether it succeeded.
fn show(place: &DemoPaths, args: &[&str]) -> Result<bool, CommandError> {
    let shell = place.mill(args);
    say(&format!("$ {}", shell.shown()));
    shell.status().map(|status| status.success())
}

fn succeed(good: bool) -> Result<(), CommandError> {
    if good {
        Ok(())
    } else {
        Err(CommandError::Unexpected { what: "that to succeed", seen: "a failure".to_owned() })
    }
}

/// Asks for the site, and expects this version to answer.
fn curl(place: &DemoPaths, version: &str) -> Result<(), CommandError> {
    let site = SocketAddr::from((Ipv4Addr::LOCALHOST, 80));
    let answer = match get(site, HOST) {
        Ok(answer) if answer.contains("hello from") => {
            say(&format!("$ curl http://{HOST}/"));
            answer
        }
        // Another program of this machine has port 80.
        _ => ask_replica(place)?,
    };
    say(&answer);
    match answer.contains(&format!("hello from {version}")) {
        true => Ok(()),
        false => Err(CommandError::Unexpected { what: "the new version to answer", seen: answer }),
    }
}

/// Asks one healthy replica where it listens itself.
fn ask_replica(place: &DemoPaths) -> Result<String, CommandError> {
    let services = place.mill(&["services", "--json"]).read()?;
    let address = first_address(&services);
    let address = address
        .ok_or(CommandError::Unexpected { what: "the address of a healthy replica", seen: services })?;
    say(&format!("$ curl http://{address}/"));
    get(address, &address.to_string()).about(Path::new(&format!("http://{address}/")))
}

/// The first `"address": "HOST:PORT"` in a JSON document.
fn first_address(json: &str) -> Option<SocketAddr> {
    let (_, rest) = json.split_once("\"address\"")?;
    rest.split('"').nth(1)?.parse().ok()
}

fn get(address: SocketAddr, host: &str) -> std::io::Result<String> {
    let mut connection = TcpStream::connect_timeout(&address, UP_WITHIN)?;
    connection.set_read_timeout(Some(UP_WITHIN))?;
    write!(connection, "GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer)?;
    Ok(answer.split_once("\r\n\r\n").map_or(answer.clone(), |(_, body)| body.trim_end().to_owned()))
}

fn until(what: &'static str, log: &Path, mut holds: impl FnMut() -> bool) -> Result<(), CommandError> {
    let begun = Instant::now();
    while !holds() {
        if begun.elapsed() > UP_WITHIN {
            return Err(CommandError::NotUp { what, log: log.to_owned() });
        }
        thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

fn farewell(place: &DemoPaths) {
    let mill = place.mill.display();
    say(&format!(
        "
── the node keeps running. Try:
  alias mill={mill}
  mill status
  mill routes
  mill logs {SERVICE} -f
  mill scale {SERVICE} 3
  mill rollback {PROJECT}
  mill events
  mill inspect {SERVICE}
  cargo demo stop        stops the demo and deletes its data"
    ));
}

/// Ends what a demo left running and removes what it made. Nothing to do is no error.
pub(crate) fn stop(house: &Workspace) -> Result<(), CommandError> {
    let place = DemoPaths::of(house);
    if !place.folder.exists() {
        say("no demo is there");
        return Ok(());
    }
    if place.mill(&["status"]).succeeds() {
        place.mill(&["undeploy", PROJECT, "--yes"]).succeeds();
    }
    for signal in ["TERM", "KILL"] {
        let begun = Instant::now();
        let own = processes_of(&place.folder, PROGRAMS);
        own.iter().for_each(|pid| kill(*pid, signal));
        while !processes_of(&place.folder, PROGRAMS).is_empty() && begun.elapsed() < GONE_WITHIN {
            thread::sleep(LOOK_EVERY);
        }
    }
    // Containers outlive their daemon, and so does a containerd of Mill's own.
    let data = place.folder.join("mill");
    if data.exists() && place.mill.exists() {
        let cleaned = place.mill(&["clean", "--yes", "--data", "--data-dir"]).args([&data]).succeeds();
        if !cleaned {
            say(&format!("not all is gone: `mill clean --data --data-dir {}` says what", data.display()));
        }
    }
    fs::remove_dir_all(&place.folder).about(&place.folder)?;
    say("the demo is gone");
    Ok(())
}

/// Programs that a demo leaves running: registry, daemon and data plane. Mill itself finds the processes that those
/// started.
const PROGRAMS: &[&str] = &["docker-registry", "mill"];

/// Processes of these programs that name the demo's folder on their command line.
fn processes_of(folder: &Path, programs: &[&str]) -> Vec<u32> {
    let folder = folder.as_os_str().as_encoded_bytes();
    let entries = fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let names_it = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let program = line.split(|byte| *byte == 0).next().unwrap_or_default();
        let name = program.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let is_one = programs.iter().any(|program| program.as_bytes() == name);
        is_one && line.windows(folder.len()).any(|window| window == folder)
    };
    pids.filter(names_it).collect()
}

fn kill(pid: u32, signal: &str) {
    // std can't send signals; the shell can
    Shell::new("sh").args(["-c", &format!("kill -{signal} {pid}")]).succeeds();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_read_with_and_without_blanks() {
        let expected = "127.0.0.1:20001".parse().ok();
        for json in [
            r#"[{"endpoints":[{"port":"8080","address":"127.0.0.1:20001"}]}]"#,
            r#"[ { "endpoints": [ { "address": "127.0.0.1:20001" }, { "address": "127.0.0.1:20002" } ] } ]"#,
        ] {
            assert_eq!(first_address(json), expected);
        }
        assert_eq!(first_address(r#"[{"endpoints":[]}]"#), None);
    }

    #[test]
    fn a_process_is_found_by_the_folder_it_names() {
        let folder = std::env::temp_dir().join(format!("mill-xtask-{}", std::process::id()));
        let mut child = Shell::new("sh")
            .args(["-c", "read line; exit 0"])
            .args([&folder])
            .command()
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        until("the process", &folder, || processes_of(&folder, &["sh"]) == [child.id()]).unwrap();
        assert!(processes_of(&folder, PROGRAMS).is_empty(), "another program is left alone");
        kill(child.id(), "KILL");
        child.wait().unwrap();
        assert!(processes_of(&folder, &["sh"]).is_empty());
    }
}
