//! `mill dev` listens only on the node's loopback address, which a container in private mode doesn't share.

use crate::harness::failed::expect;
use crate::harness::{Failed, World, http};
use crate::scenarios::{Scenario, ScenarioSetup};

pub(in crate::scenarios) const DEVELOPMENT: Scenario =
    Scenario { name: "private_network_in_dev", setup: ScenarioSetup::Node(run) };

const FILE: &str = r#"name: shop
x-web: &web {image: IMAGE(hello:v1), expose: ["8080"]}
services:
  new: {<<: *web, ports: ["8200:8080"]}
  old: {<<: *web, x-mill: {network: mapped}}
  closed: {<<: *web, x-mill: {network: mapped, allow: {from: old}}}
  hub: {<<: *web, network_mode: host}
  client: {image: IMAGE(busybox:debian), command: sleep inf, stop_signal: SIGKILL}
"#;

fn run(world: &mut World) -> Result<(), Failed> {
    world.mill.ok(&["up", "-f", &world.write("compose.yaml", FILE)?])?;
    for (service, wanted) in [("new", "v1"), ("old", "v1"), ("hub", "v1"), ("closed", "Connection refused")] {
        let script = format!("timeout 5 wget -qO- http://{service}:8080/version");
        let ran = world.mill.run(&["exec", "shop/client", "--", "sh", "-c", &script])?;
        expect(ran.all().contains(wanted), &format!("{service} says {wanted}"), &ran)?;
    }
    let answer = http::get(([127, 0, 0, 1], 8200).into(), "/version")?;
    expect(answer.body == "v1", "the published port answers", &answer)
}
