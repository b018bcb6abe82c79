//! Paths between nodes that aren't as they should be: one drops large packets, another one everything.

use serde_json::Value;

use super::compose::write;
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Failed, Machine, PollResult, until};

pub(super) const PATHS: Scenario =
    Scenario { name: "paths_between_nodes", setup: ScenarioSetup::Machine(paths) };

/// Bytes of the largest packet on the cable of host 3.
const NARROW: &str = "link set host3 mtu 1400";

/// Nothing passes between hosts 1 and 2, as with a firewall that knows only one of them.
const WALL: [&str; 3] = [
    "nft add table ip wall",
    "nft add chain ip wall in { type filter hook input priority 0 ; }",
    "nft add rule ip wall in ip saddr 10.77.0.2 drop",
];

/// Containers in private mode at both ends of the narrow path, each serving a large file.
const ENDS: &str = r#"project "ends"
service "near" { place node="node-1"; listen 8001; SERVER }
service "far" { place node="node-3"; listen 8003; SERVER }
"#;
const SERVER: &str = r#"image "REGISTRY/busybox:debian"; command "httpd" "-f" "-h" "/bin"; port 80; network "private"; stop signal="SIGKILL";"#;

fn paths(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 3)?;
    let [first, second, third] = &hosts.all[..] else { return Err(Failed::because("three hosts")) };
    let token = first.mill.json(&["init"])?.text("/join_token")?.to_owned();
    Tool::new("ip").args(NARROW.split(' ')).run()?;
    for host in [second, third] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    // The state that a node receives when it joins is larger than a packet.
    hosts.all.iter().try_for_each(|host| host.knows(3))?;
    until("large packets fit the narrow path", SETTLES_WITHIN, || {
        // With `br_netfilter`, the bridge fragments the packets to host 3. Only those from it are always dropped.
        let narrow = third.mill.json(&["mesh"])?;
        let wide = first.mill.json(&["mesh"])?;
        let is_limited = |peer: &Value| peer.pointer("/mtu").is_some();
        let fits = narrow.list("/peers")?.iter().filter(|peer| is_limited(peer)).count() == 2
            && wide.list("/peers")?.iter().any(|peer| peer.is("/node", "node-2") && !is_limited(peer));
        Ok(PollResult::at(fits, (narrow, wide)))
    })?;
    large_transfers_pass(&hosts)?;

    WALL.iter().try_for_each(|command| first.run(command).map(drop))?;
    tells_of_pair(third, true)?;
    let report = third.mill.run(&["doctor"])?;
    expect(report.out.contains("node-1 and node-2 don't reach each other"), "it names the pair", &report)?;
    first.run("nft delete table ip wall")?;
    tells_of_pair(third, false)
}

/// Their packets pass none of the node's sockets, which the path's routes limit.
fn large_transfers_pass(hosts: &Hosts) -> Result<(), Failed> {
    let first = &hosts.all[0];
    let config = ENDS.replace("SERVER", SERVER).replace("REGISTRY", &hosts.registry().to_string());
    write(&first.folder.join("mill.kdl"), config)?;
    first.mill.ok(&["deploy"])?;
    for (client, server) in
        [("near", "far"), ("far", "near"), ("near", "10.77.0.1:8003"), ("far", "10.77.0.3:8001")]
    {
        let script = format!("timeout 5 wget -qO- http://{server}/busybox | cmp - /bin/busybox");
        until(&format!("{client} gets a large file from {server}"), SETTLES_WITHIN, || {
            let ran = first.mill.run(&["exec", client, "--", "sh", "-c", &script])?;
            Ok(PollResult::at(ran.code == 0, ran))
        })?;
    }
    Ok(())
}

/// Waits until a node that reaches both others says, or doesn't say any more, that they are apart.
fn tells_of_pair(host: &Host, apart: bool) -> Result<(), Failed> {
    until("it knows whether the two others reach each other", SETTLES_WITHIN, || {
        let (mesh, status) = (host.mill.json(&["mesh"])?, host.mill.json(&["status"])?);
        let pair = mesh.pointer("/apart/0") == Some(&serde_json::json!(["node-1", "node-2"]));
        let warns =
            status.list("/warnings")?.iter().any(|warning| warning.to_string().contains("node-1 and node-2"));
        Ok(PollResult::at((pair, warns) == (apart, apart), (mesh, status)))
    })
    .map(drop)
}
