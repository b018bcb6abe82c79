//! A node is down, a volume is full, a replica keeps failing, a certificate has expired and a deploy has failed. An operator finds
//! each on the first screen of the console, of the dashboard and of Prometheus' alerts, and is notified.
//!
//! With `UPDATE_GOLDEN=1` it writes the console pictures of docs/operate/monitoring.md.

mod console;
mod dashboard;
mod prometheus;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, http, until};

pub(super) const BAD_DAY: Scenario = Scenario { name: "bad_day", setup: ScenarioSetup::Machine(bad_day) };

/// The kind and the subject of each problem.
const PROBLEMS: [(&str, &str); 5] = [
    ("certificate", "shop.example.com"),
    ("deploy_failed", "blog"),
    ("node_down", "node-3"),
    ("service", "shop/worker"),
    ("volume_full", "shop/data"),
];

/// Words by which a person recognizes each.
const SENTENCES: [&str; 5] =
    ["shop.example.com", "of blog has failed", "node-3 is down", "shop/worker has 0 of 1", "shop/data has"];

/// The last words of the worker.
const MARKUP: &str = "<img src=x onerror=alert(1)> queue is gone";

const SHOP: &str = r#"project "shop"
service "web" { image "HELLO"; port 8080; replicas 2; route "shop.example.com"; route "www.example.com" https="off"; }
service "db" { image "BUSYBOX"; entrypoint "sleep" "1d"; volume "data" path="/data" size="32M"; place node="node-2"; }
service "worker" {
    image "BUSYBOX"
    entrypoint "sh" "-c" "until [ -e /state/ill ]; do sleep 0.2; done; echo 'MARKUP'; exit 1"
    volume "state" path="/state"
    place node="node-1"
}
task "report" { image "BUSYBOX"; entrypoint "nslookup" "web.shop.mill"; }
"#;

const BLOG: &str = r#"project "blog"
service "web" { image "BUSYBOX"; entrypoint "false"; }
"#;

fn bad_day(machine: &mut Machine) -> Result<(), Failed> {
    let (folder, mut hosts) = (machine.folder.clone(), Hosts::start(machine, 3)?);
    let mill = hosts.all[0].mill.clone();
    let token = mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all[0].knows(3)?;
    let prometheus = prometheus::Prometheus::start(&folder, &hosts)?;
    let webhook = listen(&hosts)?;
    add_short_certificate(&mill, &folder)?;
    let deploy = |config: &str| {
        let config = config
            .replace("HELLO", &hosts.image("hello:v1"))
            .replace("BUSYBOX", &hosts.image("busybox:debian"));
        fs::write(mill.home().join("mill.kdl"), config.replace("MARKUP", MARKUP)).or_fail("a config file")?;
        mill.run(&["deploy", "-f", "mill.kdl"])
    };
    let (shop, blog) = (deploy(SHOP)?, deploy(BLOG)?);
    expect(shop.code == 0 && blog.code == 1, "only the blog fails", (&shop, &blog))?;

    mill.ok(&["exec", "shop/db", "--", "sh", "-c", "! cat /dev/zero > /data/all && sync"])?;
    mill.run(&["exec", "shop/worker", "--", "touch", "/state/ill"])?;
    hosts.all[2].node.end()?;
    hosts.all[2].node.end_plane()?;
    let front = SocketAddr::new(hosts.all[0].address, 80);
    let visit = || http::get_site(front, "www.example.com", "/");

    console::finds_and_acts(&folder, &mill)?;
    visit()?;
    prometheus.alerts_and_plots()?;
    dashboard::finds_and_acts(&folder, &mill, visit)?;
    is_notified(&webhook)
}

/// Adds a certificate that expires in a few seconds.
fn add_short_certificate(mill: &Mill, folder: &Path) -> Result<(), Failed> {
    let key = rcgen::KeyPair::generate().or_fail("a key")?;
    let mut fields =
        rcgen::CertificateParams::new(["shop.example.com".to_owned()]).or_fail("a certificate")?;
    fields.not_after = (SystemTime::now() + Duration::from_secs(8)).into();
    let [chain, private] = ["chain.pem", "key.pem"].map(|name| folder.join(name).display().to_string());
    fs::write(&chain, fields.self_signed(&key).or_fail("a certificate")?.pem()).or_fail(&chain)?;
    fs::write(&private, key.serialize_pem()).or_fail(&private)?;
    mill.ok(&["cert", "add", &chain, "--key", &private]).map(drop)
}

/// Adds a webhook, and returns the documents that it gets.
fn listen(hosts: &Hosts) -> Result<Receiver<Value>, Failed> {
    let listener = TcpListener::bind((hosts.registry().ip(), 0)).or_fail("a webhook")?;
    let url = format!("http://{}/hook", listener.local_addr().or_fail("a webhook")?);
    let (sender, documents) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (mut request, mut piece) = (vec![], [0; 4096]);
            while let Ok(count @ 1..) = stream.read(&mut piece) {
                request.extend(piece.iter().take(count));
                let body = String::from_utf8_lossy(&request)
                    .split_once("\r\n\r\n")
                    .map(|(_, body)| serde_json::from_str(body));
                if let Some(Ok(document)) = body {
                    drop((sender.send(document), stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")));
                }
            }
        }
    });
    let mill = &hosts.all[1].mill;
    mill.feed(&["notify", "add", "-"], &url)?;
    mill.ok(&["notify", "test"])?;
    Ok(documents)
}

fn is_notified(webhook: &Receiver<Value>) -> Result<(), Failed> {
    let mut documents = vec![];
    until("the webhook has each problem with a hint", SETTLES_WITHIN, || {
        documents.extend(webhook.try_iter());
        let begun: Vec<&Value> = documents.iter().flat_map(|it| it["begun"].as_array()).flatten().collect();
        let has = |(kind, subject)| {
            begun.iter().any(|it| it["kind"] == kind && it["subject"] == subject && it["hint"] != "")
        };
        Ok(PollResult::at(PROBLEMS.into_iter().all(has), &documents))
    })
}

/// Returns the path of a file in `docs` if pictures are to be written.
fn picture_file(name: &str) -> Option<PathBuf> {
    std::env::var_os("UPDATE_GOLDEN")
        .map(|_| Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate").join(name))
}
