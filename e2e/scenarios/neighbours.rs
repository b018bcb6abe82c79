//! Two projects on two nodes: who reaches which service, from outside and from within, and by which certificate.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use super::{Scenario, ScenarioSetup};
use crate::harness::acme::AcmeServer;
use crate::harness::failed::expect;
use crate::harness::hosts::{BRIDGE, Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const NEIGHBOURS: Scenario =
    Scenario { name: "neighbours", setup: ScenarioSetup::Machine(neighbours) };

const SHOP: &str = r#"project "shop"
service "web" {
    image "REGISTRY/apps:1"
    command "hello"
    port 3000
    cpu 0.1
    memory "32M"
    env { VERSION "v1"; }
    place label="side" is="a"
    route "*"
    route "*" path="/staff" basic-auth="staff" strip-prefix=#true access-log=#true
    route "*.shop.example.com"
    route "own.example.com"
    listen 8080
    listen 8081 address="127.0.0.1"
    ALLOW
}
service "echo" {
    image "REGISTRY/apps:1"
    command "udp-echo"
    port 8080 protocol="udp"
    cpu 0.1
    memory "32M"
    place label="side" is="a"
    listen 5353
}
"#;

/// Its image has a busybox.
const BLOG: &str = r#"project "blog"
service "client" {
    image "REGISTRY/nats-server:debian"
    port 4222
    cpu 0.1
    memory "64M"
    place label="side" is="b"
}
"#;

fn neighbours(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    let (first, second) = (&hosts.all[0], &hosts.all[1]);
    let token = first.mill.json(&["init"])?.text("/join_token")?.to_owned();
    second.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    first.knows(2)?;
    for (node, label) in [("node-1", "side=a"), ("node-2", "side=b")] {
        first.mill.ok(&["node", "label", node, label])?;
    }
    let deploy = |config: &str, allow: &str| {
        let (file, registry) = (first.folder.join("mill.kdl"), hosts.registry().to_string());
        std::fs::write(&file, config.replace("REGISTRY", &registry).replace("ALLOW", allow))
            .or_fail("a config file")?;
        first.mill.ok(&["deploy", "-f", text(&file)?]).map(drop)
    };
    first.mill.feed(&["secret", "set", "shop/staff", "-"], "ann:first")?;
    deploy(SHOP, "")?;
    deploy(BLOG, "")?;

    from_outside(first, second)?;
    client_gets(first, true)?;
    first.mill.ok(&["settings", "isolate=on"])?;
    client_gets(first, false)?;
    let why = first.mill.ok(&["why", "shop/web"])?;
    expect(
        why.out.contains("shop/web doesn't allow blog/client"),
        "the other node's refusals are shown",
        &why,
    )?;
    deploy(SHOP, r#"allow from="blog/client""#)?;
    client_gets(first, true)?;
    let named = second.mill.ok(&["dns", "web.shop"])?;
    expect(
        named.out.contains("only containers of blog/client, shop/web may connect"),
        "the name is explained",
        &named,
    )?;
    certificates(machine, first, second)
}

fn text(path: &Path) -> Result<&str, Failed> {
    path.to_str().or_fail("a path that is text")
}

/// Waits until curl with these arguments gets the version.
fn gets_version(args: &[&str]) -> Result<(), Failed> {
    until(&format!("curl {args:?} is answered"), SETTLES_WITHIN, || {
        let answer = curl(args);
        Ok(PollResult::at(answer.as_ref().is_ok_and(|answer| answer == "v1"), answer))
    })
    .map(drop)
}

fn curl(args: &[&str]) -> Result<String, Failed> {
    Tool::new("curl").args(["-sS", "--fail", "--max-time", "5"]).args(args).run()
}

/// Visitors come to the node that has no replica.
fn from_outside(first: &Host, second: &Host) -> Result<(), Failed> {
    let url = |rest: &str| format!("http://{}{rest}/version", second.address);
    gets_version(&[&url("")])?;
    gets_version(&["--user", "ann:first", &url("/staff")])?;
    first.mill.feed(&["secret", "set", "shop/staff", "-", "--roll"], "ann:second")?;
    gets_version(&["--user", "ann:second", &url("/staff")])?;
    let old = curl(&["--user", "ann:first", &url("/staff")]);
    expect(format!("{old:?}").contains("401"), "the old password is refused", &old)?;
    let routes = first.mill.json(&["routes"])?;
    let counted = routes.pointer("/1/last_minute/requests").and_then(serde_json::Value::as_u64);
    expect(counted >= Some(3), "requests at the other node are counted", &routes)?;

    expect(second.fetch("http://127.0.0.1:8081/version")? == "v1", "the node reaches its loopback port", ())?;
    expect(curl(&[&url(":8081")]).is_err(), "others don't", ())?;
    let client = UdpSocket::bind((BRIDGE, 0)).or_fail("a socket")?;
    client.connect(SocketAddr::new(second.address, 5353)).or_fail("a socket")?;
    client.set_read_timeout(Some(Duration::from_secs(1))).or_fail("a socket")?;
    let ports_answer = || {
        gets_version(&[&url(":8080")])?;
        until("a datagram comes back", SETTLES_WITHIN, || {
            let echoed = client.send(b"hello").and_then(|_| client.recv(&mut [0; 8]));
            Ok(PollResult::at(echoed.as_ref().is_ok_and(|length| *length == 5), echoed))
        })
    };
    ports_answer()?;
    second.mill.ok(&["plane", "--replace", "--data-dir", text(second.node.data())?])?;
    ports_answer().map(drop).or_fail("with the next plane")
}

fn client_gets(host: &Host, is_answered: bool) -> Result<(), Failed> {
    let ask =
        ["exec", "blog/client", "--", "busybox", "wget", "-q", "-O", "-", "http://web.shop:3000/version"];
    until(&format!("the other project is answered: {is_answered}"), SETTLES_WITHIN, || {
        let asked = host.mill.run(&ask)?;
        Ok(PollResult::at(
            if is_answered { asked.out == "v1" } else { asked.all().contains("refused") },
            asked,
        ))
    })
    .map(drop)
}

/// One of the operator's, and a wildcard from a server that knows an external account.
fn certificates(machine: &Machine, first: &Host, second: &Host) -> Result<(), Failed> {
    let browse = |host: &str, root: &Path| {
        let (resolve, url) = (format!("{host}:443:{}", second.address), format!("https://{host}/version"));
        gets_version(&["--cacert", text(root)?, "--resolve", &resolve, &url])
    };
    let (own, key) = (first.folder.join("own.pem"), first.folder.join("own.key"));
    Tool::new("openssl")
        .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "90", "-subj", "/CN=own"])
        .args(["-addext", "subjectAltName=DNS:own.example.com", "-out", text(&own)?, "-keyout", text(&key)?])
        .run()?;
    first.mill.ok(&["cert", "add", text(&own)?, "--key", text(&key)?])?;
    browse("own.example.com", &own)?;

    let acme = AcmeServer::start(&machine.folder, BRIDGE.into(), second.address)?;
    let (id, mac) = AcmeServer::EXTERNAL_ACCOUNT;
    let set_issuer = |mac: &str, hook: &str| {
        let issuer = ["cert", "issuer", &acme.directory, "--ca", text(&acme.ca)?, "--dns-hook", hook];
        first.mill.feed(&[&issuer[..], &["--eab-key-id", id, "--eab-key-file", "-"]].concat(), mac)
    };
    for (mac, hook, failure) in [
        ("b3RoZXI", "/bin/false", "the ACME server refuses"),
        (mac, "/bin/false", "the DNS hook /bin/false failed"),
    ] {
        set_issuer(mac, hook)?;
        until("the failed order shows", SETTLES_WITHIN, || {
            let list = first.mill.ok(&["cert", "list"])?;
            Ok(PollResult::at(list.out.contains(failure), list))
        })?;
    }
    set_issuer(mac, text(&acme.hook)?)?;
    browse("any.shop.example.com", &acme.root)?;
    browse("own.example.com", &own)
}
