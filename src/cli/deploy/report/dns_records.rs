//! Warns of domains whose DNS records don't point at a node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures::future::join_all;
use mill_api::Api;
use mill_local::host::resolve;
use mill_project::Deployment;

use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::Ui;

pub(crate) async fn check(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    deployment: &Deployment,
) -> Result<(), CliError> {
    let domains = deployment.compose.iter().flat_map(|project| &project.conversion.domains);
    let hosts = domains.map(|domain| domain.host.as_str());
    let hosts: Vec<&str> =
        hosts.filter(|host| !host.starts_with('*') && !host.ends_with("localhost")).collect();
    if hosts.is_empty() {
        return Ok(());
    }
    let logins = invocation.connection().ssh_logins();
    let (mut suggested, mut known) = (vec![], BTreeSet::new());
    for node in api.nodes().await? {
        // A node that an earlier version has added behind NAT has no public address, but SSH reaches that.
        let public = match logins.get(&node.name) {
            Some(login) if node.public_address() == node.advertise => resolve(&login.host).await,
            _ => vec![node.public_address()],
        };
        suggested.push(public.iter().copied().min().unwrap_or(node.advertise));
        known.extend(public.into_iter().chain([node.advertise]));
    }
    let records = join_all(hosts.iter().map(|host| resolve(host))).await;
    for (host, found) in hosts.iter().zip(records) {
        let Some(warning) = judge(host, &found, &known, &suggested) else { continue };
        let retry = if awaits_certificate(api, host).await {
            "; Mill keeps trying to get its certificate"
        } else {
            ""
        };
        ui.say(&format!("{warning}{retry}"))?;
    }
    Ok(())
}

/// Returns false if that is unknown: the deploy has succeeded, and a warning must not fail it.
async fn awaits_certificate(api: &Api, host: &str) -> bool {
    api.routes().await.unwrap_or_default().iter().any(|route| {
        route.host == host && route.certificate.until.is_none() && route.certificate.exemption.is_none()
    })
}

fn judge(host: &str, records: &[IpAddr], nodes: &BTreeSet<IpAddr>, suggested: &[IpAddr]) -> Option<String> {
    let list = |addresses: &[IpAddr]| addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
    // Mill knows only the advertised address of a node that has both IPv4 and IPv6.
    let is_comparable = |record: &&IpAddr| nodes.iter().any(|node| node.is_ipv4() == record.is_ipv4());
    let has_node = records.iter().any(|record| nodes.contains(record));
    let foreign =
        records.iter().filter(|record| !nodes.contains(record) && (!has_node || is_comparable(record)));
    let foreign: Vec<IpAddr> = foreign.copied().collect();
    let advice = format!("point it at {}", list(suggested));
    if records.is_empty() {
        Some(format!("warning: no DNS record was found for {host}: {advice}"))
    } else if foreign.is_empty() {
        None
    } else {
        Some(format!(
            "warning: {host} points at {}, which isn't a node. Unless that is your load balancer or NAT, {advice}",
            list(&foreign)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_miss_the_nodes_are_named() {
        let parse =
            |text: &str| text.split_whitespace().map(|it| it.parse().unwrap()).collect::<Vec<IpAddr>>();
        let nodes = parse("203.0.113.1 203.0.113.2");
        let judged = |records| judge("a.test", &parse(records), &nodes.iter().copied().collect(), &nodes);
        assert_eq!((judged("203.0.113.2"), judged("203.0.113.1 2001:db8::1")), (None, None));
        for (records, finding) in [
            ("", "no DNS record was found for a.test: point it at 203.0.113.1, 203.0.113.2"),
            ("203.0.113.1 198.51.100.7", "points at 198.51.100.7, which"),
            ("2001:db8::1", "points at 2001:db8::1, which"),
        ] {
            assert!(judged(records).unwrap().contains(finding), "{records}");
        }
    }
}
