//! Finds the ports that iptables or firewalld keeps closed because no rule is about them.
//!
//! # Why
//! `nft` can't print all rules of iptables, and none of its legacy backend. A port counts as handled if any rule names it: an admin
//! who has restricted or denied it needs no warning.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use mill_model::Ipv4Net;
use mill_model::mesh::INTERFACE;
use mill_model::ports::Protocol;

use super::{firewalld, iptables};

/// The rules for incoming packets of a node that denies by default. Mill's own aren't among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputRules {
    /// As `iptables -S` prints them.
    rules: Vec<String>,
    /// The ports that firewalld's rules name, if it is the firewall.
    firewalld: Option<Vec<(Protocol, RangeInclusive<u16>)>>,
}

impl InputRules {
    /// Returns `None` if iptables accepts by default, or isn't in use.
    pub async fn read() -> Option<Self> {
        Self::parse(&mill_drivers_system::files::off_thread(|| iptables::list(iptables::IPV4)).await.ok()?)
    }

    /// Returns the rules of iptables, or else those of firewalld.
    pub async fn read_with_firewalld() -> Option<Self> {
        match Self::read().await {
            Some(rules) => Some(rules),
            None => {
                Self::parse_firewalld(&mill_drivers_system::files::off_thread(firewalld::table).await.ok()??)
            }
        }
    }

    /// Reads firewalld's nftables table. The layout of its chains changes between versions, but their prefix doesn't.
    fn parse_firewalld(table: &str) -> Option<Self> {
        let mut is_input = false;
        let mut denies = false;
        let mut ports = vec![];
        for line in table.lines().map(str::trim) {
            if let Some(chain) = line.strip_prefix("chain ") {
                is_input = chain.starts_with("filter_IN_");
            } else if is_input {
                denies |= line == "drop" || line.starts_with("reject");
                ports.extend(destination_ports(line));
            }
        }
        denies.then_some(Self { rules: vec![], firewalld: Some(ports) })
    }

    pub fn parse(listing: &str) -> Option<Self> {
        let mut denies = listing.lines().any(|line| line == "-P INPUT DROP");
        let mut seen = BTreeSet::new();
        let mut chains = vec!["INPUT"];
        let mut rules = vec![];
        while let Some(chain) = chains.pop() {
            for rule in listing.lines().filter(|rule| value_of(rule, "-A") == Some(chain)) {
                // A rule that was appended after this one never matches.
                if rule == "-A INPUT -j DROP" || rule.starts_with("-A INPUT -j REJECT") {
                    denies = true;
                    break;
                }
                let target = value_of(rule, "-j").or_else(|| value_of(rule, "-g"));
                chains.extend(
                    target.filter(|target| !target.starts_with(iptables::PREFIX) && seen.insert(*target)),
                );
                rules.push(rule.to_owned());
            }
        }
        denies.then_some(Self { rules, firewalld: None })
    }

    pub fn is_of_ufw(&self) -> bool {
        self.rules.iter().any(|rule| rule.starts_with("-A INPUT -j ufw-"))
    }

    pub fn names_port(&self, protocol: Protocol, port: u16) -> bool {
        if let Some(ports) = &self.firewalld {
            return ports.iter().any(|(own, range)| *own == protocol && range.contains(&port));
        }
        let covers = |range: &str| {
            let (first, last) = range.split_once(':').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u16| first <= port)
                && last.parse().is_ok_and(|last: u16| port <= last)
        };
        let rules = self.rules.iter().filter(|rule| value_of(rule, "-p") == Some(protocol_name(protocol)));
        rules
            .filter_map(|rule| value_of(rule, "--dport").or_else(|| value_of(rule, "--dports")))
            .flat_map(|list| list.split(','))
            .any(covers)
    }

    /// Returns true if a rule may admit all ports in the mesh, by its interface or by the range of this address in it.
    pub fn names_mesh(&self, address: Ipv4Addr) -> bool {
        // `mill doctor` asks firewalld for the zone of the mesh.
        if self.firewalld.is_some() {
            return true;
        }
        let covers_interface = |name: &str| {
            name == INTERFACE || name.strip_suffix('+').is_some_and(|prefix| INTERFACE.starts_with(prefix))
        };
        let covers_address = |range: &str| range.parse().is_ok_and(|range: Ipv4Net| range.contains(&address));
        self.rules.iter().any(|rule| {
            let is_negated = rule.contains("! -i ");
            value_of(rule, "-i").is_some_and(|name| covers_interface(name) != is_negated)
                || value_of(rule, "-s").is_some_and(covers_address)
        })
    }

    /// Returns the command that opens a port to all clients.
    pub fn command_to_open(&self, protocol: Protocol, port: u16) -> String {
        let protocol = protocol_name(protocol);
        if self.firewalld.is_some() {
            format!(
                "firewall-cmd --permanent --add-port={port}/{protocol} && firewall-cmd --add-port={port}/{protocol}"
            )
        } else if self.is_of_ufw() {
            format!("ufw allow {port}/{protocol}")
        } else {
            format!("iptables -I INPUT -p {protocol} --dport {port} -j ACCEPT")
        }
    }
}

/// Reads the ports of a rule such as `tcp dport 8000-8100 accept` or `udp dport { 53, 123 } accept`.
fn destination_ports(rule: &str) -> Vec<(Protocol, RangeInclusive<u16>)> {
    let range = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let mut ports = vec![];
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let Some((_, rest)) = rule.split_once(&format!("{} dport ", protocol_name(protocol))) else {
            continue;
        };
        let words = rest.split([' ', ',', '{', '}']).filter(|word| !word.is_empty());
        ports.extend(words.map_while(range).map(|range| (protocol, range)));
    }
    ports
}

fn value_of<'a>(rule: &'a str, option: &str) -> Option<&'a str> {
    rule.split(' ').skip_while(|word| *word != option).nth(1)
}

const fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mesh_is_admitted_by_interface_or_by_address() {
        for (rule, admits) in [
            ("-i mill0", true),
            ("-i mill+", true),
            ("! -i eth0", true),
            ("-s 10.0.0.0/8", true),
            ("-i mill-+", false),
            ("-s 10.77.0.0/24", false),
        ] {
            let rules = InputRules::parse(&format!("-P INPUT DROP\n-A INPUT {rule} -j ACCEPT")).unwrap();
            assert_eq!(rules.names_mesh(Ipv4Addr::new(10, 99, 0, 2)), admits, "{rule}");
        }
    }

    #[test]
    fn firewalld_closes_the_ports_that_no_rule_of_a_zone_names() {
        let table = "table inet firewalld {
	chain filter_IN_public_to_HOST {
		jump filter_IN_public
		reject with icmpx admin-prohibited
	}
	chain filter_IN_public_allow {
		tcp dport 22 accept
		tcp dport 8000-8100 ct state { new, untracked } accept
		udp dport { 53, 443 } accept
	}
	chain filter_FWD_public_allow {
		tcp dport 80 accept
	}
}";
        let rules = InputRules::parse_firewalld(table).unwrap();
        let named = [22, 80, 443, 8080].map(|port| rules.names_port(Protocol::Tcp, port));
        assert_eq!(named, [true, false, false, true]);
        assert!(rules.names_port(Protocol::Udp, 443));
        assert!(rules.command_to_open(Protocol::Tcp, 80).starts_with("firewall-cmd"));
        assert_eq!(
            InputRules::parse_firewalld(&table.replace("reject with icmpx admin-prohibited", "accept")),
            None
        );
    }

    #[test]
    fn only_rules_that_incoming_packets_reach_count() {
        let listing = "-P INPUT ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j own
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A INPUT -p tcp -m tcp --dport 443 -j ACCEPT
-A OUTPUT -j services
-A own -p tcp -m multiport --dports 25,8000:8100 -j ACCEPT
-A services -p tcp -m tcp --dport 80 -j ACCEPT";
        let rules = InputRules::parse(listing).unwrap();
        let named: Vec<u16> = [22, 25, 80, 443, 8080]
            .into_iter()
            .filter(|port| rules.names_port(Protocol::Tcp, *port))
            .collect();
        assert_eq!(named, [22, 25, 8080]);
        assert!(!rules.names_port(Protocol::Udp, 22));
        assert_eq!(
            InputRules::parse("-P INPUT ACCEPT\n-P FORWARD DROP\n-A INPUT -s 192.0.2.7/32 -j DROP"),
            None
        );
    }
}
