//! Tests that a rehearsal catches a migration which fails only on production's rows, and that nothing outside of its copy sees it
//! (product promises P19 and P21).

use std::fs;
use std::io::Read as _;
use std::net::TcpListener;

use super::compose::write;
use super::transfers::{in_database, text};
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const REHEARSAL: Scenario =
    Scenario { name: "rehearsal_catches_a_migration", setup: ScenarioSetup::Machine(run) };

/// Each way to a mail server in the cluster: a published port, a service in mapped mode, and a private one that admits everyone.
const MAIL: &str = r#"project "mail"
service "smtp" {
    image "BUSYBOX"
    entrypoint "sh" "-c" "exec nc -ll -p 2500 -e sh -c 'cat >> /tmp/inbox'"
    port 2500
    listen 2525
    stop signal="SIGKILL" drain="0s"
}
service "relay" {
    image "BUSYBOX"
    network "private"
    allow from="*/*"
    entrypoint "sh" "-c" "exec nc -ll -p 2500 -e sh -c 'cat >> /tmp/inbox'"
    port 2500
    stop signal="SIGKILL" drain="0s"
}"#;

/// The worker sends its version along each way before it is healthy.
const SHOP: &str = r#"name: shop
services:
  db:
    image: ${REGISTRY}/postgresql:debian
    command:
      - -c
      - >-
        set -e; cd /var/lib/postgresql;
        [ -s data/PG_VERSION ] || { /usr/local/pgsql/bin/initdb -D data -A trust --locale=C.UTF-8; echo 'host all all all trust' >> data/pg_hba.conf; };
        exec /usr/local/pgsql/bin/postgres -D data -h '*'
    volumes: [data:/var/lib/postgresql]
    stop_signal: SIGINT
    restart: always
    healthcheck: {test: /usr/local/pgsql/bin/pg_isready -h localhost, interval: 1s, start_period: 2m}
  migrate:
    image: ${REGISTRY}/postgresql:debian
    command: [-c, 'exec /usr/local/pgsql/bin/psql -h db -v ON_ERROR_STOP=1 -c "$$SQL" postgres']
    environment: {SQL: '${SQL}'}
    depends_on: {db: {condition: service_healthy}}
  worker:
    image: ${REGISTRY}/busybox:debian
    entrypoint:
      - sh
      - -c
      - |
        send() { echo ${VERSION}-$$1 | timeout 2 nc $$2 $$3; }
        send port 10.77.0.1 2525; send remote 10.77.0.2 2525; send mapped smtp.mail.mill 2500; send open relay.mail.mill 2500
        send outside ${OUTSIDE}; touch /tmp/sent; exec sleep 9999
    restart: always
    stop_signal: SIGKILL
    healthcheck: {test: test -e /tmp/sent, interval: 1s, start_period: 1m}
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
"#;

const TABLE: &str = "create table if not exists users (email text)";
const UNIQUE: &str = "create unique index by_email on users (email)";

fn run(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    let host = &hosts.all[0];
    let mill = &host.mill;
    let token = mill.json(&["init"])?.text("/join_token")?.to_owned();
    hosts.all[1].mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    host.knows(2)?;
    let store = machine.folder.join("store");
    fs::create_dir(&store).or_fail("the store's directory")?;
    mill.feed(&["backup", "store", "set", text(&store)?, "--passphrase-file", "-"], "correct horse")?;

    let mail = machine.folder.join("mail.kdl");
    write(&mail, MAIL.replace("BUSYBOX", &hosts.image("busybox:debian")))?;
    mill.ok(&["deploy", "-f", text(&mail)?])?;
    let outside = TcpListener::bind((hosts.registry().ip(), 0)).or_fail("the outside database listens")?;
    outside.set_nonblocking(true).or_fail("the outside database listens")?;
    let address = outside.local_addr().or_fail("its address")?;
    let configure = |version: &str, sql: &str| {
        let target = format!("{} {}", address.ip(), address.port());
        let variables =
            format!("REGISTRY={}\nOUTSIDE={target}\nVERSION={version}\nSQL={sql}\n", hosts.registry());
        write(&host.folder.join(".env"), variables)
    };

    write(&host.folder.join("compose.yaml"), SHOP)?;
    configure("v1", TABLE)?;
    mill.ok(&["up", "--yes"])?;
    until("production's messages arrive", SETTLES_WITHIN, || {
        let inbox = inbox(host)?;
        Ok(if inbox.lines().count() == 4 { PollResult::Yes(()) } else { PollResult::No(inbox) })
    })?;
    expect(received(&outside) == "v1-outside\n", "production reaches the outside database", address)?;
    query(host, "insert into users values ('ann@example.com'), ('ann@example.com')")?;
    mill.ok(&["backup", "now"])?;

    configure("v2", &format!("{TABLE}; {UNIQUE}"))?;
    let failed = mill.run(&["up", "--rehearse"])?;
    expect(failed.code == 1 && failed.err.contains("is duplicated"), "the migration fails", &failed)?;
    configure(
        "v3",
        &format!("{TABLE}; delete from users where ctid > (select min(ctid) from users); {UNIQUE}"),
    )?;
    mill.ok(&["up", "--rehearse"])?;

    let rows = query(host, "select count(*), to_regclass('by_email') is null from users")?;
    expect(rows.trim() == "2|t", "production has its rows and its schema", &rows)?;
    let seen = inbox(host)? + &received(&outside);
    expect(seen.lines().all(|line| line.starts_with("v1-")), "no one has heard of the copies", &seen)?;
    let volumes = mill.ok(&["volume", "list"])?;
    expect(!volumes.out.contains("rehearsal"), "the copies are deleted", &volumes)
}

fn query(host: &Host, sql: &str) -> Result<String, Failed> {
    Ok(host.mill.ok(&in_database("psql", &["-Atc", sql, "postgres"]))?.out)
}

fn inbox(host: &Host) -> Result<String, Failed> {
    let read = |service| host.mill.ok(&["exec", service, "--", "sh", "-c", "cat /tmp/inbox || true"]);
    Ok(read("mail/smtp")?.out + &read("mail/relay")?.out)
}

/// Returns what the waiting connections have sent. Each counts, also without a byte.
fn received(listener: &TcpListener) -> String {
    let mut all = String::new();
    while let Ok((mut connection, _)) = listener.accept() {
        if connection.read_to_string(&mut all).is_ok_and(|bytes| bytes > 0) {
            continue;
        }
        all.push_str("a connection\n");
    }
    all
}
