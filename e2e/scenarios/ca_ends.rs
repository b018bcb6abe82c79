//! A replaced CA comes to its end: a context keeps working, and a pipeline's token gets a month's notice.

use super::{Scenario, ScenarioSetup};
use crate::harness::clock::Clock;
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::node::Node;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Failed, Machine, PollResult, until};

pub(super) const CA_ENDS: Scenario = Scenario { name: "ca_ends", setup: ScenarioSetup::Machine(ca_ends) };

const API: &str = "https://127.0.0.1:4400";
const DAY: i64 = 86_400;

fn ca_ends(machine: &mut Machine) -> Result<(), Failed> {
    let clock = Clock::right(&machine.folder)?;
    let root = clock.on(&machine.mill)?;
    let mut node = Node::start(&root, &machine.folder)?;
    let mut go_to_day = |day: i64| {
        node.end_daemon()?;
        clock.set(day * DAY)?;
        node.start_again()?;
        root.json(&["status"]).map(|status| status["warnings"].to_string())
    };

    let token = root.json(&["token", "create", "--role", "admin"])?;
    let laptop = clock.on(&machine.mill.of_another(&machine.folder.join("laptop"))?)?;
    laptop.feed(&["login", API, "--name", "prod", "--token-file", "-"], token.text("/token")?)?;
    let pipeline = laptop.clone().with_env("MILL_ADDR", API).with_env("MILL_TOKEN", token.text("/token")?);

    go_to_day(1)?;
    root.ok(&["cert", "rotate-ca", "--keep", "80d", "--yes"])?;
    root.ok(&["token", "create", "--role", "viewer", "--expires", "70d"])?;
    let list = root.ok(&["token", "list"])?;
    expect(list.out.matches("never (its CA: ").count() == 2, "the two earlier tokens show the end", list)?;

    let early = go_to_day(30)?;
    expect(!early.contains("expires"), "there is no warning yet", &early)?;
    let late = go_to_day(60)?;
    let has_both = late.contains("(ID 1, 2)") && late.contains("the one with the ID 3");
    expect(has_both, "both ends are announced", &late)?;
    laptop.ok(&["nodes", "--context", "prod"])?;

    go_to_day(82)?;
    until("the pipeline's error names the cause", SETTLES_WITHIN, || {
        let refused = pipeline.run(&["nodes"])?;
        Ok(PollResult::at(refused.err.contains("its CA may have ended"), refused))
    })?;
    laptop.ok(&["nodes", "--context", "prod"])?;

    root.ok(&["cert", "rotate-ca", "--keep", "0s", "--yes"])?;
    let list = root.ok(&["token", "list"])?;
    expect(list.out.matches("never (its CA has expired)").count() == 2, "the tokens are still valid", list)
}
