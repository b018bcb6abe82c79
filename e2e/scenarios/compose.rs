//! `mill up` runs a Compose file as it is: a web part that is built, a database and a cache.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::formation::forms;
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::world::{SETTLES_WITHIN, allocs, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const UP: Scenario = Scenario { name: "mill_up", setup: ScenarioSetup::Machine(on_one_node) };
pub(super) const THREE: Scenario =
    Scenario { name: "mill_up_on_three", setup: ScenarioSetup::Machine(on_three_nodes) };

const FILE: &str = r#"name: shop
services:
  web:
    build: web
    ports: ["8080:80"]
    environment: [DB_PASSWORD]
    deploy: {replicas: "${REPLICAS:-1}"}
    depends_on:
      db: {condition: service_healthy}
      cache: {condition: service_started}
  db:
    image: ${REGISTRY}/postgresql:debian
    volumes: [data:/var/lib/postgresql]
    healthcheck:
      test: /usr/local/pgsql/bin/pg_isready -h localhost
      interval: 1s
  cache:
    image: ${REGISTRY}/redis-server:open
volumes:
  data:
"#;

pub(super) const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "/bin"]
COPY pages /pages
STOPSIGNAL SIGKILL
CMD ["httpd", "-f", "-h", "/pages"]
"#;

const PASSWORD: &str = "never-shown-anywhere";

/// A checkout of the application on a host, and its user.
struct Checkout<'a> {
    host: &'a Host,
    mill: Mill,
    pages: PathBuf,
}

impl<'a> Checkout<'a> {
    fn on(host: &'a Host, registry: &str) -> Result<Self, Failed> {
        let (web, pages) = (host.folder.join("web"), host.folder.join("web/pages"));
        fs::create_dir_all(&pages).or_fail("the context")?;
        fs::copy("/bin/busybox", web.join("busybox")).or_fail("the context")?;
        write(&web.join("Dockerfile"), DOCKERFILE)?;
        write(&host.folder.join("compose.yaml"), FILE)?;
        write(&host.folder.join(".env"), format!("REGISTRY={registry}\nDB_PASSWORD={PASSWORD}\n"))?;
        let mill = with_builder(host)?;
        let checkout = Self { host, mill, pages };
        checkout.set_page("first").map(|()| checkout)
    }

    fn set_page(&self, text: &str) -> Result<(), Failed> {
        write(&self.pages.join("index.html"), text)
    }

    fn serves(&self, text: &str) -> Result<(), Failed> {
        let page = self.host.fetch(&format!("http://{}:8080", self.host.address))?;
        expect(page == text, "the published port has the page", &page)
    }

    fn shell(&self, service: &str, script: &str) -> Result<String, Failed> {
        let replica = allocs(&self.mill, "shop", service)?.pop().or_fail("a replica")?;
        Ok(self.mill.ok(&["exec", replica.text("/id")?, "--", "sh", "-c", script])?.out)
    }

    fn runs_whole(&self) -> Result<(), Failed> {
        self.serves("first")?;
        let said = self.shell(
            "web",
            "echo $DB_PASSWORD; echo PING | nc -w 1 cache 6379; nc -w 1 db 5432 </dev/null && echo open",
        )?;
        expect(
            said.split_whitespace().eq([PASSWORD, "+PONG", "open"]),
            "the web part reaches the others",
            &said,
        )?;
        let shown = self.mill.ok(&["inspect", "shop/web"])?;
        expect(!shown.out.contains(PASSWORD), "the password is a secret", &shown)?;
        let again = self.mill.ok(&["up"])?.all();
        expect(
            again.contains("nothing changed") && !again.contains("building"),
            "a second run does nothing",
            &again,
        )
    }

    /// The names of the nodes that have the newest image.
    fn holders(&self) -> Result<Vec<String>, Failed> {
        let images = self.mill.json(&["image", "list"])?;
        Ok(images.list("/0/nodes")?.iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }
}

/// Returns the host's client, set up to build images.
pub(super) fn with_builder(host: &Host) -> Result<Mill, Failed> {
    // The builder's store ends with the host.
    host.run("mount --mkdir -t tmpfs tmpfs /var/lib/containers")?;
    let settings = [("MILL_BUILDER", "buildah"), ("STORAGE_DRIVER", "vfs"), ("BUILDAH_ISOLATION", "chroot")];
    Ok(settings.into_iter().fold(host.mill.clone(), |mill, (name, value)| mill.with_env(name, value)))
}

pub(super) fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Failed> {
    fs::write(path, content).or_fail(path.display())
}

fn on_one_node(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 1)?;
    let checkout = Checkout::on(&hosts.all[0], &hosts.registry().to_string())?;
    let (mill, psql) = (&checkout.mill, "/usr/local/pgsql/bin/psql -h db -Atc");
    let first = mill.ok(&["up", "--yes"])?;
    expect(first.out.contains("web    http://10.77.0.1:8080"), "it ends with the addresses", &first)?;
    checkout.runs_whole()?;
    checkout.shell("db", &format!("{psql} \"create table words as select 'kept'\""))?;

    for step in ["building", "sent", "starting"] {
        checkout.set_page(step)?;
        let killed = mill.begin(&["up"])?;
        killed.says(step)?;
        drop(killed);
        mill.ok(&["up"])?;
        checkout.serves(step)?;
        settled(mill, "shop", "web", 1)?;
    }

    let converted = mill.ok(&["compose", "convert"])?.out;
    write(&checkout.host.folder.join("converted.kdl"), converted)?;
    let plan = mill.ok(&["plan", "-f", "converted.kdl"])?;
    expect(plan.all().contains("would change nothing"), "the converted file is the same project", &plan)?;

    mill.ok(&["down"])?;
    mill.ok(&["up"])?;
    let kept = checkout.shell("db", &format!("{psql} 'table words'"))?;
    expect(kept == "kept\n", "the volume outlives `down`", &kept)
}

fn on_three_nodes(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    forms(&hosts)?;
    let mut checkout = Checkout::on(&hosts.all[1], &hosts.registry().to_string())?;
    checkout.mill = checkout.mill.with_env("REPLICAS", "3");
    waits_for_room(&checkout)?;
    checkout.runs_whole()?;
    for host in &hosts.all {
        let all = allocs(&host.mill, "shop", "web")?;
        let name = host.mill.json(&["mesh"])?.text("/node")?.to_owned();
        expect(all.iter().any(|alloc| alloc.is("/node", &name)), "each node runs the image", &all)?;
    }

    let ids = checkout.mill.ok(&["ps", "-q", "web"])?;
    let signalled = checkout.mill.ok(&["kill", "-s", "CONT", "web"])?;
    let has_all = ids.out.lines().count() == 3 && ids.out.lines().all(|id| signalled.err.contains(id));
    expect(has_all, "`ps` lists each replica, and `kill` signals it", (&ids, &signalled))?;
    let ids = checkout.mill.ok(&["ps", "-q", "-p", "sho"])?;
    let signalled = checkout.mill.run(&["kill", "-s", "CONT", "cach"])?;
    expect(
        ids.out.is_empty() && signalled.code != 0,
        "a part of a name selects nothing",
        (&ids, &signalled),
    )?;

    checkout.set_page("second")?;
    let both = [checkout.mill.begin(&["up"])?, checkout.mill.begin(&["up"])?];
    for one in both {
        let ended = one.ended()?;
        expect(ended.code == 0, "two runs at once both succeed", &ended)?;
    }
    checkout.serves("second")?;

    let holders = checkout.holders()?;
    expect(holders.len() == 2 && holders.contains(&"node-2".to_owned()), "two nodes keep it", &holders)?;
    hosts.all[1].node.end_daemon()?;
    until("the other two have it", SETTLES_WITHIN, || {
        let images = hosts.all[0].mill.json(&["image", "list"])?;
        Ok(PollResult::at(images.list("/0/nodes")? == ["node-1", "node-3"], images))
    })
}

/// The node that receives the image has no room for it at first.
fn waits_for_room(checkout: &Checkout<'_>) -> Result<(), Failed> {
    let images = checkout.host.node.data().join("images");
    checkout.host.run(&format!("mount --mkdir -t tmpfs -o size=512k tmpfs {}", images.display()))?;
    let refused = checkout.mill.run(&["up"])?;
    expect(
        refused.code != 0 && refused.err.contains("free disk space on node-2"),
        "a full disk is named",
        &refused,
    )?;
    expect(checkout.mill.json(&["services"])?.list("")?.is_empty(), "nothing was deployed", ())?;
    checkout.host.run(&format!("mount -o remount,size=64m {}", images.display()))?;
    checkout.mill.ok(&["up"]).map(drop)
}
