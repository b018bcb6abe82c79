//! Requests through the ingress, beside nginx, HAProxy and Caddy as proxies before the same replica.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::figures::{rates_beside, say};
use super::{busy, times};
use crate::harness::failed::expect;
use crate::harness::tool::Tool;
use crate::harness::world::{endpoint, settled};
use crate::harness::{Context as _, Failed, PollResult, Running, World, http, until};

const HOST: &str = "bench.localhost";
/// Seconds of each measurement.
const LASTS: &str = "3";
const UP_WITHIN: Duration = Duration::from_secs(60);

/// A replica that answers at once.
const CONFIG: &str = r#"project "bench"
service "web" {
    image IMAGE(nginx-light:debian)
    port 80
    cpu 1.5
    memory "128M"
    route "bench.localhost"
}
"#;

/// Another proxy. Each keeps its connections to the replica, tells it who the visitor is, and logs no requests.
struct Peer {
    name: &'static str,
    /// The path of its config file is added.
    command: &'static [&'static str],
    config: &'static str,
    /// For HTTP, and for HTTPS.
    ports: [u16; 2],
}

const PEERS: [Peer; 3] = [
    Peer {
        name: "nginx",
        command: &["nginx", "-e", "stderr", "-c"],
        config: "daemon off; worker_processes auto; pid FOLDER/nginx.pid;
events { worker_connections 1024; }
http {
  access_log off; keepalive_requests 1000000;
  upstream web { server WEB; keepalive 64; }
  server {
    listen 127.0.0.1:18080; listen 127.0.0.1:18443 ssl http2;
    ssl_certificate FOLDER/both.pem; ssl_certificate_key FOLDER/both.pem;
    location / {
      proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection \"\";
      proxy_set_header X-Forwarded-For $remote_addr;
    }
  }
}
",
        ports: [18_080, 18_443],
    },
    Peer {
        name: "HAProxy",
        command: &["haproxy", "-db", "-f"],
        config: "global
  maxconn 1024
listen web
  mode http
  option forwardfor
  http-reuse always
  timeout connect 5s
  timeout client 1m
  timeout server 1m
  bind 127.0.0.1:18081
  bind 127.0.0.1:18444 ssl crt FOLDER/both.pem alpn h2,http/1.1
  server web WEB
",
        ports: [18_081, 18_444],
    },
    Peer {
        name: "Caddy",
        command: &["caddy", "run", "--adapter", "caddyfile", "--config"],
        config: "{
  admin off
  auto_https off
  default_bind 127.0.0.1
}
http://:18082 {
  reverse_proxy WEB
}
https://:18445 {
  tls FOLDER/both.pem FOLDER/both.pem
  reverse_proxy WEB
}
",
        ports: [18_082, 18_445],
    },
];

/// A way to ask: returns the requests per second at a proxy's ports.
type Visitors = fn([u16; 2]) -> Result<f64, Failed>;

const VISITORS: [(&str, Visitors); 3] = [
    ("HTTP/1.1, 64 connections kept open", |[port, _]| wrk(port, "Accept: */*")),
    ("HTTP/1.1, a connection for each request, 64 at a time", |[port, _]| wrk(port, "Connection: close")),
    ("HTTP/2 over TLS, 16 connections with 4 requests each", |[_, port]| h2load(port)),
];

pub(super) fn beside_others(world: &mut World) -> Result<(), Failed> {
    world.deploy_ok(CONFIG)?;
    let replica = endpoint(settled(&world.mill, "bench", "web", 1)?.first().or_fail("a replica")?)?;
    let folder = &world.machine.folder;
    make_certificate(folder)?;
    let _running = PEERS.iter().map(|peer| peer.start(folder, replica)).collect::<Result<Vec<_>, _>>()?;
    let all: Vec<[u16; 2]> = [[80, 443]].into_iter().chain(PEERS.iter().map(|peer| peer.ports)).collect();
    for [port, _] in &all {
        until(&format!("the site answers at port {port}"), UP_WITHIN, || {
            let answer = http::get_site((Ipv4Addr::LOCALHOST, *port).into(), HOST, "/");
            Ok(PollResult::at(answer.as_ref().is_ok_and(|answer| answer.status == 200), answer))
        })?;
    }
    for (what, visitors) in VISITORS {
        let mut rates = vec![vec![]; all.len()];
        for _ in 0..times(&world.machine, 3, 9) {
            for (rates, ports) in rates.iter_mut().zip(&all) {
                rates.push(visitors(*ports)?);
            }
        }
        say(&format!("{what} ({})", busy(&world.machine)))?;
        let (ours, others) = rates.split_first().or_fail("rates")?;
        for (peer, theirs) in PEERS.iter().zip(others) {
            rates_beside(("    through the ingress", ours), (peer.name, theirs))?;
        }
    }
    Ok(())
}

impl Peer {
    fn start(&self, folder: &Path, replica: SocketAddr) -> Result<Running, Failed> {
        let file = folder.join(format!("{}.conf", self.name));
        let config =
            self.config.replace("WEB", &replica.to_string()).replace("FOLDER", &folder.to_string_lossy());
        fs::write(&file, config).or_fail(file.display())?;
        let (program, arguments) = self.command.split_first().or_fail("a command")?;
        let mut command = Command::new(program);
        command.args(arguments).arg(file).env("XDG_CONFIG_HOME", folder).env("XDG_DATA_HOME", folder);
        Running::start(command)
    }
}

/// Writes `both.pem`: a certificate with a key of the kind that the ingress makes.
fn make_certificate(folder: &Path) -> Result<(), Failed> {
    let key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-"];
    let names = ["-subj", "/CN=bench", "-addext", &format!("subjectAltName=DNS:{HOST}")];
    let both = Tool::new("openssl").args(["req", "-x509"]).args(key).args(names).run()?;
    fs::write(folder.join("both.pem"), both).or_fail("a certificate")
}

fn wrk(port: u16, header: &str) -> Result<f64, Failed> {
    let wrk = Tool::new("wrk").args(["-t", "1", "-c", "64", "-d", LASTS, "-H", header]);
    let said = wrk.args(["-H", &format!("Host: {HOST}"), &format!("http://127.0.0.1:{port}/")]).run()?;
    expect(!said.contains("Non-2xx"), "each request is answered", &said)?;
    let rate = said.lines().find_map(|line| line.trim().strip_prefix("Requests/sec:"));
    rate.and_then(|rate| rate.trim().parse().ok()).or_fail(&said)
}

fn h2load(port: u16) -> Result<f64, Failed> {
    let h2load = Tool::new("h2load").args(["-c", "16", "-m", "4", "-D", LASTS, "--connect-to"]);
    let said = h2load.args([format!("127.0.0.1:{port}"), format!("https://{HOST}:{port}/")]).run()?;
    expect(
        said.contains("protocol: h2") && said.contains(" 0 3xx, 0 4xx, 0 5xx"),
        "each is answered",
        &said,
    )?;
    let rate = said.lines().find_map(|line| line.strip_prefix("finished in ")?.split(", ").nth(1));
    rate.and_then(|rate| rate.strip_suffix(" req/s")?.parse().ok()).or_fail(&said)
}
