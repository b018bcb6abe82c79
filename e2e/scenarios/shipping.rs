//! A container's output and a visitor's request reach a collector by OTLP, and output that it missed follows by syslog.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};

use flate2::read::GzDecoder;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message as _;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, World, http, until};

pub(super) const SHIPPING: Scenario = Scenario { name: "shipping", setup: ScenarioSetup::Node(shipping) };

const CONFIG: &str = r#"project "shop"
service "web" {
    image IMAGE(apps:1)
    command "hello"
    port 3000
    env { VERSION "v1"; }
    health path="/health"
    route "shop.test"
}
"#;

/// Starts a collector that reads each connection with this function.
fn collector(read: fn(TcpStream) -> io::Result<String>) -> Result<(SocketAddr, Receiver<String>), Failed> {
    let listener = TcpListener::bind("127.0.0.1:0").or_fail("a collector")?;
    let (address, (sender, texts)) = (listener.local_addr().or_fail("its address")?, mpsc::channel());
    std::thread::spawn(move || {
        listener.incoming().flatten().flat_map(read).try_for_each(|text| sender.send(text))
    });
    Ok((address, texts))
}

/// Answers one request of OTLP, and describes its content.
fn otlp(stream: TcpStream) -> io::Result<String> {
    let (mut stream, mut head, mut body) = (BufReader::new(stream), String::new(), vec![]);
    while stream.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    GzDecoder::new(stream.by_ref().take(length.unwrap_or_default())).read_to_end(&mut body)?;
    stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")?;
    Ok(match head.starts_with("POST /v1/traces ") {
        true => format!("{:?}", ExportTraceServiceRequest::decode(body.as_slice())?),
        false => format!("{head}{:?}", ExportLogsServiceRequest::decode(body.as_slice())?),
    })
}

fn gets(texts: &Receiver<String>, words: &[&str], mut meanwhile: impl FnMut()) -> Result<String, Failed> {
    let mut all = String::new();
    until(&format!("the collector has {words:?}"), SETTLES_WITHIN, || {
        meanwhile();
        all.extend(texts.try_iter());
        Ok(PollResult::at(words.iter().all(|word| all.contains(word)), all.clone()))
    })?;
    Ok(all)
}

fn shipping(world: &mut World) -> Result<(), Failed> {
    let nowhere = "http://127.0.0.1:9";
    let refused = world.mill.run(&["ship", "set", nowhere])?;
    expect(refused.code != 0 && refused.err.contains("didn't accept a test line"), "a refusal", &refused)?;

    let (address, texts) = collector(otlp)?;
    let url = format!("http://{address}");
    world
        .mill
        .feed(&["ship", "set", &url, "--traces", "100%", "--headers", "-"], "Key: secret\nOther: 1\n")?;
    world.deploy_ok(CONFIG)?;
    let visit =
        || drop(http::get_site(SocketAddr::from(([127, 0, 0, 1], 80)), "shop.test", "/version?key=1"));
    gets(
        &texts,
        &["key: secret", "version v1", "service.instance.id", "mill-ingress", "\"/version\""],
        visit,
    )?;

    world.mill.ok(&["ship", "set", nowhere, "--no-test"])?;
    world.deploy_ok(&CONFIG.replace("v1", "v2"))?;
    until("the status says so", SETTLES_WITHIN, || {
        let status = world.mill.run(&["status"])?.all();
        Ok(PollResult::at(status.contains("can't be shipped"), status))
    })?;
    let (address, texts) = collector(io::read_to_string)?;
    world.mill.ok(&["ship", "set", &format!("syslog+tcp://{address}")])?;
    let all = gets(&texts, &["version v2", "drained", " shop.web web-"], || ())?;
    expect(!all.contains("version v1"), "nothing comes twice", &all)?;
    world.mill.ok(&["ship", "show"])?;
    world.mill.ok(&["ship", "remove"]).map(drop)
}
