//! Tests that an application serves its own data or none, through broken releases, a preview and a missing disk (product promises
//! P5, P14, P18 and P19).

use std::fs;
use std::net::SocketAddr;

use super::compose::write;
use super::transfers::text;
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::steady_client::SteadyClient;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, http, until};

pub(super) const NOTES: Scenario =
    Scenario { name: "notes_keep_their_rows", setup: ScenarioSetup::Machine(keeps_its_rows) };

pub(super) const DIRECTORY: Scenario =
    Scenario { name: "missing_project_directory", setup: ScenarioSetup::Machine(missing_directory) };

const SITE: &str = "notes.localhost";

const FILE: &str = r#"name: notes
x-mill:
  context: prod
  environments:
    production: {domain: "web=notes.localhost"}
services:
  web:
    image: ${REGISTRY}/gunicorn:debian
    command: gunicorn -b 0.0.0.0:8000 --chdir /app ${MODULE:-notes.wsgi}
    expose: ["8000"]
    volumes: ["./notes:/app/notes:ro"]
    depends_on: {db: {condition: service_healthy}}
  worker:
    image: ${REGISTRY}/busybox:debian
    command: [sh, -c, "sleep ${LIFETIME:-9999}; exit 1"]
    stop_signal: SIGKILL
    restart: always
  db:
    image: ${REGISTRY}/postgresql:debian
    volumes: [data:/var/lib/postgresql]
    stop_signal: SIGINT
    healthcheck:
      test: /usr/local/pgsql/bin/pg_isready -h localhost
      interval: 1s
      start_period: 2m
volumes:
  data:
networks:
  default: {name: backend}
"#;

/// `POST /TEXT` adds a row. Every request opens a new connection, and answers with all rows.
const APPLICATION: &str = r#"
from contextlib import closing
import psycopg2

def application(request: dict, respond) -> list[bytes]:
    with closing(psycopg2.connect(host="db", user="postgres", connect_timeout=3)) as db, db, db.cursor() as sql:
        sql.execute("create table if not exists notes (note text)")
        if request["REQUEST_METHOD"] == "POST":
            sql.execute("insert into notes values (%s)", [request["PATH_INFO"][1:]])
        sql.execute("select note from notes order by note")
        body = " ".join(note for note, in sql).encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"#;

fn keeps_its_rows(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    let laptop = check_out(&hosts)?;
    let ingress = SocketAddr::from((hosts.all[0].address, 80));
    laptop.ok(&["up"])?;
    http::post_site(ingress, SITE, "/first")?;

    let client = SteadyClient::asks("production's rows", move || has_rows(ingress, SITE, "first"));
    broken_releases(&laptop)?;
    preview(&laptop, ingress)?;
    client.all_answered()?;
    drop(client);

    unrelated_project(&laptop)?;
    http::post_site(ingress, SITE, "/second")?;
    boot_without_the_disk(machine, &mut hosts)?;
    until("all rows are back", SETTLES_WITHIN, || {
        has_rows(ingress, SITE, "first second").map(PollResult::Yes)
    })
}

/// Forms the cluster, and returns a client that reaches it only over the network.
fn check_out(hosts: &Hosts) -> Result<Mill, Failed> {
    let host = &hosts.all[0];
    let token = host.mill.json(&["init"])?.text("/join_token")?.to_owned();
    for other in &hosts.all[1..] {
        other.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    host.knows(3)?;
    let token = host.mill.json(&["token", "create", "--role", "admin"])?;
    let login = ["login", "https://10.77.0.1:4400", "--name", "prod", "--token-file", "-"];
    host.mill.feed(&login, token.text("/token")?)?;

    fs::create_dir(host.folder.join("notes")).or_fail("the application's directory")?;
    write(&host.folder.join("notes/wsgi.py"), APPLICATION)?;
    write(&host.folder.join("compose.yaml"), FILE)?;
    let laptop = host.mill.clone().with_env("MILL_SOCKET", "").with_env("MILL_CONTEXT", "prod");
    Ok(laptop.with_env("REGISTRY", &hosts.registry().to_string()))
}

fn has_rows(ingress: SocketAddr, site: &str, rows: &str) -> Result<(), Failed> {
    let answer = http::get_site(ingress, site, "/")?;
    expect(answer.status == 200 && answer.body == rows, &format!("{site} has the rows `{rows}`"), &answer)
}

fn broken_releases(laptop: &Mill) -> Result<(), Failed> {
    for (variable, value, service) in [("MODULE", "notes.missing", "web"), ("LIFETIME", "3", "worker")] {
        let up = laptop.clone().with_env(variable, value).run(&["up"])?;
        expect(up.code == 1 && up.err.contains(&format!("failed for {service}")), "the deploy fails", &up)?;
    }
    let processes = laptop.ok(&["exec", "worker", "--", "ps"])?;
    expect(processes.out.contains("sleep 9999"), "the old worker is back", &processes)
}

fn preview(laptop: &Mill, ingress: SocketAddr) -> Result<(), Failed> {
    let site = format!("pr-1.{SITE}");
    laptop.ok(&["up", "--env", "pr-1", "--like", "production"])?;
    http::post_site(ingress, &site, "/draft")?;
    (0..24).try_for_each(|_| has_rows(ingress, &site, "draft"))?;
    laptop.ok(&["down", "--env", "pr-1", "--purge", "--yes"]).map(drop)
}

/// `notes-admin` isn't a preview of `notes`, and without its file `down -v` deletes only the volume that it owns.
fn unrelated_project(laptop: &Mill) -> Result<(), Failed> {
    let file = r#"name: notes-admin
services:
  app:
    image: ${REGISTRY}/busybox:debian
    command: sleep 9999
    stop_signal: SIGKILL
    volumes: ["own:/own", "media:/media", "./notes:/notes"]
  tool: {image: "${REGISTRY}/busybox:debian", command: sleep 9999, stop_signal: SIGKILL, profiles: [tools], volumes: ["reports:/a"]}
volumes: {own: , reports: , media: {external: true}}"#;
    write(&laptop.home().join("admin.yaml"), file)?;
    laptop.ok(&["volume", "create", "notes-admin/media"])?;
    laptop.ok(&["up", "-f", "admin.yaml", "--profile", "tools"])?;
    laptop.ok(&["up", "-f", "admin.yaml"])?;
    let purge = laptop.run(&["down", "--env", "admin", "--purge", "--yes"])?;
    expect(purge.code == 4 && purge.err.contains("isn't a preview"), "the purge is refused", &purge)?;
    write(
        &laptop.home().join("compose.yaml"),
        FILE.replace("environments:", "environments:\n    admin: {}"),
    )?;
    let down = laptop.run(&["down", "--env", "admin", "--volumes", "--yes"])?;
    expect(down.code == 4, "a new environment doesn't remove it either", &down)?;

    fs::remove_file(laptop.home().join("compose.yaml")).or_fail("a directory without a file")?;
    laptop.ok(&["compose", "-p", "notes-admin", "down", "-v"])?;
    until("only its own volume is deleted", SETTLES_WITHIN, || {
        let list = laptop.ok(&["volume", "list"])?.out;
        let left = ["own", "reports", "media", "local-notes"]
            .map(|name| list.contains(&format!("notes-admin/{name}")));
        Ok(PollResult::at(left == [false, true, true, true], list))
    })
}

fn boot_without_the_disk(machine: &Machine, hosts: &mut Hosts) -> Result<(), Failed> {
    set_store(machine, &hosts.all[0].mill)?;
    let index = hosts.all.iter().position(|host| host.node.data().join("volumes/notes/data").exists());
    let index = index.or_fail("the database's node")?;
    let (volumes, disk) = (hosts.all[index].node.data().join("volumes"), machine.folder.join("disk"));
    hosts.all[index].kill()?;
    fs::rename(&volumes, &disk).and_then(|()| fs::create_dir(&volumes)).or_fail("a bare mount point")?;
    hosts.boot(index)?;

    let host = &hosts.all[index];
    waits_for_data(&host.mill, "notes/db")?;
    let backup = host.mill.run(&["volume", "backup", "notes/data"])?;
    expect(backup.code != 0 && backup.err.contains("missing"), "no backup is made", &backup)?;
    expect(!volumes.join("notes/data").exists(), "no empty volume is created", &volumes)?;
    host.run(&format!("mount --bind {} {}", disk.display(), volumes.display())).map(drop)
}

fn waits_for_data(mill: &Mill, service: &str) -> Result<(), Failed> {
    until("the missing data is reported", SETTLES_WITHIN, || {
        mill.run(&["why", service]).map(|why| PollResult::at(why.out.contains("is missing"), why))
    })?;
    let status = mill.run(&["status"])?;
    expect(
        status.out.contains("missing") && !status.out.contains("all healthy"),
        "status has it too",
        &status,
    )
}

fn missing_directory(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 1)?;
    let folder = hosts.all[0].folder.clone();
    let (data, disk) = (folder.join("files"), folder.join("disk"));
    let image = hosts.image("busybox:debian");
    let service =
        format!("image: '{image}', command: sleep 9999, stop_signal: SIGKILL, volumes: ['./files:/files']");
    let file = format!(
        "name: shop\nx-mill: {{environments: {{production: {{}}}}}}\nservices: {{app: {{{service}}}}}"
    );
    write(&folder.join("compose.yaml"), file)?;
    fs::create_dir(&data).or_fail("the project's directory")?;
    write(&data.join("invoice"), "paid")?;

    let mill = &hosts.all[0].mill;
    mill.ok(&["init"])?;
    mill.ok(&["up"])?;
    mill.ok(&["up", "--env", "pr-1", "--like", "production"])?;
    let seen = mill.ok(&["--env", "pr-1", "exec", "app", "--", "ls", "/files"])?;
    expect(seen.out.is_empty(), "the preview has none of production's files", &seen)?;

    hosts.all[0].kill()?;
    fs::rename(&data, &disk).and_then(|()| fs::create_dir(&data)).or_fail("a bare mount point")?;
    hosts.boot(0)?;
    let mill = &hosts.all[0].mill;
    waits_for_data(mill, "shop/app")?;
    fs::rename(&disk, &data).or_fail("the disk's return")?;
    until("the service has its files", SETTLES_WITHIN, || {
        mill.run(&["exec", "app", "--", "cat", "/files/invoice"])
            .map(|cat| PollResult::at(cat.out == "paid", cat))
    })?;

    set_store(machine, mill)?;
    mill.ok(&["volume", "backup", "shop/dir-files"])?;
    mill.ok(&["down"])?;
    fs::rename(&data, &disk).or_fail("the disk's loss")?;
    let up = mill.run(&["up"])?;
    expect(
        up.code == 1 && up.err.contains("missing"),
        "a directory with a backup is expected after `down`",
        &up,
    )
}

fn set_store(machine: &Machine, mill: &Mill) -> Result<(), Failed> {
    let store = machine.folder.join("store");
    fs::create_dir(&store).or_fail("the store's directory")?;
    mill.feed(&["backup", "store", "set", text(&store)?, "--passphrase-file", "-"], "correct horse").map(drop)
}
