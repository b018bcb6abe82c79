//! Writes Mill's nftables table, which masquerades the containers' packets and admits the replies.

use std::collections::BTreeSet;
use std::fmt::Display;

use super::forwarding::ForwardingPlan;
use super::{FirewallSpec, NetworkError, VETH_PREFIX, run};
use crate::datapath::network::links::IPV6_PREFIX;

/// `network.bpf.c` lets only routed packets with this mark into a container.
const REPLY_MARK: u32 = 0x6d69_6c6c;

const ONLY_REPLIES: &str = "ct state != { established, related } drop";

/// Returns the script for the IPv4 table. Nothing but replies is forwarded from the `guarded` interfaces.
pub(super) fn ipv4_script(spec: &FirewallSpec, plan: &ForwardingPlan) -> String {
    let guard = rule_for("iifname", &plan.guarded, ONLY_REPLIES);
    table("ip", &spec.range, &spec.subnet, plan, &guard)
}

/// Returns the script for the IPv6 table. IPv6 forwarding is on for all interfaces or for none.
pub(super) fn ipv6_script(plan: &ForwardingPlan, is_guarded: bool) -> String {
    let range = format!("{IPV6_PREFIX}/96");
    table("ip6", &range, &range, plan, if is_guarded { ONLY_REPLIES } else { "" })
}

fn table(
    family: &str,
    range: &impl Display,
    subnet: &impl Display,
    plan: &ForwardingPlan,
    guard: &str,
) -> String {
    let removal = removal(family);
    // As from another Docker network, only published ports are reached.
    let docker = rule_for(
        "oifname",
        &plan.docker_bridges,
        &format!(r#"iifname "{VETH_PREFIX}*" ct state new ct status & dnat == 0 drop"#),
    );
    format!(
        r#"{removal}table {family} mill {{
    chain forward {{
        type filter hook forward priority filter - 10; policy accept;
        # A route may be narrower than the container's interface, as that of a VPN is.
        iifname "{VETH_PREFIX}*" tcp flags syn tcp option maxseg size set rt mtu
        oifname "{VETH_PREFIX}*" ct state established,related accept
        # Packets to other nodes come here only to be fragmented, and their replies pass no hook.
        iifname "{VETH_PREFIX}*" oifname "mill*" accept
        # These would leave without masquerading, or with a port that their receiver doesn't know.
        iifname "{VETH_PREFIX}*" ct state invalid drop
        iifname "{VETH_PREFIX}*" ct state new tcp flags & (syn | ack) != syn drop
        {docker}
        iifname "{VETH_PREFIX}*" accept
        {family} daddr {range} oifname "mill*" iifname != "docker*" iifname != "br-*" drop
        # With br_netfilter, frames that a bridge switches pass this hook too.
        meta iifkind "bridge" meta oifkind "bridge" accept
        {guard}
    }}
    # This comes last, because other tables set and read marks too.
    chain replies {{
        type filter hook postrouting priority 1000; policy accept;
        oifname "{VETH_PREFIX}*" ct state established,related meta mark set {REPLY_MARK:#x}
    }}
    chain postrouting {{
        type nat hook postrouting priority 100; policy accept;
        {family} saddr {subnet} oifname != "mill*" oifname != "lo" masquerade
    }}
}}
"#
    )
}

pub(super) fn apply(script: &str) -> Result<(), NetworkError> {
    run("nft", &["-f", "-"], script)?.map(drop).ok_or(NetworkError::NoNftables)
}

/// Returns `None` if there is no table.
pub(super) fn list() -> Option<String> {
    let of = |family| run("nft", &["list", "table", family, "mill"], "").ok().flatten();
    Some(of("ip")? + &of("ip6").unwrap_or_default())
}

pub(super) fn remove() -> Result<(), NetworkError> {
    run("nft", &["-f", "-"], &["ip", "ip6"].map(removal).concat()).map(drop)
}

/// Declaring the table first lets the deletion succeed if there is none. A script is one transaction.
fn removal(family: &str) -> String {
    format!("table {family} mill\ndelete table {family} mill\n")
}

/// Returns a rule for a set of interfaces, or none for an empty set, which nft refuses.
fn rule_for(direction: &str, interfaces: &BTreeSet<String>, rest: &str) -> String {
    let names: Vec<String> = interfaces.iter().map(|name| format!("\"{name}\"")).collect();
    if names.is_empty() { String::new() } else { format!("{direction} {{ {} }} {rest}", names.join(", ")) }
}
