//! Judges whether containers in private mode reach their name server, the outside and other nodes.

use std::net::SocketAddr;

use mill_api::client::DEFAULT_PORT;
use mill_api::doctor::{Check, Finding};
use mill_drivers_network::datapath::{PathReport, PathTargets};
use mill_drivers_system::host::resolvers::upstream_servers;
use mill_fsm::{Cluster, Node};
use mill_model::container_network::VXLAN_PORT;

use super::observer::Observer;

/// Servers outside the container network that are tried of each kind.
const TARGETS_MAX: usize = 1;

const INPUT_RULE: &str = r#"add `iifname "mill-*" accept` to the firewall's input chain"#;
const FORWARD_RULES: &str = r#"add `iifname "mill-*" accept` and `oifname "mill-*" ct state established,related accept` to the firewall's forward chain"#;

const WITH_FIREWALLD: &str =
    "with firewalld, run `firewall-cmd --zone=trusted --change-interface=mill-+` instead";
const LOWER_MTU: &str = "lower the MTU of the node's interface to that of its network";

/// The containers from which the paths are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origins {
    All,
    /// A VPN client blocks its own paths on purpose.
    WithoutNetAdmin,
}

/// `None`: the node has no part in a container network.
pub async fn finding(observer: &Observer, cluster: &Cluster, origins: Origins) -> Option<Finding> {
    cluster.settings.container_network?;
    let here = observer.node_name();
    let down = observer.down();
    let is_other = |node: &&Node| node.is_member && node.facts.name != here && !down.contains(&node.facts.id);
    let others: Vec<&Node> = cluster.nodes.values().filter(is_other).collect();
    let apis = others.iter().map(|node| SocketAddr::new(node.facts.advertise, DEFAULT_PORT));
    let outside = apis
        .filter(SocketAddr::is_ipv4)
        .take(TARGETS_MAX)
        .chain(upstream_servers().into_iter().take(TARGETS_MAX));
    let targets = PathTargets {
        outside: outside.collect(),
        skips_net_admins: origins == Origins::WithoutNetAdmin,
        subnets: others.iter().filter_map(|node| node.subnet).collect(),
    };
    Some(judge(cluster, &others, &observer.backend.probe_paths(targets).await?))
}

/// `others` are the nodes that were tried. Those that are down aren't among them.
fn judge(cluster: &Cluster, others: &[&Node], report: &PathReport) -> Finding {
    let (mut working, mut blocked, mut fixes) = (vec![], vec![], vec![]);
    let mut note = |path: String, works: bool, fix: &str| {
        if works {
            working.push(path);
        } else {
            blocked.push(path);
            fixes.push(fix.to_owned());
        }
    };
    if let Some(works) = report.reaches_name_server {
        note("their DNS server".to_owned(), works, &format!("{INPUT_RULE} ({WITH_FIREWALLD})"));
    }
    if let Some((target, works)) = report.reaches_outside {
        note(format!("the outside ({target})"), works, FORWARD_RULES);
        if report.loses_full_packets {
            note(format!("{target} with full-size packets"), false, LOWER_MTU);
        }
    }
    if others.iter().any(|node| node.subnet.is_some()) {
        let is_cut_off =
            |node: &&Node| node.subnet.is_some_and(|it| report.unreachable_subnets.contains(&it));
        let names: Vec<&str> =
            cluster.nodes.values().filter(is_cut_off).map(|node| node.facts.name.as_str()).collect();
        let fix = match cluster.networks.mesh {
            Some(_) => "allow all traffic on mill0, and run `mill doctor` on the other node".to_owned(),
            None => format!(
                "allow {VXLAN_PORT}/udp between the nodes, for example with `ufw allow {VXLAN_PORT}/udp`"
            ),
        };
        let path = if names.is_empty() {
            "the other nodes that are up".to_owned()
        } else {
            format!("the containers on {}", names.join(" and "))
        };
        note(path, names.is_empty(), &fix);
    }
    match (blocked.is_empty(), working.is_empty()) {
        (true, true) => Finding::ok(Check::ContainerPaths, "not tried: no container runs in private mode"),
        (true, false) => {
            Finding::ok(Check::ContainerPaths, format!("containers reach {}", working.join(", ")))
        }
        (false, _) => Finding::warn(
            Check::ContainerPaths,
            format!("containers don't reach {}", blocked.join(", ")),
            fixes.join("; "),
        ),
    }
}
