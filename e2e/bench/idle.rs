//! Measures the resources that daemon and data plane use while idle: on a single node, and on each node of clusters
//! of three and of twenty, and on a leader with replicas.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::figures::{figure, say};
use super::{busy, times};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::node::Node;
use crate::harness::processes::{Memory, processor_time};
use crate::harness::until::let_pass;
use crate::harness::{Context as _, Failed, Machine, http};

/// Duration of each measurement.
const LOOK: Duration = Duration::from_millis(1_500);
const LOOK_LONG: Duration = Duration::from_secs(6);
/// Time after which the follow-up work of a deploy is over (logs written, images checked, memory returned).
const CALM_AFTER: Duration = Duration::from_secs(4);

/// Sizes of clusters that are looked at.
const FEW: usize = 3;
const MANY: u8 = 20;

/// Twenty machines on this one, of which first three and then all are a cluster.
pub(super) fn nodes(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, MANY)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    let join = |host: &Host| host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token).map(drop);
    say(&format!("each node of an idle cluster ({})", busy(machine)))?;
    for (first, count) in [(1, FEW), (FEW, MANY.into())] {
        hosts.all[first..count].iter().try_for_each(join)?;
        hosts.all[0].knows(count)?;
        let nodes: Vec<&Node> = hosts.all[..count].iter().map(|host| &host.node).collect();
        let mut idle = Idle::default();
        idle.look(machine, &nodes)?;
        idle.report(&format!("{count} nodes"))?;
    }
    Ok(())
}

/// Three nodes with ten replicas behind a route, and then with a hundred on each. Before each measurement the leader
/// has answered a visitor, a DNS query and a request for its metrics.
pub(super) fn leader(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start_apart(machine, 3)?;
    let leader = &hosts.all[0];
    let token = leader.mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    leader.knows(FEW)?;
    say(&format!("an idle cluster of three with replicas ({})", busy(machine)))?;
    for replicas in [10, 300] {
        let config = SHOP.replace("HELLO", &hosts.image("hello:v1")).replace("COUNT", &replicas.to_string());
        let config = config.replace("BUSYBOX", &hosts.image("busybox:debian"));
        fs::write(leader.mill.home().join("mill.kdl"), config).or_fail("a config file")?;
        leader.mill.ok(&["deploy", "-f", "mill.kdl"])?;
        leader.mill.ok(&["spawn", "shop/ask"])?;
        http::get_site(SocketAddr::new(leader.address, 80), "www.example.com", "/")?;
        leader.run("curl --silent --fail --unix-socket /run/mill/mill.sock http://mill/v1/metrics")?;
        let status = leader.mill.json(&["status"])?;
        expect(status.is("/leader", "node-1"), "the first node leads", &status)?;
        for (role, host) in [("the leader", leader), ("a follower", &hosts.all[1])] {
            let mut idle = Idle::default();
            idle.look(machine, &[&host.node])?;
            idle.report(&format!("{role}, {replicas} replicas"))?;
        }
    }
    Ok(())
}

const SHOP: &str = r#"project "shop"
service "web" {
    image "HELLO"
    port 8080
    replicas COUNT
    cpu 0.01
    memory "8M"
    health path="/health"
    route "www.example.com" https="off"
}
task "ask" { image "BUSYBOX"; entrypoint "nslookup" "web.shop.mill"; place node="node-1"; cpu 0.1; }
"#;

/// Resource use of idle nodes, over several measurements.
#[derive(Default)]
pub(super) struct Idle {
    daemon: IdleSamples,
    plane: IdleSamples,
    together: IdleSamples,
}

/// Megabytes and hundredths of a core, look by look.
#[derive(Default)]
struct IdleSamples {
    rss: Vec<f64>,
    pss: Vec<f64>,
    anonymous: Vec<f64>,
    cpu: Vec<f64>,
}

impl Idle {
    /// Looks at each of these.
    ///
    /// # Errors
    /// One of them isn't there.
    pub(super) fn look(&mut self, machine: &Machine, nodes: &[&Node]) -> Result<(), Failed> {
        let of = |node: &&Node| Ok((node.daemon(), node.plane()?));
        let processes: Vec<(u32, u32)> = nodes.iter().map(of).collect::<Result<_, Failed>>()?;
        let lasts = if machine.long { LOOK_LONG } else { LOOK };
        let spent = |(daemon, plane): &(u32, u32)| Ok((processor_time(*daemon)?, processor_time(*plane)?));
        let_pass(CALM_AFTER);
        for _ in 0..times(machine, 2, 5) {
            let before: Vec<_> = processes.iter().map(spent).collect::<Result<_, Failed>>()?;
            let begun = Instant::now();
            let_pass(lasts);
            let took = begun.elapsed().as_secs_f64();
            let share = |used: Duration| 100.0 * used.as_secs_f64() / took;
            for (node, (daemon_before, plane_before)) in processes.iter().zip(before) {
                let (daemon, plane) = spent(node)?;
                let daemon = daemon.saturating_sub(daemon_before);
                let plane = plane.saturating_sub(plane_before);
                let (of_daemon, of_plane) = (Memory::of(node.0)?, Memory::of(node.1)?);
                self.daemon.note(of_daemon, share(daemon));
                self.plane.note(of_plane, share(plane));
                self.together.note(of_daemon.and(of_plane), share(daemon + plane));
            }
        }
        Ok(())
    }

    /// Prints what was seen.
    ///
    /// # Errors
    /// Nothing was.
    pub(super) fn report(&self, what: &str) -> Result<(), Failed> {
        say(&format!("{what}, {} looks", self.together.cpu.len()))?;
        for (who, used) in [("daemon", &self.daemon), ("plane", &self.plane), ("together", &self.together)] {
            let IdleSamples { rss, pss, anonymous, cpu } = used;
            say(&format!(
                "    {who}: {}, {}, {}, {}",
                figure(rss, "MB RSS")?,
                figure(pss, "MB PSS")?,
                figure(anonymous, "MB anonymous")?,
                figure(cpu, "% of a core")?,
            ))?;
        }
        Ok(())
    }
}

impl IdleSamples {
    fn note(&mut self, memory: Memory, cpu: f64) {
        self.rss.push(megabytes(memory.rss));
        self.pss.push(megabytes(memory.pss));
        self.anonymous.push(megabytes(memory.anonymous));
        self.cpu.push(cpu);
    }
}

#[expect(clippy::cast_precision_loss, reason = "memory of a process, for people")]
fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
