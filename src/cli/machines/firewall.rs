//! Works out the rules that ufw or firewalld lack for a node.
//!
//! # Why
//! A port counts as handled if any rule mentions it. An administrator who has restricted it to some addresses, or denied it,
//! doesn't want it opened to all.

use std::collections::BTreeSet;
use std::fmt;

use mill_api::client::DEFAULT_PORT;
use mill_model::mesh;

/// An active firewall.
#[derive(Debug)]
pub(super) struct Firewall {
    is_ufw: bool,
    /// The words of its rules.
    words: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Tcp(u16),
    Udp(u16),
    /// Decrypted mesh traffic passes the firewall again, on this interface.
    MeshInterface,
}

impl Firewall {
    pub(super) fn new(program: &str, rules: &[&str]) -> Option<Self> {
        let words =
            rules.iter().flat_map(|rule| rule.split([' ', ',', '/', '"'])).map(str::to_owned).collect();
        ["ufw", "firewalld"].contains(&program).then_some(Self { is_ufw: program == "ufw", words })
    }

    pub(super) fn missing(&self, has_mesh: bool) -> Vec<Rule> {
        let mut rules = vec![Rule::Tcp(80), Rule::Tcp(443), Rule::Tcp(DEFAULT_PORT)];
        if has_mesh {
            rules.extend([Rule::Udp(mesh::PORT), Rule::MeshInterface]);
        }
        rules.retain(|rule| match *rule {
            Rule::Tcp(80) if self.words.contains("http") => false,
            Rule::Tcp(443) if self.words.contains("https") => false,
            Rule::Tcp(port) | Rule::Udp(port) => !self.words.contains(&port.to_string()),
            Rule::MeshInterface => !self.words.contains(mesh::INTERFACE),
        });
        rules
    }

    /// Returns the commands that add a rule, now and after a reboot.
    pub(super) fn commands(&self, rule: Rule) -> String {
        let change = match (self.is_ufw, rule) {
            (true, Rule::MeshInterface) => {
                return format!("ufw allow in on {} comment Mill", mesh::INTERFACE);
            }
            (true, port) => return format!("ufw allow {port} comment Mill"),
            (false, Rule::MeshInterface) => format!("--zone=trusted --add-interface={}", mesh::INTERFACE),
            (false, port) => format!("--add-port={port}"),
        };
        // `--reload` would drop the rules that were added only at runtime.
        format!("firewall-cmd {change} && firewall-cmd --permanent {change}")
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(port) => write!(f, "{port}/tcp"),
            Self::Udp(port) => write!(f, "{port}/udp"),
            Self::MeshInterface => write!(f, "the interface {}", mesh::INTERFACE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::join_names;
    use super::*;

    #[test]
    fn rules_that_mention_a_port_are_left_alone() {
        for (program, rules, has_mesh, missing) in [
            ("ufw", &["ufw allow from 10.0.0.80 to any port 22"][..], false, "80/tcp 443/tcp 4400/tcp"),
            (
                "ufw",
                &["ufw allow 80,443/tcp", "ufw allow from 10.0.0.0/8 to any port 4400 proto tcp"],
                true,
                "51820/udp the interface mill0",
            ),
            ("firewalld", &["  services: https ssh", "  ports: 51820/udp", "mill0"], true, "80/tcp 4400/tcp"),
        ] {
            assert_eq!(join_names(Firewall::new(program, rules).unwrap().missing(has_mesh), " "), missing);
        }
        assert!(Firewall::new("", &[]).is_none());
    }
}
