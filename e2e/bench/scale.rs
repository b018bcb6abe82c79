//! Measures the first deploy and an update of 50 services on clusters of several sizes.
//!
//! # Why
//! - **Each size gets new hosts**, so no node has the image or an earlier Raft log.
//! - **No fault is injected.** Every lost alloc, surplus alloc and "node is down" verdict is therefore false.
//! - **Events are followed**, because one step causes more events than the cluster state keeps.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::figures::say;
use super::{busy, cluster};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::processes::{self, Process, processor_time};
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, Running, until};

/// Environment variable with a directory in which the journals and events of each size are saved.
const JOURNALS_VARIABLE: &str = "MILL_BENCH_JOURNALS";

/// The project size that Mill is designed for.
const SERVICES: usize = 50;
const REPLICAS: usize = 3;
const ALLOCS: usize = SERVICES * REPLICAS;

/// Each node attaches BPF programs to the root cgroup, which takes 64 per hook.
const NODES_MAX: u8 = 64;

/// The default deadline of an update.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The unit of `/proc/stat` (`USER_HZ`).
const TICK_MILLIS: u64 = 10;

struct Step {
    name: &'static str,
    image: &'static str,
}

const STEPS: [Step; 2] =
    [Step { name: "first deploy", image: "hello:v1" }, Step { name: "update of all", image: "hello:v2" }];

pub(super) fn deploys(machine: &Machine, sizes: &[u8]) -> Result<(), Failed> {
    let valid = sizes.iter().all(|size| (1..=NODES_MAX).contains(size));
    expect(valid, &format!("clusters of 1 to {NODES_MAX} nodes"), sizes)?;
    let first = *sizes.first().or_fail("a cluster size")?;
    let baseline = measure_size(machine, first)?;
    for size in &sizes[1..] {
        let durations = measure_size(machine, *size)?;
        for ((step, took), baseline) in STEPS.iter().zip(durations).zip(&baseline) {
            let ratio = took.div_duration_f64(*baseline);
            say(&format!("    {}: {ratio:.2} times as long as on {first} nodes", step.name))?;
        }
    }
    Ok(())
}

/// Returns the duration of each step.
fn measure_size(machine: &Machine, size: u8) -> Result<Vec<Duration>, Failed> {
    say(&format!("{size} nodes, {SERVICES} services with {REPLICAS} replicas ({})", busy(machine)))?;
    let hosts = Hosts::start(machine, size)?;
    hosts.pin_neighbours()?;
    hosts.share_cpu_equally()?;
    let durations = run_steps(&hosts);
    if let Some(directory) = std::env::var_os(JOURNALS_VARIABLE) {
        save_journals(&hosts, &Path::new(&directory).join(format!("journals-{size}")))?;
    }
    let durations = durations?;
    hosts.remove()?;
    Ok(durations)
}

fn run_steps(hosts: &Hosts) -> Result<Vec<Duration>, Failed> {
    measure(hosts, "joining", || cluster::form(&hosts.all))?;
    let client = &hosts.all[0];
    let stream = client.mill.begin(&["events", "--follow", "--json"])?;
    let mut durations = vec![];
    for step in &STEPS {
        fs::write(client.folder.join("mill.kdl"), config(&hosts.image(step.image)))
            .or_fail("a config file")?;
        let since = last_event(client)?;
        let took = measure(hosts, step.name, || deploy(client));
        let took = took.and_then(|took| wait_for_replicas(client).map(|()| took));
        // A failed step is reported too.
        let reported = report_replacements(client, &stream, since);
        fs::write(client.folder.join("events.log"), stream.said()).or_fail("the event log")?;
        durations.push(took.or_fail(step.name)?);
        reported?;
    }
    Ok(durations)
}

fn config(image: &str) -> String {
    let service = |number| {
        format!(
            r#"service "web{number}" {{
    image "{image}"
    port 8080
    replicas {REPLICAS}
    health path="/health"
    route "web{number}.localhost" https="off"
}}
"#
        )
    };
    format!("project \"bench\"\n{}", (1..=SERVICES).map(service).collect::<String>())
}

fn deploy(client: &Host) -> Result<(), Failed> {
    let mut command = client.mill.begin(&["deploy", "-f", "mill.kdl"])?;
    let ended =
        until("the deploy ends", STEP_TIMEOUT, || Ok(PollResult::at(command.has_ended()?, "running")));
    fs::write(client.folder.join("deploy.log"), command.said()).or_fail("the deploy's output")?;
    ended?;
    let finished = command.ended()?;
    if finished.code == 0 {
        return Ok(());
    }
    let error: Vec<&str> = finished.err.lines().skip_while(|line| !line.starts_with("error")).collect();
    Err(Failed::because(format!("`mill deploy` exited with {}\n{}", finished.code, error.join("\n"))))
}

fn wait_for_replicas(client: &Host) -> Result<(), Failed> {
    until("exactly the wanted replicas are healthy", SETTLES_WITHIN, || {
        let allocs = client.mill.json(&["allocs"])?;
        let allocs = allocs.list("")?;
        let healthy = allocs.iter().filter(|alloc| alloc.is("/phase", "healthy")).count();
        Ok(PollResult::at(healthy == ALLOCS && allocs.len() == ALLOCS, (healthy, allocs.len())))
    })
}

/// Runs `action`, and prints its duration and cost even if it fails.
fn measure(
    hosts: &Hosts,
    name: &str,
    action: impl FnOnce() -> Result<(), Failed>,
) -> Result<Duration, Failed> {
    let verdicts_before = down_verdicts(hosts)?;
    let cpu_before = CpuTimes::read()?;
    let start = Instant::now();
    let result = action();
    let took = start.elapsed();
    let cpu = CpuTimes::read()?.describe_since(&cpu_before);
    let verdicts = down_verdicts(hosts)? - verdicts_before;
    say(&format!("    {name}: {}{took:.1?}", if result.is_ok() { "" } else { "FAILED after " }))?;
    say(&format!("        CPU time: {cpu}"))?;
    say(&format!("        \"node is down\" lines in all journals: {verdicts}"))?;
    result.map(|()| took)
}

fn down_verdicts(hosts: &Hosts) -> Result<usize, Failed> {
    let count = |host: &Host| {
        let journal = fs::read(host.folder.join("mill.log")).or_fail("a journal")?;
        Ok(String::from_utf8_lossy(&journal).matches("node is down").count())
    };
    hosts.all.iter().map(count).sum()
}

fn last_event(client: &Host) -> Result<u64, Failed> {
    client.mill.json(&["events", "--lines", "1"])?.number("/0/id")
}

/// Prints the allocs that were lost or needlessly placed after the event `since`.
fn report_replacements(client: &Host, stream: &Running, since: u64) -> Result<(), Failed> {
    let last = last_event(client)?;
    let mut events: Vec<Value> = vec![];
    until("the stream has every event of the step", SETTLES_WITHIN, || {
        events = stream.said().lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        events.retain(|event| event.number("/id").is_ok_and(|id| id > since && id <= last));
        Ok(PollResult::at(events.len() as u64 == last - since, (events.len(), last - since)))
    })?;
    let count = |kind: &str| events.iter().filter(|event| event.is("/kind", kind)).count();
    let placed = count("alloc_placed");
    let lost = count("alloc_lost");
    let surplus = placed.saturating_sub(ALLOCS);
    say(&format!("        false replacements: {lost} allocs lost, {surplus} surplus ({placed} placed)"))
}

fn save_journals(hosts: &Hosts, directory: &Path) -> Result<(), Failed> {
    fs::create_dir_all(directory).or_fail(directory.display())?;
    for (number, host) in (1..).zip(&hosts.all) {
        for name in ["mill.log", "mill/plane.log", "containerd.log", "events.log", "deploy.log"] {
            let source = host.folder.join(name);
            if source.exists() {
                let target = directory.join(format!("node-{number}-{}", name.trim_start_matches("mill/")));
                fs::copy(source, &target).or_fail(target.display())?;
            }
        }
    }
    Ok(())
}

/// CPU time used so far.
struct CpuTimes {
    /// By group and process id.
    processes: BTreeMap<(&'static str, i32), Duration>,
    /// Includes shims, runc, containers, and processes outside the benchmark.
    machine: Duration,
}

impl CpuTimes {
    fn read() -> Result<Self, Failed> {
        let entry = |process: &Process| {
            let group = match process.args.as_slice() {
                [_, command, ..] if command == "daemon" => "daemons",
                [_, command, ..] if command == "plane" => "planes",
                [program, ..] if program == "containerd" => "containerd",
                _ => return None,
            };
            Some(((group, process.pid), processor_time(process.pid.cast_unsigned()).ok()?))
        };
        let stat = fs::read_to_string("/proc/stat").or_fail("/proc/stat")?;
        let column = |index| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
        // The columns are user, nice, system, irq and softirq.
        let ticks: Option<u64> = [1, 2, 3, 6, 7].into_iter().map(column).sum();
        Ok(Self {
            processes: processes::all().iter().filter_map(entry).collect(),
            machine: Duration::from_millis(ticks.or_fail("malformed /proc/stat")? * TICK_MILLIS),
        })
    }

    fn describe_since(&self, before: &Self) -> String {
        let mut groups = BTreeMap::from([("whole machine", self.machine.saturating_sub(before.machine))]);
        for (key @ (group, _), time) in &self.processes {
            let earlier = before.processes.get(key).copied().unwrap_or_default();
            *groups.entry(group).or_default() += time.saturating_sub(earlier);
        }
        groups.iter().map(|(group, time)| format!("{group} {time:.1?}")).collect::<Vec<_>>().join(", ")
    }
}
