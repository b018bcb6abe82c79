//! Kills the processes on which containers depend: a shim, all processes of a cgroup, containerd, a shim while
//! containerd is away. Each end has a name, the affected containers are restarted, no others are, and nothing is left
//! behind (docs/reference/guarantees.md P9).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use serde_json::Value;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::leaks::ResourceNames;
use crate::harness::node::Node;
use crate::harness::processes;
use crate::harness::steady_client::SteadyClient;
use crate::harness::world::{SETTLES_WITHIN, endpoint};
use crate::harness::{Context as _, Failed, PollResult, World, containerd, namespaces, until};

pub(super) const KILLED: Scenario =
    Scenario { name: "killed_parts", setup: ScenarioSetup::Node(killed_parts) };
pub(super) const OWN: Scenario =
    Scenario { name: "killed_parts_of_its_own", setup: ScenarioSetup::Node(with_its_own) };

/// `pair` is two processes in one container.
const CONFIG: &str = r#"project "shop"
service "web" {
    image IMAGE(apps:1)
    command "hello"
    port 3000
    replicas 2
    cpu 0.1
    memory "32M"
    env { VERSION "v1" }
    health path="/health" interval="1s"
}
service "pair" {
    image IMAGE(apps:1)
    entrypoint "/bin/sh"
    command "-c" "/apps sleeper & exec /apps hello"
    port 3000
    cpu 0.1
    memory "32M"
    env { VERSION "v1" }
    health path="/health" interval="1s"
}
service "bystander" {
    image IMAGE(apps:1)
    command "hello"
    port 3000
    cpu 0.1
    memory "32M"
    env { VERSION "v1" }
    health path="/health" interval="1s"
}
"#;

/// Of an image that the node doesn't have yet.
const LATE: &str = r#"project "late"
service "web" {
    image IMAGE(hello:v1)
    port 8080
    cpu 0.1
    memory "32M"
    health path="/health" interval="1s"
}
"#;

/// Replicas of each service.
const SERVICES: [(&str, usize); 3] = [("web", 2), ("pair", 1), ("bystander", 1)];

/// State that must be the same after each kill, and the processes that no kill may disturb.
struct Quiet {
    held: ResourceNames,
    mapped: u64,
    bystander: i32,
    client: SteadyClient,
}

impl Quiet {
    fn now(world: &World) -> Result<Self, Failed> {
        let runs = Runs::now(world)?;
        let bystander = world.settled("shop", "bystander", 1)?.into_iter().next().or_fail("a bystander")?;
        Ok(Self {
            held: world.held()?,
            mapped: mapped(world)?,
            bystander: runs.pid("bystander")?,
            client: SteadyClient::http(endpoint(&bystander)?, "/version", "v1"),
        })
    }

    /// All run, nothing is left of those that did, and the bystander wasn't disturbed.
    fn again(&self, world: &World) -> Result<Runs, Failed> {
        let now = Runs::now(world)?;
        expect(now.pid("bystander")? == self.bystander, "the bystander goes on", &now)?;
        self.client.all_answered()?;
        world.holds_again(&self.held)?;
        let mapped = mapped(world)?;
        expect(mapped == self.mapped, "as many ports are mapped as before", (mapped, self.mapped))?;
        Ok(now)
    }
}

fn killed_parts(world: &mut World) -> Result<(), Failed> {
    world.deploy_ok(CONFIG)?;
    let quiet = Quiet::now(world)?;
    shim(world, &quiet).or_fail("a shim was killed")?;
    cgroup(world, &quiet).or_fail("all of a cgroup was killed")?;
    containerd_away(world, &quiet).or_fail("containerd was killed")?;
    shim_without_containerd(world, &quiet).or_fail("a shim was killed while containerd was away")?;
    gone(world)
}

/// `kill -9` of a shim: its container can't be looked after any more, and goes with it.
fn shim(world: &World, quiet: &Quiet) -> Result<(), Failed> {
    let before = Runs::now(world)?;
    let victim = before.of("web")?;
    processes::kill_9(processes::parent(victim.pid).or_fail("a shim")?)?;
    let end = restarted(world, "web", victim)?;
    expect(end.is("/failure/kind", "vanished"), "its end has a name", &end)?;
    told(world, victim, "the container vanished")?;
    before.only(victim, &quiet.again(world)?)
}

/// Every process of a container at once, as a machine short of patience does it.
fn cgroup(world: &World, quiet: &Quiet) -> Result<(), Failed> {
    let before = Runs::now(world)?;
    let victim = before.of("pair")?;
    let procs = cgroup_file(&victim.name, "cgroup.procs")?;
    let all = fs::read_to_string(&procs).or_fail(procs.display())?;
    let all: Vec<i32> = all.lines().filter_map(|line| line.parse().ok()).collect();
    expect(all.len() == 2 && all.contains(&victim.pid), "two processes are in it", &all)?;
    match cgroup_file(&victim.name, "cgroup.kill") {
        Ok(kill) => fs::write(&kill, "1").or_fail(kill.display())?,
        Err(_) => all.iter().try_for_each(|pid| processes::kill_9(*pid))?,
    }
    let end = restarted(world, "pair", victim)?;
    let named = end.is("/failure/kind", "signalled") && end.number("/failure/signal")? == 9;
    expect(named, "its end has a name", &end)?;
    told(world, victim, "killed by signal 9")?;
    before.only(victim, &quiet.again(world)?)
}

/// Kills containerd without a restart. Running containers are supervised as far as possible, and a container that
/// ends meanwhile is restarted when containerd is back.
fn containerd_away(world: &mut World, quiet: &Quiet) -> Result<(), Failed> {
    let before = Runs::now(world)?;
    world.machine.containerd.kill()?;
    let doctor = world.mill.run(&["doctor"])?;
    let named = doctor.out.contains("/run/containerd");
    expect(named && doctor.code == 1, "doctor names it, and fails", &doctor)?;
    let victim = before.of("web")?;
    processes::kill_9(victim.pid)?;
    // A deploy that needs it waits for it.
    let file = world.write("mill.kdl", LATE)?;
    let late = world.mill.begin(&["deploy", "-f", &file])?;
    until("what it waits for is said", SETTLES_WITHIN, || {
        let why = world.mill.run(&["why", "late/web"])?;
        Ok(PollResult::at(
            why.out.contains("deploying, 0 of 1 healthy") && why.out.contains("containerd"),
            why,
        ))
    })?;
    quiet.client.all_answered()?;
    world.machine.containerd.start_again()?;
    let end = restarted(world, "web", victim)?;
    // From 1.7 on, a starting containerd deletes tasks without processes, and their exit status with them
    // (runtime/v2/shim_load.go, "cleaning leaked shim process").
    let named = match containerd::version()?.starts_with("1.6.") {
        true => end.is("/failure/kind", "signalled") && end.number("/failure/signal")? == 9,
        false => end.is("/failure/kind", "vanished"),
    };
    expect(named, "its end has a name", &end)?;
    let late = late.ended()?;
    expect(late.code == 0, "the deploy goes on with it", &late)?;
    world.mill.ok(&["undeploy", "late", "--yes"])?;
    before.only(victim, &quiet.again(world)?)
}

/// Kills a shim while containerd is away, so that only Mill can clean up after it.
fn shim_without_containerd(world: &mut World, quiet: &Quiet) -> Result<(), Failed> {
    let before = Runs::now(world)?;
    let victim = before.of("pair")?;
    let shim = processes::parent(victim.pid).or_fail("a shim")?;
    world.machine.containerd.kill()?;
    processes::kill_9(shim)?;
    world.machine.containerd.start_again()?;
    let end = restarted(world, "pair", victim)?;
    expect(end.at("/failure/kind")?.is_string(), "its end has a name", &end)?;
    before.only(victim, &quiet.again(world)?)
}

/// Repeats the test with Mill's own containerd, which its supervisor restarts.
fn with_its_own(world: &mut World) -> Result<(), Failed> {
    until("its plane runs", SETTLES_WITHIN, || {
        Ok(world.node.plane().map_or_else(|none| PollResult::No(none.to_string()), PollResult::Yes))
    })?;
    world.node.end()?;
    world.node.end_plane()?;
    world.machine.containerd.kill()?;
    fs::remove_dir_all("/run/containerd").or_fail("containerd's state")?;
    let mill = world.mill.clone().with_env("MILL_CONTAINERD", "own");
    let folder = world.machine.folder.join("own");
    fs::create_dir_all(&folder).or_fail("a folder for another node")?;
    world.node = Node::start(&mill, &folder)?;
    // Where the harness looks for it.
    fs::create_dir_all("/run/containerd").or_fail("/run/containerd")?;
    let socket = own(world)?.1;
    std::os::unix::fs::symlink(&socket, containerd::SOCKET).or_fail("a link to its socket")?;

    world.deploy_ok(CONFIG)?;
    let quiet = Quiet::now(world)?;
    shim(world, &quiet).or_fail("a shim was killed")?;
    let before = Runs::now(world)?;
    let (pid, _) = own(world)?;
    processes::kill_9(pid)?;
    until("there is another", SETTLES_WITHIN, || {
        let (now, _) = own(world)?;
        Ok(PollResult::at(now != pid && containerd::ready().is_ok(), now))
    })?;
    expect(Runs::now(world)?.0 == before.0, "no container was touched", (Runs::now(world)?, &before))?;
    // The last replica is one that the new one has made.
    let victim = before.of("pair")?;
    let shim = processes::parent(victim.pid).or_fail("a shim")?;
    processes::kill_9(own(world)?.0)?;
    processes::kill_9(shim)?;
    let end = restarted(world, "pair", victim)?;
    expect(end.at("/failure/kind")?.is_string(), "its end has a name", &end)?;
    before.only(victim, &quiet.again(world)?)?;
    gone(world)
}

/// Process and socket of the node's own containerd.
fn own(world: &World) -> Result<(i32, String), Failed> {
    let actors = world.mill.json(&["actors", "--observed"])?;
    let room = actors.list("/daemon/children")?.iter().find(|room| room.is("/path", "daemon/containerd"));
    let room = room.or_fail(format_args!("no containerd of its own in {actors}"))?;
    let pid = i32::try_from(room.number("/observed/pid")?).or_fail("a process id")?;
    Ok((pid, room.text("/observed/socket")?.to_owned()))
}

/// Nothing is left when nothing is wanted.
fn gone(world: &World) -> Result<(), Failed> {
    world.mill.ok(&["undeploy", "shop", "--yes"])?;
    until("nothing is left of any", Duration::from_secs(30), || {
        let held = world.held()?;
        let left: Vec<_> = ["containers", "tasks", "snapshots", "cgroups", "shims", "ports", "fifos"]
            .into_iter()
            .filter_map(|kind| held.names(kind).filter(|names| !names.is_empty()))
            .collect();
        Ok(PollResult::at(left.is_empty(), left))
    })?;
    expect(mapped(world)? == 0, "no port is mapped", mapped(world)?)
}

/// One run of an alloc.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Run {
    alloc: String,
    incarnation: u64,
    name: String,
    /// Its first process.
    pid: i32,
}

/// All that run, by service.
#[derive(Debug, PartialEq, Eq)]
struct Runs(BTreeMap<&'static str, Vec<Run>>);

impl Runs {
    /// Those of the healthy allocs, once all are.
    fn now(world: &World) -> Result<Self, Failed> {
        let run = |alloc: &Value| -> Result<Run, Failed> {
            let (id, incarnation) = (alloc.text("/id")?.to_owned(), alloc.number("/incarnation")?);
            let name = format!("{id}.{incarnation}");
            Ok(Run { pid: containerd::pid_of(&name)?, alloc: id, incarnation, name })
        };
        let mut runs = BTreeMap::new();
        for (service, count) in SERVICES {
            let allocs = world.settled("shop", service, count)?;
            runs.insert(service, allocs.iter().map(run).collect::<Result<_, _>>()?);
        }
        Ok(Self(runs))
    }

    fn of(&self, service: &str) -> Result<&Run, Failed> {
        self.0.get(service).and_then(|runs| runs.first()).or_fail(service)
    }

    fn pid(&self, service: &str) -> Result<i32, Failed> {
        Ok(self.of(service)?.pid)
    }

    /// Checks that only this container was restarted since then.
    fn only(&self, victim: &Run, now: &Self) -> Result<(), Failed> {
        let pids = |runs: &Self| -> BTreeSet<i32> { runs.0.values().flatten().map(|run| run.pid).collect() };
        let (before, after) = (pids(self), pids(now));
        let ended: Vec<i32> = before.difference(&after).copied().collect();
        expect(ended == [victim.pid], "no other process was started again", (&ended, victim, now))
    }
}

/// Waits until the victim's alloc runs again and is healthy; how the run before ended.
fn restarted(world: &World, service: &str, victim: &Run) -> Result<Value, Failed> {
    until(&format!("{} is healthy again", victim.alloc), SETTLES_WITHIN, || {
        let allocs = world.allocs("shop", service)?;
        let alloc = allocs.iter().find(|alloc| alloc.is("/id", &victim.alloc)).or_fail("the same alloc")?;
        let again = alloc.number("/incarnation")? > victim.incarnation && alloc.is("/phase", "healthy");
        Ok(if again {
            PollResult::Yes(alloc.at("/last_end")?.clone())
        } else {
            PollResult::No(format!("{allocs:#?}"))
        })
    })
}

/// Events say how it ended.
fn told(world: &World, victim: &Run, how: &str) -> Result<(), Failed> {
    let events = world.mill.ok(&["events"])?;
    let line = events.out.lines().any(|line| line.contains(&victim.alloc) && line.contains(how));
    expect(line, &format!("events say that {} {how}", victim.alloc), &events)
}

/// A file of a container's cgroup, in the hierarchy that has it.
fn cgroup_file(container: &str, file: &str) -> Result<std::path::PathBuf, Failed> {
    let groups = namespaces::cgroups(&namespaces::cgroup_parent()?);
    let files = groups.into_iter().filter(|path| path.ends_with(container)).map(|path| path.join(file));
    files.rev().find(|path| path.exists()).or_fail(format_args!("{file} of {container}"))
}

/// Entries for mapped ports that the kernel has, by a look of now: the room that counts them is started again for it.
fn mapped(world: &World) -> Result<u64, Failed> {
    let room = || -> Result<Value, Failed> {
        let actors = world.mill.json(&["actors", "--observed"])?;
        let mut rooms = actors.list("/daemon/children")?.iter();
        rooms.find(|room| room.is("/path", "daemon/datapath")).cloned().or_fail("the datapath's room")
    };
    let looks = room()?.number("/handled")?;
    world.mill.ok(&["actors", "restart", "daemon/datapath"])?;
    until("the datapath was looked at", SETTLES_WITHIN, || {
        let room = room()?;
        let has_looked = room.number("/handled")? > looks;
        // Before its first look it knows of none. What it handled last may have been an earlier life's.
        let entries = room.at("/observed/entries")?.as_u64().filter(|_| has_looked);
        Ok(entries.map_or_else(|| PollResult::No(room.to_string()), PollResult::Yes))
    })
}
