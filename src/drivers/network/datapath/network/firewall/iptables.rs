//! Accepts the containers' packets in the iptables `filter` table, whose policies Docker and ufw set to DROP.

use std::collections::BTreeSet;

use mill_model::limits::MAPPED_PORTS;
use tracing::{debug, info};

use super::{FirewallSpec, NetworkError, VETH_PREFIX, run};

/// Built-in chains, each of which jumps to Mill's chain of the same name with this prefix.
const CHAINS: [&str; 2] = ["INPUT", "FORWARD"];
pub(super) const PREFIX: &str = "MILL-";

/// Seconds to wait for another program's lock on the rules.
const WAIT: &str = "--wait=5";

/// The programs for one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Family {
    list: &'static str,
    restore: &'static str,
}

pub(super) const IPV4: Family = Family { list: "iptables", restore: "iptables-restore" };
const IPV6: Family = Family { list: "ip6tables", restore: "ip6tables-restore" };

/// Adds the rules if the table can drop packets. Returns the IPv4 rules that it had before.
pub(super) fn ensure(spec: &FirewallSpec) -> Result<String, NetworkError> {
    if spec.has_ipv6 {
        ensure_in(IPV6, forward_rules())?;
    }
    ensure_in(IPV4, rules(spec))
}

pub(super) fn remove() -> Result<(), NetworkError> {
    [IPV4, IPV6].into_iter().try_for_each(remove_from)
}

fn ensure_in(family: Family, rules: BTreeSet<String>) -> Result<String, NetworkError> {
    let present = list(family);
    if let Some(script) = changes(rules, &present) {
        restore(family, &script)?;
        info!(program = family.list, "wrote the iptables rules of the container network");
    }
    Ok(present)
}

fn remove_from(family: Family) -> Result<(), NetworkError> {
    let present = list(family);
    let mut script = vec![];
    for chain in CHAINS.into_iter().filter(|chain| present.contains(&format!("-N {PREFIX}{chain}"))) {
        let jumps = present.lines().filter(|line| *line == jump("-A", chain));
        script.extend(jumps.map(|_| jump("-D", chain)));
        script.extend(["-F", "-X"].map(|command| format!("{command} {PREFIX}{chain}")));
    }
    if script.is_empty() { Ok(()) } else { restore(family, &script) }
}

/// Returns the lines for `iptables-restore`. `None`: nothing needs to change.
fn changes(rules: BTreeSet<String>, present: &str) -> Option<Vec<String>> {
    let present: BTreeSet<&str> = present.lines().collect();
    let may_drop = present
        .iter()
        .any(|line| line.starts_with("-A") || line.starts_with("-P") && !line.ends_with("ACCEPT"));
    let mut wanted = vec![];
    if present.contains("-N DOCKER-USER") {
        // Docker's chains decide on its published ports, with the admin's rules.
        wanted.extend(["br-+", "docker+"].map(|bridges| {
            format!("-A {PREFIX}FORWARD -i {VETH_PREFIX}+ -o {bridges} -m conntrack --ctstate DNAT -j RETURN")
        }));
    }
    wanted.extend(rules);
    let own = present.iter().copied().filter(|line| line.starts_with(&format!("-A {PREFIX}")));
    let lacking: Vec<&str> =
        CHAINS.into_iter().filter(|chain| !present.contains(jump("-A", chain).as_str())).collect();
    if !may_drop || lacking.is_empty() && own.eq(BTreeSet::from_iter(&wanted)) {
        return None;
    }
    let declarations = CHAINS.map(|chain| format!(":{PREFIX}{chain} - [0:0]"));
    Some(
        declarations
            .into_iter()
            .chain(wanted)
            .chain(lacking.into_iter().map(|chain| jump("-I", chain)))
            .collect(),
    )
}

/// The rules as `iptables -S` prints them.
fn rules(spec: &FirewallSpec) -> BTreeSet<String> {
    let node = spec.name_server.ip();
    let mut rules = forward_rules();
    for ports in
        [spec.name_server.port().to_string(), format!("{}:{}", MAPPED_PORTS.start(), MAPPED_PORTS.end())]
    {
        rules.extend(["tcp", "udp"].map(|protocol| {
            format!("-A {PREFIX}INPUT -d {node}/32 -i {VETH_PREFIX}+ -p {protocol} -m {protocol} --dport {ports} -j ACCEPT")
        }));
    }
    rules
}

fn forward_rules() -> BTreeSet<String> {
    BTreeSet::from([
        format!("-A {PREFIX}FORWARD -i {VETH_PREFIX}+ -j ACCEPT"),
        format!("-A {PREFIX}FORWARD -o {VETH_PREFIX}+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
    ])
}

fn jump(command: &str, chain: &str) -> String {
    format!("{command} {chain} -j {PREFIX}{chain}")
}

/// A node whose iptables can't list the table, as when nftables has one of that name, isn't filtered by iptables.
pub(super) fn list(family: Family) -> String {
    let listed = run(family.list, &[WAIT, "-S"], "");
    listed.inspect_err(|error| debug!(%error, "iptables lists no rules")).ok().flatten().unwrap_or_default()
}

fn restore(family: Family, lines: &[String]) -> Result<(), NetworkError> {
    run(family.restore, &[WAIT, "--noflush"], &format!("*filter\n{}\nCOMMIT\n", lines.join("\n"))).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_added_once_and_only_where_packets_may_be_dropped() {
        let (range, subnet) = ("172.16.0.0/16".parse().unwrap(), "172.16.0.0/22".parse().unwrap());
        let spec =
            FirewallSpec { range, subnet, has_ipv6: false, name_server: "10.99.0.1:4403".parse().unwrap() };
        assert_eq!(changes(rules(&spec), "-P INPUT ACCEPT\n-P FORWARD ACCEPT\n"), None);
        let script = changes(rules(&spec), "-P FORWARD DROP\n-A INPUT -j MILL-INPUT\n").unwrap();
        assert_eq!(
            script.iter().filter(|line| line.starts_with("-I")).collect::<Vec<_>>(),
            ["-I FORWARD -j MILL-FORWARD"]
        );
        let applied = format!("-A INPUT -j MILL-INPUT\n{}", script.join("\n").replace("-I ", "-A "));
        assert_eq!(changes(rules(&spec), &applied), None);
    }
}
