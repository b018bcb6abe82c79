//! A web shop as people run one: a site with a certificate from an ACME server, and a database that keeps its orders.

use std::path::Path;

use super::{Scenario, ScenarioSetup};
use crate::harness::acme::AcmeServer;
use crate::harness::failed::expect;
use crate::harness::hosts::{BRIDGE, Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, processes, until};

pub(super) const SHOP: Scenario = Scenario { name: "web_shop", setup: ScenarioSetup::Machine(shop) };

const HOST: &str = "shop.example.com";

/// `db` creates its database only where there is none, as PostgreSQL's own image does.
const CONFIG: &str = r#"project "shop"
service "web" {
    image "REGISTRY/apps:1"
    command "hello"
    port 3000
    replicas 2
    cpu 0.1
    memory "32M"
    env {
        POSTGRES "${service.db.address}"
        PASSWORD "${secret(db.password)}"
    }
    health path="/health" interval="1s"
    route "shop.example.com"
    depends-on "db"
}
service "db" {
    image "REGISTRY/postgresql:debian"
    command "-c" "set -e; cd /var/lib/postgresql; [ -s data/PG_VERSION ] || { /usr/local/pgsql/bin/initdb -D data -A trust --locale=C.UTF-8; echo host all all all trust >> data/pg_hba.conf; }; exec /usr/local/pgsql/bin/postgres -D data -h '*'"
    port 5432
    cpu 0.2
    memory "256M"
    env { POSTGRES_PASSWORD "${secret(db.password)}" }
    health exec="/usr/local/pgsql/bin/pg_isready -h localhost -p 5432" interval="1s" timeout="10s" start-period="2m"
    volume "db-data" path="/var/lib/postgresql" size="200M"
    stop signal="SIGINT" grace="30s"
}
"#;

/// Asks a node's ingress as a browser does that trusts one CA.
fn browse(host: &Host, root: &Path, path: &str) -> Result<String, Failed> {
    let resolve = format!("{HOST}:443:{}", host.address);
    let url = format!("https://{HOST}{path}");
    let curl = Tool::new("curl").args(["-sS", "--fail", "--max-time", "5", "--cacert"]).args([root]);
    curl.args(["--resolve", &resolve, &url]).run()
}

/// Waits until a node's site has all orders.
fn has_orders(host: &Host, root: &Path) -> Result<(), Failed> {
    until("the site shows the orders", SETTLES_WITHIN, || {
        let answer = browse(host, root, "/sql/SELECT+count(*)+FROM+orders");
        Ok(PollResult::at(answer.as_ref().is_ok_and(|answer| answer == "1000"), answer))
    })
    .map(drop)
}

fn shop(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 3)?;
    let (first, second) = (&hosts.all[0], &hosts.all[1]);
    let token = first.mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    first.knows(3)?;
    // Any node answers challenges, also one that doesn't lead.
    let acme = AcmeServer::start(&machine.folder, BRIDGE.into(), second.address)?;
    let ca = acme.ca.to_str().or_fail("a path that is text")?;

    let closed = format!("https://{BRIDGE}:1/dir");
    first.mill.ok(&["cert", "issuer", &closed, "--ca", ca])?;
    first.mill.feed(&["secret", "set", "shop/db.password", "-"], "correct horse")?;
    let file = first.folder.join("mill.kdl");
    std::fs::write(&file, CONFIG.replace("REGISTRY", &hosts.registry().to_string()))
        .or_fail("a config file")?;
    first.mill.ok(&["deploy", "-f", file.to_str().or_fail("a path that is text")?])?;
    until("the failed order shows", SETTLES_WITHIN, || {
        let list = first.mill.ok(&["cert", "list"])?;
        Ok(PollResult::at(list.out.contains("can't be reached") && list.out.contains("next attempt"), list))
    })?;
    expect(browse(first, &acme.root, "/").is_err(), "a self-signed certificate isn't trusted", ())?;

    first.mill.ok(&["cert", "issuer", &acme.directory, "--ca", ca])?;
    until("the certificate is trusted", SETTLES_WITHIN, || {
        let answer = browse(first, &acme.root, "/health");
        Ok(PollResult::at(answer.is_ok(), answer))
    })?;
    browse(first, &acme.root, "/sql/CREATE+TABLE+orders+(id+int)")?;
    browse(first, &acme.root, "/sql/INSERT+INTO+orders+SELECT+generate_series(1,1000)")?;
    hosts.all.iter().try_for_each(|host| has_orders(host, &acme.root))?;

    let server =
        processes::all().into_iter().find(|process| process.args.ends_with(&["-h".into(), "*".into()]));
    processes::kill_9(server.or_fail("postgres runs")?.pid)?;
    second.node.kill_plane()?;
    hosts.all.iter().try_for_each(|host| has_orders(host, &acme.root)).or_fail("after kill -9")?;

    let (stolen, kept) = (acme.serials()?, hosts.all[0].mill.clone());
    kept.ok(&["remove", "node-3", "--force"])?;
    until("the certificate that it knows is revoked, and its successor isn't", SETTLES_WITHIN, || {
        let all = acme
            .serials()?
            .into_iter()
            .map(|serial| Ok((stolen.contains(&serial), acme.is_revoked(&serial)?)));
        let all = all.collect::<Result<Vec<_>, Failed>>()?;
        Ok(PollResult::at(all == [(true, true), (false, false)], all))
    })
    .map(drop)
}
