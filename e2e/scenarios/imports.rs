//! Tests that a mistaken import loses no data (product promise P14).

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::{Context as _, Failed, World};

pub(super) const REVERTED: Scenario =
    Scenario { name: "import_is_reverted", setup: ScenarioSetup::Node(reverted) };

const CONFIG: &str = r#"project "shop"
service "db" {
    image IMAGE(busybox:debian)
    entrypoint "sleep" "9999"
    volume "data" path="/data"
    stop grace="1s" drain="0s"
}
"#;

fn reverted(world: &mut World) -> Result<(), Failed> {
    world.deploy_ok(CONFIG)?;
    let mill = &world.mill;
    let has_only = |file: &str| {
        let listed = mill.ok(&["exec", "db", "ls", "/data"])?;
        expect(listed.out.trim() == file, &format!("the volume has only `{file}`"), listed)
    };
    mill.ok(&["exec", "db", "touch", "/data/orders"])?;
    let source = mill.home().join("source");
    std::fs::create_dir(&source).or_fail("a directory")?;
    let import = ["volume", "import", "shop/data", "source", "--yes"];
    let refused = mill.run(&import)?;
    expect(refused.code != 0 && refused.err.contains("no files"), "an empty source is refused", refused)?;

    std::fs::write(source.join("wrong"), "").or_fail("a file")?;
    let imported = mill.ok(&import)?;
    has_only("wrong")?;
    let hint = imported.err.split('`').nth(1).or_fail("the import says how to undo it")?;
    mill.ok(&hint.split(' ').skip(1).chain(["--yes"]).collect::<Vec<_>>())?;
    has_only("orders")?;

    let deleted = mill.json(&["volume", "replaced", "shop/data", "--delete", "--yes"])?;
    expect(deleted.list("")?.len() == 1, "the revert has kept the imported data", &deleted)?;
    let late = mill.run(&["volume", "revert", "shop/data", "--yes"])?;
    expect(late.code != 0 && late.err.contains("kept for a day"), "nothing is left to revert to", late)?;
    has_only("orders")?;
    mill.ok(&["undeploy", "shop", "--yes"]).map(drop)
}
