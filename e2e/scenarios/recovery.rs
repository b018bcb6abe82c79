//! Two of three machines are lost; the third goes on alone, and takes the others back.

use super::formation::{CONFIG, forms};
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::world::{SETTLES_WITHIN, allocs};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const RECOVERY: Scenario =
    Scenario { name: "lost_majority", setup: ScenarioSetup::Machine(recovery) };

fn recovery(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    forms(&hosts)?;
    let image = hosts.image("apps:1");
    let deploy = |host: &Host, version: &str| {
        let config = CONFIG.replace("IMAGE", &image).replace("\"v1\"", version);
        let file = host.folder.join("mill.kdl");
        std::fs::write(&file, config).or_fail("a config file")?;
        host.mill.run(&["deploy", "-f", file.to_str().or_fail("a path that is text")?])
    };
    let first = deploy(&hosts.all[2], "\"v1\"")?;
    expect(first.code == 0, "three replicas run", &first)?;
    hosts.all[0].node.end_daemon()?;
    hosts.all[1].node.end_daemon()?;

    // As an operator finds out: by what is refused, and what that says.
    let last = hosts.all[2].mill.clone();
    until("the question is asked", SETTLES_WITHIN, || {
        let asked = last.run(&["recover"])?;
        let says = ["2 of 3 voters are needed, and these are up: node-3", "add `--yes` to confirm"];
        Ok(PollResult::at(says.iter().all(|says| asked.err.contains(says)), asked))
    })?;
    let refused = deploy(&hosts.all[2], "\"v2\"")?;
    expect(refused.err.contains("`mill recover` on a surviving node"), "it says what helps", &refused)?;
    let recovered = last.ok(&["recover", "--yes"])?;
    expect(recovered.out.starts_with("node-3 is the leader"), "it leads alone", &recovered)?;
    let second = deploy(&hosts.all[2], "\"v2\"")?;
    expect(second.code == 0, "the cluster takes changes again", &second)?;

    hosts.all[0].node.start_again()?;
    hosts.all[1].node.start_again()?;
    until("all vote again, and nothing runs twice", SETTLES_WITHIN, || {
        let doctor = hosts.all[0].mill.run(&["doctor"])?;
        let all = allocs(&hosts.all[1].mill, "shop", "web")?;
        let healthy = all.iter().filter(|alloc| alloc.is("/phase", "healthy")).count();
        let running = hosts.all.iter().map(Host::containers).sum::<Result<usize, _>>()?;
        let vote = doctor.out.contains("3 of 3 voters are up");
        Ok(PollResult::at(vote && healthy == 3 && running == 3, (running, all)))
    })?;
    // The survivor runs all of it until then.
    hosts.all[1].mill.ok(&["rebalance"])?;
    let each = hosts.all.iter().map(Host::containers).collect::<Result<Vec<_>, _>>()?;
    expect(each == [1, 1, 1], "those that are back have replicas again", each)
}
