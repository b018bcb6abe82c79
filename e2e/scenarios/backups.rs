//! Tests that a Compose project comes back from its backup store after all of its nodes are lost, and that a volume's files fit into
//! its copies (product promise P15).

use std::fs;

use super::compose::{DOCKERFILE, with_builder, write};
use super::transfers::{has_all, in_database, load, text};
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::store::Store;
use crate::harness::{Context as _, Failed, Machine};

pub(super) const SHOP_RETURNS: Scenario =
    Scenario { name: "shop_returns_from_its_store", setup: ScenarioSetup::Machine(shop_returns) };

pub(super) const ENLARGED: Scenario =
    Scenario { name: "enlarged_volume_is_restored_and_moved", setup: ScenarioSetup::Machine(enlarged) };

const PASSPHRASE: &str = "correct horse";
const PASSWORD: &str = "only-in-the-cluster";

/// The image of `web` is built, and it writes to a directory of the project. The database has its write-ahead log on a volume without a schedule.
const FILE: &str = r#"name: shop
services:
  web:
    build: web
    ports: ["8080:80"]
    environment: [DB_PASSWORD]
    volumes: ["./uploads:/uploads"]
  db:
    image: ${REGISTRY}/postgresql:debian
    command:
      - -c
      - >-
        set -e; cd /var/lib/postgresql;
        [ -s data/PG_VERSION ] || /usr/local/pgsql/bin/initdb -D data -X /wal/log -A trust --locale=C.UTF-8;
        exec /usr/local/pgsql/bin/postgres -D data
    volumes: [data:/var/lib/postgresql, wal:/wal]
    stop_signal: SIGINT
    healthcheck:
      test: /usr/local/pgsql/bin/pg_isready -h localhost
      interval: 1s
      start_period: 2m
volumes:
  data:
    x-mill:
      backup: {schedule: "0 3 * * *", keep: 2}
      standby: {every: 10s}
  wal:
"#;

fn shop_returns(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 5)?;
    let (first, spare, rehearsal) = (&hosts.all[0], &hosts.all[3], &hosts.all[4]);
    up(&hosts)?;
    let status = first.mill.ok(&["status"])?;
    expect(
        status.out.contains("not backed up: shop/data, shop/dir-uploads, shop/wal;"),
        "they are named",
        &status,
    )?;
    let mut store = Store::start(machine, &hosts)?;
    let set = ["backup", "store", "set", &store.location, "--schedule", "nightly", "--passphrase-file", "-"];
    Store::client(&first.mill).feed(&set, PASSPHRASE)?;
    first.mill.ok(&in_database("pgbench", &["--initialize", "--scale", "2", "postgres"]))?;
    in_web(first, "echo photo > /uploads/file")?;
    first.mill.ok(&["volume", "backup", "shop/dir-uploads"])?;

    let (confirmed, _load) = load(&first.mill)?;
    let saved = hosts.all[1].mill.ok(&["volume", "backup", "shop/data"])?;
    expect(saved.out.contains("with shop/wal"), "both volumes are saved", &saved)?;
    hosts.all[..3].iter().try_for_each(Host::kill)?;

    store.relocate()?;
    store.check(PASSPHRASE)?;
    let before = store.files()?;
    for (host, flag) in [(rehearsal, "--rehearse"), (spare, "--all")] {
        // All hosts share a file system.
        fs::remove_dir_all(first.folder.join("uploads")).or_fail("the directory is lost")?;
        let restore =
            ["backup", "restore", "--store", &store.location, flag, "--passphrase-file", "-", "--yes"];
        Store::client(&host.mill).feed(&restore, PASSPHRASE)?;
        has_all(&host.mill, confirmed)?;
        let page = host.fetch(&format!("http://{}:8080", host.address))?;
        let found = in_web(host, "echo $DB_PASSWORD; cat /uploads/file")?;
        expect(page == "built" && found == format!("{PASSWORD}\nphoto\n"), "the shop is back", &found)?;
        if flag == "--rehearse" {
            expect(store.files()? == before, "a rehearsal leaves the store as it is", &before)?;
            host.kill()?;
        }
    }
    reverts_its_directory(spare)
}

fn reverts_its_directory(host: &Host) -> Result<(), Failed> {
    in_web(host, "echo later > /uploads/file")?;
    for (command, expected) in [("restore", "photo\n"), ("revert", "later\n")] {
        host.mill.ok(&["volume", command, "shop/dir-uploads", "--yes"])?;
        let found = in_web(host, "cat /uploads/file")?;
        expect(found == expected, "the directory has those files", &found)?;
    }
    Ok(())
}

fn in_web(host: &Host, script: &str) -> Result<String, Failed> {
    Ok(host.mill.ok(&["exec", "shop/web", "--", "sh", "-c", script])?.out)
}

/// A new file system of 512M has 32,768 inodes. One that was enlarged to that size has four times as many.
fn enlarged(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    let mill = &hosts.all[0].mill;
    let token = mill.json(&["init"])?.text("/join_token")?.to_owned();
    let file = machine.folder.join("mill.kdl");
    for size in ["32M", "512M"] {
        let image = hosts.image("busybox:debian");
        let program = r#"entrypoint "sleep" "9999"; stop signal="SIGKILL" drain="0s""#;
        let service = format!(r#"image "{image}"; {program}; volume "mail" path="/mail" size="{size}""#);
        write(&file, format!(r#"project "shop"; service "app" {{ {service}; }}"#))?;
        mill.ok(&["deploy", "-f", text(&file)?])?;
    }
    hosts.all[1].mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    hosts.all[0].knows(2)?;
    let shell = |script| mill.ok(&["exec", "shop/app", "--", "sh", "-c", script]);
    shell("cd /mail; seq 33000 | xargs touch")?;
    let store = machine.folder.join("store");
    fs::create_dir(&store).or_fail("the store's directory")?;
    mill.feed(&["backup", "store", "set", text(&store)?, "--passphrase-file", "-"], PASSPHRASE)?;
    mill.ok(&["volume", "backup", "shop/mail"])?;
    for command in [["restore", "shop/mail", "--yes"], ["move", "shop/mail", "node-2"]] {
        mill.ok(&[&["volume"][..], &command].concat())?;
        let count = shell("ls /mail | wc -l")?;
        expect(count.out.trim() == "33000", "all files are there", &count)?;
    }
    Ok(())
}

/// Makes a cluster of the first three hosts, and deploys the shop.
pub(super) fn up(hosts: &Hosts) -> Result<(), Failed> {
    let host = &hosts.all[0];
    let token = host.mill.json(&["init"])?.text("/join_token")?.to_owned();
    for other in &hosts.all[1..3] {
        other.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    host.knows(3)?;
    let registry = hosts.registry();
    let web = host.folder.join("web");
    fs::create_dir_all(web.join("pages")).or_fail("the context")?;
    fs::copy("/bin/busybox", web.join("busybox")).or_fail("the context")?;
    write(&web.join("Dockerfile"), DOCKERFILE)?;
    write(&web.join("pages/index.html"), "built")?;
    write(&host.folder.join("compose.yaml"), FILE)?;
    write(&host.folder.join(".env"), format!("REGISTRY={registry}\nDB_PASSWORD={PASSWORD}\n"))?;
    with_builder(host)?.ok(&["up", "--yes"]).map(drop)
}
