//! Tests that a cluster moves to three distant servers under load: the site keeps serving, and no commit is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::compose::write;
use super::formation::forms;
use super::transfers::{in_database, survives};
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::distance::Distance;
use crate::harness::failed::expect;
use crate::harness::hosts::{BRIDGE, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::ledger::{Database, Ledger};
use crate::harness::name_server::NameServer;
use crate::harness::steady_client::SteadyClient;
use crate::harness::world::{SETTLES_WITHIN, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, http, until};

pub(super) const MOVE: Scenario =
    Scenario { name: "cluster_moves_to_another_provider", setup: ScenarioSetup::Machine(moves) };

const HOST: &str = "www.eu.shop.test";
const ROUND_TRIP: Duration = Duration::from_millis(30);

/// The client keeps an address for almost the domain's TTL of 5 s.
const CACHED_FOR: Duration = Duration::from_secs(4);

const OLD: [&str; 3] = ["node-1", "node-2", "node-3"];

const SHOP: &str = "name: shop
services:
  web:
    image: REGISTRY/apps:1
    command: [hello]
    expose: [3000]
    environment: {VERSION: v1, PORT: 3000}
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1, constraints: [node.role == manager]}}
    x-mill: {route: {HOST: {https: 'off'}}, place: {apart-from: db}}
  pooler:
    image: REGISTRY/apps:1
    command: [hello]
    environment: {VERSION: v1, PORT: 3000}
    x-mill: {place: {beside: db}}
  db:
    image: REGISTRY/postgresql:debian
    stop_signal: SIGINT
    ports: ['5432:5432']
    volumes: ['db-data:/var/lib/postgresql']
volumes: {db-data: {}}
";

fn moves(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 6)?;
    let _distance = Distance::start(&[4, 5, 6], ROUND_TRIP)?;
    let new = hosts.all.split_off(3);
    let token = forms(&hosts)?;
    let names = Arc::new(NameServer::start(&machine.folder, "shop.test", BRIDGE.into())?);
    let (old_mill, mill) = (&hosts.all[0].mill, &new[0].mill);
    open_shop(&hosts, &names)?;

    for host in &new {
        host.mill.feed(&["join", "10.77.0.1:4400", "--label", "zone=new", "--token", "-"], &token)?;
    }
    new[0].knows(6)?;
    let verdict = mill.run(&["status", "--availability"])?;
    expect(verdict.out.contains("one zone has the majority"), "two zones can't protect a project", &verdict)?;

    let ledger = Ledger::start(Database::Postgres, (1..=6).map(|number| Ipv4Addr::new(10, 77, 0, number)));
    ledger.check(SETTLES_WITHIN)?;
    let client = visit(&names);
    survives(mill, "the move", || old_mill.ok(&[&["drain"], &OLD[..]].concat()).map(drop))?;
    old_mill.ok(&[&["remove"], &OLD[..]].concat())?;
    ledger.check(SETTLES_WITHIN)?;
    client.all_answered()?;

    let addresses = names.resolve(HOST)?;
    expect(addresses == new.iter().map(|host| host.address).collect(), "DNS follows", &addresses)?;
    obeys_rules(mill)?;
    let events = mill.ok(&["events"])?.out;
    expect(!events.contains(" is down"), "distance takes no node down", &events)?;
    let (count, pause) = (ledger.count(), ledger.longest_pause());
    writeln!(io::stdout(), "    all of {count} commits kept, longest pause {pause:.1?}").or_fail("stdout")
}

fn open_shop(hosts: &Hosts, names: &NameServer) -> Result<(), Failed> {
    let mill = &hosts.all[0].mill;
    OLD.iter().try_for_each(|node| mill.ok(&["node", "label", node, "zone=old"]).map(drop))?;
    let (issuer, provider) = (format!("https://{BRIDGE}:14000/dir"), format!("rfc2136://{BRIDGE}"));
    mill.feed(&["cert", "issuer", &issuer, "--dns-provider", &provider, "--dns-key-file", "-"], &names.key)?;
    mill.ok(&["domain", "add", HOST, "--ttl", "5s", "--replace"])?;

    let file = SHOP.replace("REGISTRY", &hosts.registry().to_string()).replace("HOST", HOST);
    write(&hosts.all[0].folder.join("compose.yaml"), file)?;
    mill.ok(&["up", "--yes", "--open-port", "db:5432"])?;
    until("the database takes tables", SETTLES_WITHIN, || {
        mill.ok(&in_database("pgbench", &["--initialize", "--scale", "2", "postgres"])).map(PollResult::Yes)
    })?;
    obeys_rules(mill)
}

fn obeys_rules(mill: &Mill) -> Result<(), Failed> {
    let nodes = |service, replicas| -> Result<BTreeSet<String>, Failed> {
        settled(mill, "shop", service, replicas)?
            .iter()
            .map(|alloc| Ok(alloc.text("/node")?.to_owned()))
            .collect()
    };
    let (db, pooler, web) = (nodes("db", 1)?, nodes("pooler", 1)?, nodes("web", 2)?);
    let holds = pooler == db && web.len() == 2 && web.is_disjoint(&db);
    expect(holds, "the placement rules hold", (db, pooler, web))
}

/// Asks every address that a resolver may still give out.
fn visit(names: &Arc<NameServer>) -> SteadyClient {
    let names = Arc::clone(names);
    let mut cache: BTreeMap<IpAddr, Instant> = BTreeMap::new();
    SteadyClient::asks("the site", move || {
        cache.extend(names.resolve(HOST)?.into_iter().map(|address| (address, Instant::now())));
        cache.retain(|_, seen| seen.elapsed() < CACHED_FOR);
        expect(!cache.is_empty(), "the name has an address", ())?;
        cache.keys().try_for_each(|address| {
            let answer = http::get_site(SocketAddr::new(*address, 80), HOST, "/version")?;
            expect(answer.status == 200, "the site answers", (address, answer))
        })
    })
}
