//! Checks that updates and dead daemons cost no request, and that nothing stays behind.

use std::net::SocketAddr;

use super::Cluster;
use crate::harness::failed::expect;
use crate::harness::steady_client::SteadyClient;
use crate::harness::visitors::Site;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Failed, PollResult, http, until};

/// Requests that each client must make while a state lasts.
const REQUESTS: u64 = 20;

pub(super) fn update_fails_no_request(cluster: &Cluster) -> Result<(), Failed> {
    let clients = clients(cluster);
    cluster.up("v2")?;
    keep_asking(&clients)?;
    cluster.expect("shop/client", "wget -qO- http://proxy/version", "v2")
}

pub(super) fn outlives_the_daemons(cluster: &mut Cluster) -> Result<(), Failed> {
    let before = cluster.addresses("shop/api")?;
    let clients = clients(cluster);
    cluster.hosts.all.iter_mut().try_for_each(|host| host.node.end_daemon())?;
    super::neighbours::table_returns_after_a_flush(cluster)?;
    keep_asking(&clients)?;
    cluster.hosts.all.iter_mut().try_for_each(|host| host.node.begin_again())?;
    cluster.until("shop/client", "wget -qO- http://proxy/version", "v2")?;
    keep_asking(&clients)?;
    let after = cluster.addresses("shop/api")?;
    expect(after == before, "the replicas are the same", (&before, &after))
}

pub(super) fn leaves_nothing(cluster: &mut Cluster) -> Result<(), Failed> {
    cluster.first().mill.ok(&["down"])?;
    cluster.first().mill.ok(&["undeploy", "blog", "--yes"])?;
    for host in &cluster.hosts.all {
        until("the containers' interfaces are gone", SETTLES_WITHIN, || {
            let links = host.run("ip -oneline link")?;
            Ok(PollResult::at(!links.contains("mill-"), links))
        })?;
    }
    let host = &mut cluster.hosts.all[0];
    host.node.end_daemon()?;
    host.node.end_plane()?;
    host.mill.ok(&["clean", "--yes", "--data-dir", &host.node.data().display().to_string()])?;
    let mut state = String::new();
    for command in ["ip -oneline link", "ip route", "nft list ruleset"] {
        state.push_str(&host.run(command)?.replace("mill-*", ""));
    }
    expect(
        !state.to_lowercase().contains("mill") && !state.contains("172.16."),
        "`mill clean` removes the rest",
        &state,
    )
}

/// Each request of the second kind passes a published port, a DNS query and a service address.
fn clients(cluster: &Cluster) -> Vec<SteadyClient> {
    let of_host = |address| {
        let through_nginx = move || {
            let answer = http::get_site(SocketAddr::new(address, 8080), "own.test", "/version")?;
            expect(answer.status == 200, "the API answers through nginx", &answer)
        };
        let routed = Site { at: SocketAddr::new(address, 80), host: "api.test" };
        [routed.by_new_connections(), SteadyClient::asks("nginx", through_nginx)]
    };
    cluster.hosts.all.iter().flat_map(|host| of_host(host.address)).collect()
}

pub(super) fn keep_asking(clients: &[SteadyClient]) -> Result<(), Failed> {
    let before: Vec<u64> = clients.iter().map(SteadyClient::asked).collect();
    until("all clients have asked", SETTLES_WITHIN, || {
        let is_done = clients.iter().zip(&before).all(|(client, before)| client.asked() >= before + REQUESTS);
        Ok(PollResult::at(is_done, &before))
    })?;
    clients.iter().try_for_each(SteadyClient::all_answered)
}
