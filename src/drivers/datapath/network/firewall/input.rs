//! Finds the ports that iptables keeps closed because no rule is about them.
//!
//! # Why
//! `nft` can't print all rules of iptables, and none of its legacy backend. A port counts as handled if any rule names it: an admin
//! who has restricted or denied it needs no warning.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use mill_model::Ipv4Net;
use mill_model::mesh::INTERFACE;
use mill_model::ports::Protocol;

use super::iptables;

/// The rules for incoming packets of a node that denies by default, as `iptables -S` prints them. Mill's own aren't among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputRules(Vec<String>);

impl InputRules {
    /// Returns `None` if iptables accepts by default, or isn't in use.
    pub async fn read() -> Option<Self> {
        Self::parse(&crate::files::off_thread(|| iptables::list(iptables::IPV4)).await.ok()?)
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
        denies.then_some(Self(rules))
    }

    pub fn is_of_ufw(&self) -> bool {
        self.0.iter().any(|rule| rule.starts_with("-A INPUT -j ufw-"))
    }

    pub fn names_port(&self, protocol: Protocol, port: u16) -> bool {
        let covers = |range: &str| {
            let (first, last) = range.split_once(':').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u16| first <= port)
                && last.parse().is_ok_and(|last: u16| port <= last)
        };
        let rules = self.0.iter().filter(|rule| value_of(rule, "-p") == Some(protocol_name(protocol)));
        rules
            .filter_map(|rule| value_of(rule, "--dport").or_else(|| value_of(rule, "--dports")))
            .flat_map(|list| list.split(','))
            .any(covers)
    }

    /// Returns true if a rule may admit all ports in the mesh, by its interface or by the range of this address in it.
    pub fn names_mesh(&self, address: Ipv4Addr) -> bool {
        let covers_interface = |name: &str| {
            name == INTERFACE || name.strip_suffix('+').is_some_and(|prefix| INTERFACE.starts_with(prefix))
        };
        let covers_address = |range: &str| range.parse().is_ok_and(|range: Ipv4Net| range.contains(&address));
        self.0.iter().any(|rule| {
            let is_negated = rule.contains("! -i ");
            value_of(rule, "-i").is_some_and(|name| covers_interface(name) != is_negated)
                || value_of(rule, "-s").is_some_and(covers_address)
        })
    }

    /// Returns the command that opens a port to all clients.
    pub fn command_to_open(&self, protocol: Protocol, port: u16) -> String {
        let protocol = protocol_name(protocol);
        if self.is_of_ufw() {
            format!("ufw allow {port}/{protocol}")
        } else {
            format!("iptables -I INPUT -p {protocol} --dport {port} -j ACCEPT")
        }
    }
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
