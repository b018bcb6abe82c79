//! Existing applications run as they are: the example of docs/reference/config.md, and servers from Debian's packages.

use std::fs;
use std::time::Duration;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, World, until};

pub(super) const OFFICE: Scenario = Scenario { name: "office", setup: ScenarioSetup::Addressed(office) };
pub(super) const STOCK: Scenario =
    Scenario { name: "stock_servers", setup: ScenarioSetup::Addressed(stock_servers) };

const EXAMPLE: &str = include_str!("../../config-examples/office.kdl");

/// One device that is `/dev/zero` under another name.
const CARDS: &str = "cdiVersion: 0.6.0
kind: example.com/card
devices:
- name: a
  containerEdits:
    env: [CARD=/dev/card0]
    deviceNodes: [{ path: /dev/card0, hostPath: /dev/zero }]
containerEdits:
  hooks: [{ hookName: createRuntime, path: /bin/touch, args: [touch, /run/cdi/hooked] }]
";

/// RabbitMQ takes 10 s of an idle core to start.
const SERVES_WITHIN: Duration = Duration::from_secs(120);

const SERVERS: &str = r#"project "stock"
service "db" {
    image IMAGE(postgresql:debian)
    volume "db" path="/var/lib/postgresql" size="200M"
}
service "cache" {
    image IMAGE(redis-server:open)
    volume "cache" path="/var/lib/redis" size="20M"
}
service "queue" {
    image IMAGE(rabbitmq-server:debian)
    volume "queue" path="/var/lib/rabbitmq" size="200M"
}
service "web" {
    image IMAGE(nginx-light:debian)
    route "stock.test"
}
"#;

fn office(world: &mut World) -> Result<(), Failed> {
    let (uploads, pages) = (world.machine.folder.join("uploads"), world.machine.folder.join("office"));
    for folder in [&uploads, &pages, &"/run/cdi".into()] {
        fs::create_dir_all(folder).or_fail("a folder")?;
    }
    fs::write(pages.join("index.html"), "first page\n").or_fail("a page")?;
    fs::write("/run/cdi/cards.yaml", CARDS).or_fail("a CDI specification")?;
    let config = EXAMPLE
        .replace("\"busybox\"", "IMAGE(busybox:debian)")
        .replace("/srv/uploads", &uploads.to_string_lossy());
    let refused = world.deploy(&config)?;
    expect(
        refused.code != 0 && refused.err.contains("allow-mounts"),
        "a mount needs its node's word",
        &refused,
    )?;
    world.node.put_env("MILL_ALLOW_MOUNTS", &uploads.to_string_lossy());
    world.node.end_daemon()?;
    world.node.start_again()?;
    until("the node says what it offers", SETTLES_WITHIN, || {
        let plan = world.mill.run(&["plan", "-f", &world.write("mill.kdl", &config)?])?;
        Ok(PollResult::at(plan.code == 0, plan))
    })?;
    world.deploy_ok(&config)?;

    wrote(world, "office/warm-up", "first page")?;
    wrote(world, "office/render", "rendering on /dev/card0")?;
    expect(fs::exists("/run/cdi/hooked").unwrap_or_default(), "the device's hook has run", ())?;
    let render = world.allocs("office", "render")?;
    expect(render.iter().all(|alloc| alloc.is("/phase", "completed")), "it has completed", &render)?;
    let facts = shell(
        world,
        "office/site",
        "hostname; cat /etc/motd; ulimit -n; echo up > /uploads/a; echo kept > /note",
    )?;
    expect(facts == "intranet\nWelcome\n4096\n", "its options hold", &facts)?;
    expect(uploads.join("a").exists(), "it writes to the node", ())?;
    let closed = shell(world, "office/node-watch", "nc site 81 2>&1; true")?;
    expect(closed.contains("Connection refused"), "a port without a listener refuses", &closed)?;
    world.mill.run(&["exec", "office/site", "--", "killall", "httpd"])?;
    says(world, "office/node-watch", "wget -qO- http://site:8080", "first page")?;
    says(world, "office/site", "cat /note", "kept")?;
    let tasks = world.mill.ok(&["ps"])?;
    expect(tasks.out.contains("30 4 * * * Europe/Berlin"), "the schedule is listed", &tasks)?;

    fs::write(pages.join("index.html"), "second page\n").or_fail("a page")?;
    world.deploy_ok(&config)?;
    says(world, "office/node-watch", "wget -qO- http://old_site:8080", "second page")?;
    prefers_the_project_here(world)
}

/// With two projects that have a `site`, the config file in the working directory decides.
fn prefers_the_project_here(world: &World) -> Result<(), Failed> {
    let other = "project \"other\"\nservice \"site\" { image IMAGE(busybox:debian); command \"sh\" \"-c\" \"echo other one\"; restart \"on-failure\" }";
    world.deploy_ok(other)?;
    for asked in [&["logs", "site"][..], &["logs"]] {
        let logs = world.mill.ok(asked)?;
        expect(
            logs.out.lines().count() == 1 && logs.out.contains("other one"),
            "the project here is meant",
            &logs,
        )?;
    }
    Ok(())
}

fn stock_servers(world: &mut World) -> Result<(), Failed> {
    let idle = |number| format!("service \"idle-{number}\" {{ image IMAGE(apps:1); command \"sleeper\" }}\n");
    let client =
        "service \"client\" { image IMAGE(busybox:debian); command \"sleep\" \"inf\"; init #true }\n";
    world.deploy_ok(&format!("project \"idle\"\n{}", (0..10).map(idle).collect::<String>()))?;
    let (psql, rabbit) = ("/usr/local/pgsql/bin/psql -h db -Atc", "/usr/lib/rabbitmq/bin/rabbitmqctl");
    for version in 0..=3 {
        // A changed variable replaces each replica.
        let marked = SERVERS.replace("\n}", &format!("\n    env VERSION=\"{version}\"\n}}"));
        world.deploy_ok(&format!("{}{client}", if version == 0 { SERVERS } else { &marked }))?;
        says(world, "stock/client", "printf 'AMQP\\0\\0\\11\\1' | nc -w 1 queue 5672 | strings", "RabbitMQ")?;
        says(world, "stock/client", "nc -w 1 db 5432 </dev/null && echo open", "open")?;
        says(world, "stock/client", "wget -qO- http://web", "Welcome to nginx")?;
        if version == 0 {
            says(world, "stock/db", &format!("{psql} \"create table words as select 'kept'\""), "SELECT 1")?;
            says(world, "stock/client", "echo 'SET word kept' | nc -w 1 cache 6379", "+OK")?;
            shell(world, "stock/queue", &format!("{rabbit} add_vhost kept"))?;
        }
        says(world, "stock/db", &format!("{psql} 'table words'"), "kept")?;
        says(world, "stock/client", "echo 'GET word' | nc -w 1 cache 6379", "kept")?;
        says(world, "stock/queue", &format!("{rabbit} list_vhosts"), "kept")?;
    }
    let routes = world.mill.json(&["routes"])?;
    expect(routes.list("")?.iter().all(|route| route["healthy"] == 1), "the route has its replica", &routes)
}

fn shell(world: &World, service: &str, script: &str) -> Result<String, Failed> {
    Ok(world.mill.ok(&["exec", service, "--", "sh", "-c", script])?.out)
}

/// Waits until a script in a service's container prints a text.
fn says(world: &World, service: &str, script: &str, wanted: &str) -> Result<(), Failed> {
    until(&format!("`{script}` says {wanted}"), SERVES_WITHIN, || {
        let ran = world.mill.run(&["exec", service, "--", "sh", "-c", script])?;
        Ok(PollResult::at(ran.out.contains(wanted), ran))
    })
}

fn wrote(world: &World, name: &str, wanted: &str) -> Result<(), Failed> {
    until(&format!("{name} has written {wanted}"), SETTLES_WITHIN, || {
        let logs = world.mill.ok(&["logs", name, "--all"])?;
        Ok(PollResult::at(logs.out.contains(wanted), logs))
    })
}
