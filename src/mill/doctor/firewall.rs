//! Checks whether the machine's own packet filter lets the mesh in.
//!
//! # Why
//! WireGuard decrypts a packet, and the kernel takes it in once more, by the mesh's interface. A filter that denies by default drops
//! it there, even if it lets in everything that comes from outside for the ports of Mill.

use mill_api::client::DEFAULT_PORT;
use mill_api::doctor::{Check, Finding};
use mill_drivers_network::datapath::InputRules;
use mill_model::ports::Protocol;
use mill_model::{mesh, networks};

use super::host::said_by;

/// The packet filter's rules for incoming packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Firewall {
    /// It lets in what no rule forbids.
    Open,
    /// It drops what no rule lets in, and some rule is about the mesh's interface.
    KnowsMesh,
    /// It drops what no rule lets in, and none is about the mesh's interface.
    DropsMesh,
    /// The rules can't be read: only root can, and with `nft`.
    Unknown,
}

/// Reads the rules. `nft` lists those of iptables, ufw and firewalld too.
pub(super) async fn look() -> Firewall {
    match said_by("nft", &["list", "ruleset"]).await.filter(|output| output.status.success()) {
        Some(output) => read(&String::from_utf8_lossy(&output.stdout)),
        None => Firewall::Unknown,
    }
}

fn read(rules: &str) -> Firewall {
    match (denies_by_default(rules), rules.lines().any(admits_mesh)) {
        (false, _) => Firewall::Open,
        (true, true) => Firewall::KnowsMesh,
        (true, false) => Firewall::DropsMesh,
    }
}

/// Returns true for a rule that lets in what comes by the mesh, or that leads to such rules.
fn admits_mesh(rule: &str) -> bool {
    let is_about = rule.contains(&format!("iifname \"{}\"", mesh::INTERFACE))
        || rule.split_once("ip saddr ").and_then(|(_, rest)| rest.split(' ').next()).is_some_and(is_mesh);
    let verdict: Vec<&str> = rule.rsplitn(3, ' ').collect();
    is_about && matches!(verdict.as_slice(), ["accept", ..] | [_, "jump" | "goto", ..])
}

/// Returns true for the range of addresses that the mesh has by default.
fn is_mesh(range: &str) -> bool {
    range == networks::MESH.to_string()
}

/// Returns true if a chain for incoming IPv4 packets drops or rejects what reaches its end.
fn denies_by_default(rules: &str) -> bool {
    let (mut is_ipv4, mut is_input, mut last) = (false, false, "");
    for line in rules.lines().map(str::trim) {
        if line.starts_with("table ") {
            is_ipv4 = line.starts_with("table ip ") || line.starts_with("table inet ");
        } else if line.contains(" hook input ") {
            is_input = is_ipv4 && line.starts_with("type filter ");
            if is_input && line.contains("policy drop") {
                return true;
            }
        } else if line == "}" {
            if is_input && is_denial(last) {
                return true;
            }
            is_input = false;
        }
        last = line;
    }
    false
}

/// Returns true for a rule that denies every packet. It may count and log them, too.
fn is_denial(rule: &str) -> bool {
    let rule = match rule.strip_prefix("log prefix \"").and_then(|logged| logged.split_once("\" ")) {
        Some((_, rest)) => rest,
        None => rule,
    };
    let rule = match rule.strip_prefix("counter packets ") {
        // counter packets 7 bytes 420 drop
        Some(counted) => counted.splitn(4, ' ').last().unwrap_or_default(),
        None => rule,
    };
    matches!(rule, "drop" | "reject" | r#"xt target "REJECT""#) || rule.starts_with("reject with ")
}

/// Judges plain iptables rules, to which `mill init` can't add its own. `None`: they lack nothing.
pub(super) fn judge_iptables(rules: &InputRules, does_without_mesh: bool) -> Option<Finding> {
    let mut ports = vec![(Protocol::Tcp, 80), (Protocol::Tcp, 443), (Protocol::Tcp, DEFAULT_PORT)];
    ports.extend((!does_without_mesh).then_some((Protocol::Udp, mesh::PORT)));
    ports.retain(|(protocol, port)| !rules.names_port(*protocol, *port));
    let mut lacking: Vec<String> = ports.iter().map(|(_, port)| format!("port {port}")).collect();
    let mut commands: Vec<String> =
        ports.iter().map(|(protocol, port)| rules.command_to_open(*protocol, *port)).collect();
    if !does_without_mesh && !rules.names_mesh(networks::MESH.addr()) {
        lacking.push(mesh::INTERFACE.to_owned());
        commands.push(format!("iptables -I INPUT -i {} -j ACCEPT", mesh::INTERFACE));
    }
    if lacking.is_empty() || rules.is_of_ufw() {
        return None;
    }

    let what = format!("denies incoming traffic by default, with no rule for {}", lacking.join(", "));
    let fix = format!(
        "run `{}`, and keep the rules for the next boot, for example in /etc/iptables/rules.v4",
        commands.join("; ")
    );
    Some(Finding::warn(Check::Firewall, what, fix))
}

/// `does_without_mesh`: nodes send each other nothing by its interface.
pub(super) fn judge(firewall: Firewall, does_without_mesh: bool) -> Finding {
    let check = Check::Firewall;
    match firewall {
        Firewall::Unknown => Finding::ok(check, "its rules can't be read: only root can, with `nft`"),
        Firewall::DropsMesh if does_without_mesh => Finding::ok(check, "denies incoming traffic by default"),
        Firewall::Open => Finding::ok(check, "allows incoming traffic by default"),
        Firewall::KnowsMesh => Finding::ok(
            check,
            format!("denies incoming traffic by default, with a rule for {}", mesh::INTERFACE),
        ),
        Firewall::DropsMesh => {
            let what = format!("denies incoming traffic by default, with no rule for {}", mesh::INTERFACE);
            Finding::warn(check, what, check.advice().todo)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As ufw writes it by iptables.
    const UFW: &str = "\
table ip filter {
	chain ufw-user-input {
		tcp dport 22 counter packets 0 bytes 0 accept
	}

	chain INPUT {
		type filter hook input priority filter; policy drop;
		counter packets 0 bytes 0 jump ufw-user-input
	}
}
";

    /// As firewalld writes it.
    const FIREWALLD: &str = "\
table inet firewalld {
	chain filter_INPUT {
		type filter hook input priority filter + 10; policy accept;
		ct state { established, related } accept
		ct state invalid drop
		reject with icmpx admin-prohibited
	}
}
";

    #[test]
    fn filter_that_denies_by_default_must_name_the_mesh() {
        let with_mesh = UFW.replace("tcp dport 22", "iifname \"mill0\"");
        let counted =
            FIREWALLD.replace("reject with icmpx admin-prohibited", "counter packets 7 bytes 42 drop");
        let logged = counted.replace("counter packets", "log prefix \"[in] \" counter packets");
        let one_rule = FIREWALLD.replace("reject with icmpx admin-prohibited", "tcp dport 25 drop");
        for (rules, firewall) in [
            ("", Firewall::Open),
            (UFW, Firewall::DropsMesh),
            (FIREWALLD, Firewall::DropsMesh),
            (&counted, Firewall::DropsMesh),
            (&with_mesh, Firewall::KnowsMesh),
            (&UFW.replace("tcp dport 22", "ip saddr 10.99.0.0/16"), Firewall::KnowsMesh),
            (&UFW.replace("tcp dport 22", "ip saddr 10.98.0.0/16"), Firewall::DropsMesh),
            (&with_mesh.replace("accept", "drop"), Firewall::DropsMesh),
            (&logged, Firewall::DropsMesh),
            (&one_rule, Firewall::Open),
            (&UFW.replace("policy drop", "policy accept"), Firewall::Open),
            (&UFW.replace("hook input", "hook forward"), Firewall::Open),
            (&UFW.replace("table ip ", "table ip6 "), Firewall::Open),
        ] {
            assert_eq!(read(rules), firewall, "{rules}");
        }
    }
}
