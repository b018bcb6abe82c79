//! Records the public addresses of nodes that advertise private ones, as on AWS and GCP.
//!
//! # Why
//! A machine behind 1:1 NAT doesn't know its public address, but the client has just reached it there.

use std::net::{IpAddr, Ipv4Addr};

use mill_api::nodes::Node;
use mill_local::ssh::Input;
use mill_model::Ipv4Net;
use mill_model::node::PUBLIC_ADDRESS;

use super::setup::Candidate;
use crate::error::CliError;
use crate::ui::Ui;

/// The range of carrier-grade NAT (RFC 6598), which Tailscale uses too.
const SHARED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// Labels the members that have no public address yet.
pub(crate) async fn record(ui: &mut Ui<'_>, members: &[Candidate]) -> Result<(), CliError> {
    for Candidate { machine, status, .. } in members {
        let node =
            status.as_ref().and_then(|status| status.nodes.iter().find(|node| node.name == status.node));
        let Some(node) = node.filter(|node| !node.labels.contains_key(PUBLIC_ADDRESS)) else { continue };
        let Some(address) = choose(node.advertise, &machine.direct_addresses().await) else { continue };

        let label = format!("{PUBLIC_ADDRESS}={address}");
        machine.mill::<Node>(&["node", "label", node.name.as_str(), &label], Input::Nothing).await?;
        ui.say(&format!("{}: URLs will show its public address {address}", machine.name()))?;
    }
    Ok(())
}

fn choose(advertised: IpAddr, reached: &[IpAddr]) -> Option<IpAddr> {
    if is_public_ipv4(advertised) {
        return None;
    }
    reached.iter().copied().filter(|address| is_public_ipv4(*address)).min()
}

fn is_public_ipv4(address: IpAddr) -> bool {
    let IpAddr::V4(address) = address else { return false };
    !(address.is_private() || address.is_loopback() || address.is_link_local() || SHARED.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_public_address_replaces_a_private_one() {
        for (advertised, reached, is_recorded) in [
            ("172.31.0.5", "203.0.113.7", true),
            ("172.31.0.5", "100.101.0.7", false),
            ("10.0.2.15", "127.0.0.1", false),
            ("203.0.113.7", "203.0.113.7", false),
        ] {
            let chosen = choose(advertised.parse().unwrap(), &[reached.parse().unwrap()]);
            assert_eq!(chosen.is_some(), is_recorded, "{advertised} at {reached}");
        }
    }
}
