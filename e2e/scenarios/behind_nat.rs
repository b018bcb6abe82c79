//! A laptop sets up a server behind 1:1 NAT whose provider admits only SSH and HTTP, and adds one behind a jump host.

use std::path::Path;

use super::compose::write;
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::WIRE;
use crate::harness::json::Fields as _;
use crate::harness::servers::Servers;
use crate::harness::tool::Tool;
use crate::harness::{Context as _, Failed};

pub(super) const BEHIND_NAT: Scenario = Scenario {
    name: "behind_nat",
    setup: ScenarioSetup::Servers(|_, servers, deb| behind_nat(&servers, deb)),
};

/// The scenario's own packets to this address go to the first server.
const PUBLIC: &str = "203.0.113.7";

fn behind_nat(servers: &Servers, deb: &Path) -> Result<(), Failed> {
    let provider = format!(
        "ip route add {PUBLIC} dev {WIRE}
        iptables -t nat -A OUTPUT -d {PUBLIC} -j DNAT --to 10.77.0.1
        iptables -A OUTPUT -p tcp --dport 4400 -j DROP"
    );
    Tool::new("sh").args(["-ec", &provider]).run()?;

    let laptop = &servers.laptop;
    let deb = deb.to_str().or_fail("a path that is text")?;
    let cluster = laptop.json(&["init", &format!("ops@{PUBLIC}"), "--from", deb])?;
    let is_right = cluster.is("/url", format!("ssh://ops@{PUBLIC}").as_str())
        && cluster.is("/nodes/0/advertise", "10.77.0.1");
    expect(is_right, "the context uses SSH", &cluster)?;

    let image = servers.image("busybox:debian");
    write(
        &laptop.home().join("compose.yaml"),
        format!("services: {{web: {{image: '{image}', command: httpd -f, ports: ['80:80']}}}}"),
    )?;
    let up = laptop.ok(&["up"])?;
    expect(
        up.out.contains(&format!("http://{PUBLIC}")) && !up.err.contains("warning"),
        "`up` shows and reaches the public address",
        up,
    )?;
    let input = "x".repeat(50_000);
    let counted = laptop.feed(&["exec", "-i", "web", "--", "wc", "-c"], &input)?;
    expect(counted.out.trim() == "50000", "a stream passes the tunnel", counted)?;

    laptop.ok(&["node", "add", "behind-jump", "--from", deb])?;
    servers.all[0].ok(&["systemctl", "stop", "mill"])?;
    let version = laptop.json(&["version"])?;
    expect(version.is("/server/node", "box-2"), "the other node answers through the jump host", &version)?;

    servers.all[2].ok(&["systemctl", "stop", "mill"])?;
    let failed = laptop.run(&["nodes"])?;
    expect(
        failed.code == 3 && failed.err.contains("that the daemon runs"),
        "the error names the remedy",
        failed,
    )
}
