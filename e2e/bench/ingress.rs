//! Requests through the ingress, beside nginx, HAProxy, Caddy and Traefik as proxies before the same replica.
//!
//! Published TCP ports carry the same HTTP requests, beside nginx's stream module and the TCP modes of HAProxy and Traefik.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::figures::{figure, rates_beside, say};
use super::http_load::{self, CONNECTIONS, H2_CONNECTIONS, H2_STREAMS, HOST, Request, Sample};
use super::{busy, selection, times};
use crate::harness::tool::Tool;
use crate::harness::world::{endpoint, settled};
use crate::harness::{Context as _, Failed, PollResult, Running, World, http, until};

/// Environment variable that selects rows by name: `1kb,h2`.
const ROWS_VARIABLE: &str = "MILL_BENCH_ROWS";
const UP_WITHIN: Duration = Duration::from_secs(60);

const SMALL: u32 = 1_000;
const MEDIUM: u32 = 100_000;
const LARGE: u32 = 10_000_000;

const GET: Request = Request { download: SMALL, upload: 0, keep_alive: true };

const ROWS: [Row; 9] = [
    Row { name: "1kb", protocol: Protocol::Http, request: GET },
    Row { name: "100kb", protocol: Protocol::Http, request: Request { download: MEDIUM, ..GET } },
    Row { name: "10mb", protocol: Protocol::Http, request: Request { download: LARGE, ..GET } },
    Row { name: "upload", protocol: Protocol::Http, request: Request { upload: MEDIUM, ..GET } },
    Row { name: "connect", protocol: Protocol::Http, request: Request { keep_alive: false, ..GET } },
    Row { name: "h2", protocol: Protocol::Http2, request: GET },
    Row { name: "tcp-1kb", protocol: Protocol::Tcp, request: GET },
    Row { name: "tcp-10mb", protocol: Protocol::Tcp, request: Request { download: LARGE, ..GET } },
    Row { name: "tcp-connect", protocol: Protocol::Tcp, request: Request { keep_alive: false, ..GET } },
];

/// The replica has no CPU limit, because throttling would dominate the p99 latency.
const CONFIG: &str = r#"project "bench"
service "web" {
    image IMAGE(nginx-light:debian)
    command "-c" "/site/nginx.conf"
    mount "SITE" path="/site" read-only=#true
    port 80
    route "bench.localhost"
    listen 18000
}
"#;

const MILL_PORTS: Ports = Ports { http: 80, https: 443, tcp: Some(18_000) };

/// Serves files that are named by their size. `mirror` makes nginx read a whole upload before it responds, and
/// `error_page` lets it answer a POST with a file.
const REPLICA_CONFIG: &str = "daemon off; user root; worker_processes auto;
events { worker_connections 4096; }
http {
  access_log off; keepalive_requests 100000000; keepalive_timeout 1h; sendfile on; tcp_nopush on;
  client_body_buffer_size 128k;
  server {
    listen 80 backlog=4096; root /site;
    location ~ ^/upload(/.*) { alias /site$1; mirror /discard; error_page 405 =200 $1; }
    location = /discard { return 204; }
  }
}
";

struct Row {
    name: &'static str,
    protocol: Protocol,
    request: Request,
}

#[derive(Clone, Copy)]
enum Protocol {
    Http,
    Http2,
    Tcp,
}

#[derive(Clone, Copy)]
struct Ports {
    http: u16,
    https: u16,
    tcp: Option<u16>,
}

/// The measurements of one proxy in one row.
struct Series {
    proxy: &'static str,
    port: u16,
    rates: Vec<f64>,
    p99_millis: Vec<f64>,
}

/// Another proxy. Each keeps its connections to the replica, tells it who the visitor is, and logs no requests.
/// Each streams bodies without temporary files, and can pool a connection for every concurrent request.
struct Peer {
    name: &'static str,
    /// The path of its config file is added.
    command: &'static [&'static str],
    file: &'static str,
    config: &'static str,
    ports: Ports,
}

const PEERS: [Peer; 4] = [
    Peer {
        name: "nginx",
        command: &["nginx", "-e", "stderr", "-c"],
        file: "nginx.conf",
        config: "daemon off; worker_processes auto; pid FOLDER/nginx.pid;
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
events { worker_connections 4096; }
stream { server { listen 127.0.0.1:18001; proxy_pass WEB; } }
http {
  access_log off; keepalive_requests 1000000;
  upstream web { server WEB; keepalive 320; keepalive_requests 1000000; }
  proxy_max_temp_file_size 0; proxy_request_buffering off;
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
        ports: Ports { http: 18_080, https: 18_443, tcp: Some(18_001) },
    },
    Peer {
        name: "HAProxy",
        command: &["haproxy", "-db", "-f"],
        file: "haproxy.cfg",
        config: "global
  maxconn 1024
defaults
  timeout connect 5s
  timeout client 1m
  timeout server 1m
listen published
  mode tcp
  bind 127.0.0.1:18002
  server web WEB
listen web
  mode http
  option forwardfor
  http-reuse always
  bind 127.0.0.1:18081
  bind 127.0.0.1:18444 ssl crt FOLDER/both.pem alpn h2,http/1.1
  server web WEB
",
        ports: Ports { http: 18_081, https: 18_444, tcp: Some(18_002) },
    },
    Peer {
        name: "Caddy",
        command: &["caddy", "run", "--adapter", "caddyfile", "--config"],
        file: "Caddyfile",
        config: "{
  admin off
  auto_https off
  default_bind 127.0.0.1
}
(proxy) {
  reverse_proxy WEB {
    transport http {
      keepalive_idle_conns_per_host 320
    }
  }
}
http://:18082 {
  import proxy
}
https://:18445 {
  tls FOLDER/both.pem FOLDER/both.pem
  import proxy
}
",
        ports: Ports { http: 18_082, https: 18_445, tcp: None },
    },
    Peer {
        name: "Traefik",
        command: &["traefik", "--configFile"],
        file: "traefik.yaml",
        // The file has both the static and the dynamic configuration.
        config: "global: {checkNewVersion: false, sendAnonymousUsage: false}
providers: {file: {filename: FOLDER/traefik.yaml}}
serversTransport: {maxIdleConnsPerHost: 320}
entryPoints:
  plain: {address: '127.0.0.1:18083'}
  secure: {address: '127.0.0.1:18446'}
  published: {address: '127.0.0.1:18003'}
http:
  routers:
    plain: {entryPoints: [plain], rule: 'PathPrefix(`/`)', service: web}
    secure: {entryPoints: [secure], rule: 'PathPrefix(`/`)', service: web, tls: {}}
  services: {web: {loadBalancer: {servers: [{url: 'http://WEB'}]}}}
tcp:
  routers: {published: {entryPoints: [published], rule: 'HostSNI(`*`)', service: web}}
  services: {web: {loadBalancer: {servers: [{address: 'WEB'}]}}}
tls: {stores: {default: {defaultCertificate: {certFile: FOLDER/both.pem, keyFile: FOLDER/both.pem}}}}
",
        ports: Ports { http: 18_083, https: 18_446, tcp: Some(18_003) },
    },
];

pub(super) fn beside_others(world: &mut World) -> Result<(), Failed> {
    let rows = selected_rows()?;
    deploy_replica(world)?;
    let replica = endpoint(settled(&world.mill, "bench", "web", 1)?.first().or_fail("a replica")?)?;
    let folder = &world.machine.folder;
    make_certificate(folder)?;
    let _running = PEERS.iter().map(|peer| peer.start(folder, replica)).collect::<Result<Vec<_>, _>>()?;
    for port in proxies().flat_map(|(_, ports)| [Some(ports.http), ports.tcp]).flatten() {
        until(&format!("the site answers at port {port}"), UP_WITHIN, || {
            let answer = http::get_site((Ipv4Addr::LOCALHOST, port).into(), HOST, &GET.path());
            Ok(PollResult::at(answer.as_ref().is_ok_and(|answer| answer.status == 200), answer))
        })?;
    }
    for row in rows {
        let series = row.measure(folder, times(&world.machine, 1, 5))?;
        say(&format!(
            "{}: {}, {} ({})",
            row.name,
            row.protocol.describe(),
            row.request,
            busy(&world.machine)
        ))?;
        report(&series)?;
    }
    Ok(())
}

fn selected_rows() -> Result<Vec<&'static Row>, Failed> {
    let Some(names) = selection(ROWS_VARIABLE) else { return Ok(ROWS.iter().collect()) };
    let known = ROWS.map(|row| row.name).join(", ");
    let find = |name: &String| {
        let row = ROWS.iter().find(|row| row.name == name);
        row.or_fail(format_args!("unknown row `{name}` in {ROWS_VARIABLE}; the rows are {known}"))
    };
    names.iter().map(find).collect()
}

fn deploy_replica(world: &World) -> Result<(), Failed> {
    let site = world.machine.folder.join("site");
    fs::create_dir_all(&site).or_fail(site.display())?;
    fs::write(site.join("nginx.conf"), REPLICA_CONFIG).or_fail("the replica's config")?;
    for size in [SMALL, MEDIUM, LARGE] {
        fs::write(site.join(size.to_string()), "x".repeat(size as usize)).or_fail("a response body")?;
    }
    let file = world.write("mill.kdl", &CONFIG.replace("SITE", &site.to_string_lossy()))?;
    world.mill.ok(&["deploy", "-f", &file, "--allow-mount", &format!("web={}", site.display())]).map(drop)
}

/// Returns the name and ports of each proxy, Mill first.
fn proxies() -> impl Iterator<Item = (&'static str, Ports)> {
    [("Mill", MILL_PORTS)].into_iter().chain(PEERS.iter().map(|peer| (peer.name, peer.ports)))
}

fn report(series: &[Series]) -> Result<(), Failed> {
    let mill = series.first().or_fail("Mill's figures")?;
    for peer in &series[1..] {
        rates_beside(("    through the ingress", &mill.rates), (peer.proxy, &peer.rates))?;
    }
    let latency = |series: &Series| Ok(format!("{} {}", series.proxy, figure(&series.p99_millis, "ms")?));
    let latencies: Vec<String> = series.iter().map(latency).collect::<Result<_, Failed>>()?;
    say(&format!("    p99 latency: {}", latencies.join("; ")))
}

impl Row {
    fn measure(&self, folder: &Path, rounds: usize) -> Result<Vec<Series>, Failed> {
        let empty = |(proxy, ports)| {
            Some(Series { proxy, port: self.protocol.port(ports)?, rates: vec![], p99_millis: vec![] })
        };
        let mut all: Vec<Series> = proxies().filter_map(empty).collect();
        for _ in 0..rounds {
            for series in &mut all {
                let sample = self.sample(folder, series.port);
                let sample = sample.or_fail(format_args!("{} through {}", self.name, series.proxy))?;
                series.rates.push(sample.rate);
                series.p99_millis.push(sample.p99.as_secs_f64() * 1e3);
            }
        }
        Ok(all)
    }

    fn sample(&self, folder: &Path, port: u16) -> Result<Sample, Failed> {
        match self.protocol {
            Protocol::Http | Protocol::Tcp => http_load::http1(folder, port, self.request),
            Protocol::Http2 => http_load::http2(folder, port, &self.request.path()),
        }
    }
}

impl Protocol {
    const fn port(self, ports: Ports) -> Option<u16> {
        match self {
            Self::Http => Some(ports.http),
            Self::Http2 => Some(ports.https),
            Self::Tcp => ports.tcp,
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Http => format!("HTTP/1.1, {CONNECTIONS} connections"),
            Self::Http2 => {
                format!("HTTP/2 over TLS, {H2_CONNECTIONS} connections with {H2_STREAMS} streams each")
            }
            Self::Tcp => format!("published TCP port, {CONNECTIONS} connections"),
        }
    }
}

impl Peer {
    fn start(&self, folder: &Path, replica: SocketAddr) -> Result<Running, Failed> {
        let file = folder.join(self.file);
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
