//! A Compose project keeps its data through updates, restarts and failed releases, and `mill up` reports its real state.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::compose::{with_builder, write};
use super::formation::forms;
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::world::{SETTLES_WITHIN, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const KEEPS: Scenario =
    Scenario { name: "compose_keeps_data", setup: ScenarioSetup::Machine(keeps_data) };
pub(super) const ON_THREE: Scenario =
    Scenario { name: "anonymous_volumes_on_three", setup: ScenarioSetup::Machine(replicas_keep_data) };

const FILE: &str = r#"name: shop
services:
  db:
    image: REGISTRY/postgresql:debian
    volumes: [data:/var/lib/postgresql]
    healthcheck: {test: /usr/local/pgsql/bin/pg_isready -h localhost, interval: 1s}
  worker:
    image: app
    environment: ["RELEASE=${RELEASE:-1}"]
    volumes: ["./uploads:/uploads:ro", "./tls:/tls:ro"]
    tmpfs: /state
    expose: [80]
  web:
    image: app
    build: web
    command: ["${PROGRAM:-httpd}", -f]
    ports: ["8080:80"]
    environment: [DB_PASSWORD, "RELEASE=${RELEASE:-1}"]
    volumes: ["./uploads:/uploads"]
    healthcheck: {test: "test ! -e /uploads/ill", interval: 1s, retries: 1}
    depends_on: [db, worker]
    x-mill: {keep-image-volumes: "${KEEP:-true}"}
volumes:
  data: {name: keepme}
"#;

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "/bin"]
RUN mkdir /state && touch /state/from-image /state/deleted
VOLUME /state
STOPSIGNAL SIGKILL
CMD ["httpd", "-f"]
"#;

const PSQL: &str = "/usr/local/pgsql/bin/psql -h db -Atc";

fn check_out(host: &Host, compose: &str) -> Result<Mill, Failed> {
    for directory in ["web", "tls"] {
        fs::create_dir_all(host.folder.join(directory)).or_fail(directory)?;
    }
    fs::copy("/bin/busybox", host.folder.join("web/busybox")).or_fail("the context")?;
    for (name, text) in [
        ("web/Dockerfile", DOCKERFILE),
        ("compose.yaml", compose),
        (".env", "DB_PASSWORD=tulip"),
        ("tls/site.key", "private\n"),
    ] {
        write(&host.folder.join(name), text)?;
    }
    fs::set_permissions(host.folder.join("tls/site.key"), Permissions::from_mode(0o600))
        .or_fail("the key")?;
    with_builder(host)
}

fn shell(mill: &Mill, name: &str, script: &str) -> Result<String, Failed> {
    let output = mill.ok(&["exec", name, "--", "sh", "-c", script])?.out;
    Ok(output.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn prints(mill: &Mill, name: &str, script: &str, expected: &str) -> Result<(), Failed> {
    let output = shell(mill, name, script)?;
    expect(output == expected, &format!("`{script}` in {name} prints `{expected}`"), &output)
}

fn has_all_data(mill: &Mill, release: &str) -> Result<(), Failed> {
    prints(mill, "db", &format!("{PSQL} 'table words'"), "kept")?;
    prints(
        mill,
        "web",
        "echo $RELEASE $DB_PASSWORD; ls /state",
        &format!("{release} tulip from-image written"),
    )?;
    prints(mill, "worker", "echo $RELEASE; ls /uploads", &format!("{release} photo"))
}

fn keeps_data(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 1)?;
    let host = &hosts.all[0];
    let file = FILE.replace("REGISTRY", &hosts.registry().to_string());
    let mill = check_out(host, &file)?;
    // At first the `VOLUME` is in the writable layer, as in a container that an earlier version started.
    mill.clone().with_env("KEEP", "false").ok(&["up", "--yes"])?;
    shell(&mill, "db", &format!("{PSQL} \"create table words as select 'kept'\""))?;
    shell(&mill, "web", "touch /uploads/photo /state/written /in-layer; rm /state/deleted")?;
    prints(
        &mill,
        "worker",
        "stat -c %a /tls/site.key; cat /tls/site.key; touch /state/temporary",
        "600 private",
    )?;

    mill.ok(&["restart"])?;
    mill.ok(&["stop", "web"])?;
    mill.ok(&["start", "web"])?;
    has_all_data(&mill, "1").or_fail("after a restart")?;
    prints(&mill, "web", "ls /in-layer", "/in-layer")?;
    prints(&mill, "worker", "ls /state", "")?;

    fs::remove_file(host.folder.join(".env")).or_fail("a fresh clone")?;
    write(&host.folder.join("compose.yaml"), file.replace("data:", "renamed:"))?;
    for (old, new) in [("1", "2"), ("2", "3")] {
        let release = mill.clone().with_env("RELEASE", new);
        let failed = release.clone().with_env("PROGRAM", "missing").run(&["up"])?;
        expect(failed.code == 1, "a broken release fails", &failed)?;
        has_all_data(&mill, old).or_fail("after a failed release")?;
        release.ok(&["up"])?;
        has_all_data(&mill, new).or_fail("after an update")?;
    }
    let mill = mill.with_env("RELEASE", "3");
    reports_a_taken_port(host, &mill, &file)?;
    reports_a_service_that_is_down(host, &mill)?;
    other_files_leave_the_data_alone(host, &mill, &hosts.image("apps:1"))
}

fn reports_a_taken_port(host: &Host, mill: &Mill, file: &str) -> Result<(), Failed> {
    // It goes into the background once it listens, and ends with the scenario.
    let holder = host.command("busybox").args(["httpd", "-p", "8081"]).status().or_fail("httpd")?;
    expect(holder.success(), "another program has the port", holder)?;
    write(&host.folder.join("taken.yaml"), file.replace("8080:80", "8081:80"))?;
    let up = mill.run(&["up", "-f", "taken.yaml"])?;
    expect(up.code == 1 && up.err.contains("can't open port 8081"), "a taken port is reported", &up)
}

fn reports_a_service_that_is_down(host: &Host, mill: &Mill) -> Result<(), Failed> {
    write(&host.folder.join("uploads/ill"), "")?;
    until("`mill up` fails", SETTLES_WITHIN, || {
        let up = mill.run(&["up", "--wait-timeout", "1"])?;
        Ok(PollResult::at(up.code == 1 && up.err.contains("because: web"), up.all()))
    })
}

fn other_files_leave_the_data_alone(host: &Host, mill: &Mill, image: &str) -> Result<(), Failed> {
    let other = format!("name: shop\nservices: {{other: {{image: '{image}'}}}}");
    write(&host.folder.join("web/compose.yaml"), &other)?;
    let refused = mill.run(&["up", "-f", "web/compose.yaml"])?;
    expect(
        refused.code != 0 && refused.err.contains("none of its services"),
        "another directory needs confirmation",
        &refused,
    )?;

    write(&host.folder.join("test.yaml"), &other)?;
    let down = mill.ok(&["down", "-f", "test.yaml", "-v", "-y"])?;
    expect(
        down.err.contains("shop/keepme") && !down.err.contains("removes"),
        "another file's volumes are kept",
        &down,
    )?;
    mill.ok(&["down", "-v", "-y"])?;
    until("the file's own volumes are deleted", SETTLES_WITHIN, || {
        let volumes = mill.json(&["volume", "list"])?;
        Ok(PollResult::at(volumes.list("")?.is_empty(), volumes))
    })
}

fn replicas_keep_data(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    forms(&hosts)?;
    let file = "name: shop\nservices: {web: {build: web, scale: 3, expose: [80], volumes: [/own], environment: [RELEASE]}}";
    let mill = check_out(&hosts.all[0], file)?;
    let in_each = |script: &str| -> Result<BTreeSet<String>, Failed> {
        settled(&mill, "shop", "web", 3)?
            .iter()
            .map(|alloc| shell(&mill, alloc.text("/id")?, script))
            .collect()
    };
    mill.ok(&["up"])?;
    let written = in_each("hostname | tee /own/name > /state/name; cat /own/name /state/name")?;
    expect(written.len() == 3, "each replica has its own volumes", &written)?;
    for command in [&["up"][..], &["restart"], &["drain", "node-2"], &["resume", "node-2"]] {
        mill.clone().with_env("RELEASE", "2").ok(command)?;
        let found = in_each("cat /own/name /state/name")?;
        expect(found == written, &format!("the data outlives {command:?}"), &found)?;
    }
    let store = hosts.all[0].folder.join("store");
    fs::create_dir(&store).or_fail("the store")?;
    mill.feed(
        &["backup", "store", "set", &store.to_string_lossy(), "--passphrase-file", "-"],
        "correct horse battery",
    )?;
    mill.ok(&["volume", "backup", "shop/anon-web-own-1"])?;

    hosts.all[2].node.end()?;
    hosts.all[2].node.end_plane()?;
    until("three replicas run on the other nodes", SETTLES_WITHIN, || {
        let allocs = mill.json(&["allocs"])?;
        let healthy = allocs
            .list("")?
            .iter()
            .filter(|it| it.is("/phase", "healthy") && !it.is("/node", "node-3"))
            .count();
        Ok(PollResult::at(healthy == 3, allocs))
    })
}
