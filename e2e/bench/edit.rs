//! Measures the time from a one-line edit until the new version answers, beside `docker build`, `push`, `pull` and `run`.
//!
//! Both sides build with the same Docker on one laptop, each after its own edit. The sources are Debian's Python.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::figures::{beside, figure, say};
use super::{busy, times};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::until::poll;
use crate::harness::{Context as _, Failed, Machine, PollResult, docker, http, images};

const PORT: u16 = 8080;

/// The first deploy sends the whole image.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(300);

/// Polling shares the CPU with the deploy.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The images whose files make the base large.
const LARGE_BASE: &[&str] = &["postgresql", "rabbitmq-server", "mariadb-server-core"];

const COMPOSE: &str = "services: {web: {build: app, ports: ['8080:80'], stop_signal: SIGKILL}}";

struct Bench<'a> {
    laptop: &'a Host,
    mill_server: &'a Host,
    docker_server: &'a Host,
    mill: Mill,
    image: String,
    version: u32,
}

#[derive(Default)]
struct Samples {
    times: Vec<Duration>,
    sent_mb: Vec<f64>,
    memory_mb: Vec<f64>,
}

pub(super) fn beside_docker(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 3)?;
    let _builder = docker::start(&hosts.all[0], hosts.registry())?;
    let _server = docker::start_with_networks(&hosts.all[2], hosts.registry())?;
    let mut bench = Bench::new(&hosts)?;
    let laptop = bench.laptop;
    let version = docker::run(laptop, "version --format {{.Server.Version}}")?;
    let sources = laptop.run(&format!("du -sm --apparent-size {}/app", laptop.folder.display()))?;
    say(&format!(
        "an edit in {} MB of sources, beside Docker {version} ({})",
        sources.split('\t').next().unwrap_or_default(),
        busy(machine)
    ))?;

    let rounds = times(machine, 2, 5);
    for base in [&[], LARGE_BASE] {
        let mut lines = vec![format!("FROM {}", hosts.image("busybox:debian"))];
        lines.extend(
            base.iter().map(|name| format!("COPY --from={}:debian /usr /opt/{name}", hosts.image(name))),
        );
        lines.push("COPY . /app\nCMD httpd -f -h /app".to_owned());
        fs::write(laptop.folder.join("app/Dockerfile"), lines.join("\n")).or_fail("the Dockerfile")?;
        bench.compare("first deploy", 1, "docker")?;
        let size = docker::run(laptop, &format!("images --format {{{{.Size}}}} {}:latest", bench.image))?;
        bench.compare(&format!("{size}, local link"), rounds, "docker")?;
    }

    laptop.run("tc qdisc add dev eth0 root tbf rate 20mbit burst 32k latency 50ms")?;
    bench.compare("20 Mbit/s", rounds, "docker")?;

    // A builder in a virtual machine can't reach the client's loopback address either.
    laptop.run("iptables --insert INPUT --in-interface lo --protocol tcp --jump REJECT")?;
    bench.compare("20 Mbit/s, full export", rounds, "docker")?;

    bench.compare("20 Mbit/s, first build on the node", 1, "node")?;
    bench.compare("20 Mbit/s, built on the node", rounds, "node")
}

impl<'a> Bench<'a> {
    fn new(hosts: &'a Hosts) -> Result<Self, Failed> {
        let [laptop, mill_server, docker_server] = [0, 1, 2].map(|index| &hosts.all[index]);
        let created = mill_server.mill.json(&["init"])?;
        images::push_builder(hosts.registry())?;
        mill_server.mill.ok(&["settings", &format!("builder={}", hosts.image("buildah:1"))])?;

        // Docker 20.10's BuildKit uses HTTPS for a registry that is also a mirror.
        for name in LARGE_BASE.iter().chain(&["busybox"]) {
            docker::run(laptop, &format!("pull {}:debian", hosts.image(name)))?;
        }
        let container = docker::run(laptop, &format!("create {}", hosts.image("gunicorn:debian")))?;
        docker::run(laptop, &format!("cp {container}:/usr/lib {}/app", laptop.folder.display()))?;
        fs::write(laptop.folder.join("compose.yaml"), COMPOSE).or_fail("the Compose file")?;

        let mill = laptop
            .mill
            .clone()
            .with_env("MILL_ADDR", &format!("https://{}:4400", mill_server.address))
            .with_env("MILL_TOKEN", created.text("/admin_token")?)
            .with_env("DOCKER_HOST", docker::SOCKET)
            .with_env("DOCKER_BUILDKIT", "1");
        Ok(Self { laptop, mill_server, docker_server, mill, image: hosts.image("web"), version: 0 })
    }

    fn compare(&mut self, case: &str, rounds: usize, builder: &str) -> Result<(), Failed> {
        let mut ours = Samples::default();
        let mut theirs = Samples::default();
        let mut output = String::new();
        for _ in 0..rounds {
            self.with_docker(&mut theirs)?;
            output = self.with_mill(builder, &mut ours)?;
        }
        beside((case, &ours.times), ("Docker", &theirs.times))?;
        say(&format!(
            "    sent: Mill {}, Docker {}; client's memory {}",
            figure(&ours.sent_mb, "MB")?,
            figure(&theirs.sent_mb, "MB")?,
            figure(&ours.memory_mb, "MB")?
        ))?;
        output.lines().filter(|line| line.starts_with("  ")).try_for_each(|line| say(&format!("    {line}")))
    }

    /// Returns the command's progress output.
    fn with_mill(&mut self, builder: &str, samples: &mut Samples) -> Result<String, Failed> {
        let sent = self.sent_mb()?;
        let begun = self.edit()?;
        let mut up = self.mill.clone().with_env("MILL_BUILDER", builder).begin(&["up", "--yes"])?;
        let mut memory = 0.0;
        poll(POLL_INTERVAL, "the new version answers", DEPLOY_TIMEOUT, || {
            memory = peak_memory_mb(up.pid()).unwrap_or(memory);
            Ok(PollResult::at(self.is_served_by(self.mill_server) || up.has_ended()?, ()))
        })?;
        samples.times.push(begun.elapsed());

        let ended = up.ended()?;
        expect(ended.code == 0 && self.is_served_by(self.mill_server), "the edit is deployed", &ended)?;
        samples.sent_mb.push(self.sent_mb()? - sent);
        samples.memory_mb.push(memory);
        Ok(ended.all())
    }

    fn with_docker(&mut self, samples: &mut Samples) -> Result<(), Failed> {
        let sent = self.sent_mb()?;
        let begun = self.edit()?;
        let Self { laptop, docker_server, image, .. } = &*self;
        let folder = laptop.folder.display();
        laptop.run(&format!(
            "env HOME={folder} DOCKER_BUILDKIT=1 docker --host {} build --tag {image} {folder}/app",
            docker::SOCKET
        ))?;
        docker::run(laptop, &format!("push {image}"))?;
        docker::run(docker_server, &format!("pull {image}"))?;
        docker::run(docker_server, "rm --force web")?;
        docker::run(docker_server, &format!("run --detach --name web --publish {PORT}:80 {image}"))?;
        poll(POLL_INTERVAL, "the new version answers", DEPLOY_TIMEOUT, || {
            Ok(PollResult::at(self.is_served_by(docker_server), ()))
        })?;
        samples.times.push(begun.elapsed());
        samples.sent_mb.push(self.sent_mb()? - sent);
        Ok(())
    }

    fn edit(&mut self) -> Result<Instant, Failed> {
        self.version += 1;
        fs::write(self.laptop.folder.join("app/version"), self.version.to_string()).or_fail("the edit")?;
        Ok(Instant::now())
    }

    fn is_served_by(&self, server: &Host) -> bool {
        http::get(SocketAddr::new(server.address, PORT), "/version")
            .is_ok_and(|answer| answer.body == self.version.to_string())
    }

    /// Returns all that the laptop's interface has sent.
    fn sent_mb(&self) -> Result<f64, Failed> {
        let links: serde_json::Value =
            serde_json::from_str(&self.laptop.run("ip -json -stats link show eth0")?).or_fail("the link")?;
        Ok(links[0]["stats64"]["tx"]["bytes"].as_f64().or_fail("the link's counter")? / 1e6)
    }
}

fn peak_memory_mb(pid: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kilobytes: f64 = status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kilobytes / 1000.0)
}
