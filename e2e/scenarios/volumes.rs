//! Tests that a database keeps its data over crashes, updates, a restore, restarts of everything and the end of its project,
//! until a user deletes its volume (product promise P7).

use std::time::Duration;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, World, processes, until};

pub(super) const POSTGRES: Scenario =
    Scenario { name: "postgres_keeps_its_data", setup: ScenarioSetup::Addressed(postgres) };
pub(super) const SHARED: Scenario =
    Scenario { name: "services_share_a_volume", setup: ScenarioSetup::Addressed(shared) };

/// A volume is removed within a moment after its deletion.
const REMOVED_WITHIN: Duration = Duration::from_secs(30);

/// Creates the database only where there is none, as PostgreSQL's own image does.
const BEGIN: &str = "set -e; cd /var/lib/postgresql; [ -s data/PG_VERSION ] || { /usr/local/pgsql/bin/initdb -D data -A trust \
                     --locale=C.UTF-8; }; exec /usr/local/pgsql/bin/postgres -D data";

/// PostgreSQL as Debian has it, its data in a volume. It runs as its own user, which must be let into the volume.
pub(crate) fn config(size: &str, version: &str) -> String {
    format!(
        r#"project "shop"
service "db" {{
    image IMAGE(postgresql:debian)
    command "-c" "{BEGIN}"
    port 5432
    cpu 0.2
    memory "256M"
    env {{ VERSION "{version}" }}
    health exec="/usr/local/pgsql/bin/pg_isready -h localhost -p 5432" interval="1s" timeout="10s" start-period="2m"
    volume "db-data" path="/var/lib/postgresql" size="{size}"
    stop signal="SIGINT" grace="30s" drain="0s"
}}
"#
    )
}

fn sql(world: &World, text: &str) -> Result<String, Failed> {
    let psql = ["exec", "shop/db", "--", "/usr/local/pgsql/bin/psql", "-h", "localhost", "-d", "postgres"];
    Ok(world.mill.ok(&[&psql[..], &["-At", "-c", text]].concat())?.out.trim().to_owned())
}

fn has_orders(world: &World, count: &str) -> Result<(), Failed> {
    world.settled("shop", "db", 1)?;
    let found = sql(world, "SELECT count(*) FROM orders")?;
    expect(found == count, "all rows are there", found)
}

fn postgres(world: &mut World) -> Result<(), Failed> {
    world.deploy_ok(&config("200M", "v1"))?;
    world.settled("shop", "db", 1)?;
    sql(world, "CREATE TABLE orders (id int)")?;
    sql(world, "INSERT INTO orders SELECT generate_series(1, 1000)")?;

    let server =
        processes::all().into_iter().find(|process| process.args.ends_with(&["-D".into(), "data".into()]));
    let before = world.settled("shop", "db", 1)?;
    processes::kill_9(server.or_fail("postgres runs")?.pid)?;
    until("it is started again", SETTLES_WITHIN, || {
        let now = world.allocs("shop", "db")?;
        let lives =
            |all: &[serde_json::Value]| all.first().and_then(|alloc| alloc.number("/incarnation").ok());
        Ok(PollResult::at(lives(&now) > lives(&before), now))
    })?;
    has_orders(world, "1000").or_fail("after kill -9")?;

    world.deploy_ok(&config("300M", "v2"))?;
    has_orders(world, "1000").or_fail("after an update that enlarges the volume")?;
    let refused = world.mill.run(&["scale", "db", "2"])?;
    expect(refused.code != 0 && refused.err.contains("db-data"), "a volume has one writer", &refused)?;
    let refused = world.mill.run(&["volume", "delete", "shop/db-data", "--yes"])?;
    expect(refused.code != 0 && refused.err.contains("shop/db"), "a used volume isn't deleted", &refused)?;

    let store = world.node.data().with_file_name("store");
    std::fs::create_dir(&store).or_fail("the store's directory")?;
    world.mill.feed(
        &["backup", "store", "set", store.to_str().or_fail("a path")?, "--passphrase-file", "-"],
        "secret",
    )?;
    world.mill.ok(&["volume", "backup", "shop/db-data"])?;
    sql(world, "DELETE FROM orders")?;
    world.mill.ok(&["volume", "restore", "shop/db-data", "--yes"])?;
    has_orders(world, "1000").or_fail("after a restore")?;
    let version = world.mill.ok(&["cp", "shop/db:/var/lib/postgresql/data/PG_VERSION", "-"])?;
    expect(version.out.contains("PG_VERSION\0"), "a file is copied out as an archive", &version)?;

    world.mill.ok(&["undeploy", "shop", "--yes"])?;
    let left = world.mill.ok(&["volume", "list"])?;
    expect(left.out.contains("shop/db-data"), "the volume outlives its project", &left)?;
    world.mill.ok(&["volume", "delete", "shop/db-data", "--yes"])?;
    world.mill.ok(&["volume", "revert", "shop/db-data", "--yes"])?;
    world.deploy_ok(&config("300M", "v2"))?;
    has_orders(world, "1000").or_fail("after its project and its volume were removed and came back")?;

    world.mill.ok(&["undeploy", "shop", "--yes"])?;
    world.mill.ok(&["volume", "delete", "shop/db-data", "--yes"])?;
    world.mill.ok(&["volume", "replaced", "shop/db-data", "--delete", "--yes"])?;
    let directory = world.node.data().join("volumes/shop");
    until("its data is gone", REMOVED_WITHIN, || {
        let left = world.mill.json(&["volume", "list"])?;
        let files = std::fs::read_dir(&directory).or_fail("the project's directory")?.count();
        Ok(PollResult::at(left.list("")?.is_empty() && files == 0, (left, files)))
    })
    .map(drop)
}

/// The image has files in `/etc`. The writer's volume gets them, and the reader sees them elsewhere.
const SHARERS: &str = r#"project "shop"
service "writer" {
    image IMAGE(busybox:debian)
    command "sleep" "1000"
    replicas 2
    volume "files" path="/etc" shared=#true
    stop signal="SIGKILL" drain="0s"
}
service "reader" {
    image IMAGE(busybox:debian)
    command "sleep" "1000"
    volume "files" path="/files" shared=#true read-only=#true
    stop signal="SIGKILL" drain="0s"
}
"#;

fn shared(world: &mut World) -> Result<(), Failed> {
    world.deploy_ok(SHARERS)?;
    let reads = |script| world.mill.run(&["exec", "shop/reader", "--", "sh", "-c", script]);
    let writers = world.settled("shop", "writer", 2)?;
    let writer = writers.first().or_fail("a replica")?.text("/id")?;
    world.mill.ok(&["exec", writer, "--", "sh", "-c", "echo written > /etc/note"])?;
    let seen = reads("cat /files/note; grep -c ^root: /files/passwd; touch /files/own")?;
    expect(
        seen.out == "written\n1\n" && seen.code != 0,
        "it reads the image's and the writer's files, and writes none",
        &seen,
    )?;
    let listed = world.mill.json(&["volume", "list"])?;
    expect(listed.list("/0/shared_with")? == ["writer"], "the list names both", &listed)?;
    let sized = world.deploy(&SHARERS.replace("shared=#true", "shared=#true size=\"8M\""))?;
    expect(sized.code != 0 && sized.err.contains("leave the size out"), "a directory gets no size", &sized)
}
