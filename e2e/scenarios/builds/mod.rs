//! Tests that a deploy sends only an edit, with a builder on the laptop and with one on a node.

use super::like_docker::{Case, from_a_client};
use super::{Scenario, ScenarioSetup};
use crate::harness::hosts::Hosts;
use crate::harness::{Failed, Machine, images};

pub(super) const ON_LAPTOP: Scenario =
    Scenario { name: "build_on_laptop", setup: ScenarioSetup::Machine(on_laptop) };

pub(super) const ON_NODE: Scenario =
    Scenario { name: "build_on_node", setup: ScenarioSetup::Machine(on_node) };

const FILES: &[(&str, &str)] =
    &[("compose.yaml", include_str!("compose.yaml")), ("functions.sh", include_str!("functions.sh"))];

fn on_laptop(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    // The builder's store ends with the host.
    hosts.all[0].run("mount --mkdir -t tmpfs tmpfs /var/lib/containers")?;
    from_a_client(&hosts, &Case { files: FILES, transcript: include_str!("on_laptop.txt") })
}

fn on_node(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    images::push_builder(hosts.registry())?;
    from_a_client(&hosts, &Case { files: FILES, transcript: include_str!("on_node.txt") })
}
