//! Checks that containers reach no more of other nodes and of Docker than a firewall allows.

use super::Cluster;
use crate::harness::failed::expect;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, until};

/// Stands in for a container on Docker's default bridge, whose port 7001 is published as 7002.
const DOCKER: &str = "ip netns add docker
ip link add docker0 type veth peer name eth0 netns docker
ip address add 172.17.0.1/16 dev docker0
ip link set docker0 up
ip -n docker address add 172.17.0.2/16 dev eth0
ip -n docker link set eth0 up
ip -n docker route add default via 172.17.0.1
iptables -t nat -A PREROUTING -p tcp --dport 7002 -j DNAT --to 172.17.0.2:7001
ip netns exec docker busybox httpd -p 7001 -h /proc/sys/fs";

const ANSWER: &str = "404 Not Found";

pub(super) fn programs_of_other_nodes_are_closed(cluster: &Cluster) -> Result<(), Failed> {
    let [first, .., last] = &cluster.hosts.all[..] else { return Ok(()) };
    if !first.run("ip link")?.contains("mill0") {
        return Ok(());
    }
    first.run("busybox httpd -p 7001 -h /proc/sys/fs")?;
    last.run("busybox httpd -p 7001 -h /proc/sys/fs")?;

    let other = format!("{}.node.mill", cluster.last_name());
    for service in ["shop/client", "shop/worker", "blog/old"] {
        cluster.expect(service, &format!("wget -qO- http://{other}:7001"), "refused")?;
        cluster.expect(service, &format!("wget -qO- http://{other}:8080/version"), "v1")?;
    }
    let addresses = last.run("ip -6 -brief address show dev mill0")?;
    let ipv6 =
        addresses.split([' ', '/']).find(|word| word.starts_with("fd")).or_fail("the mesh has IPv6")?;
    cluster.expect("blog/old", &format!("wget -qO- http://[{ipv6}]:7001"), "refused")?;
    cluster.expect("blog/old", &format!("wget -qO- http://[{ipv6}]:8080/version"), "v1")?;

    cluster.expect("shop/client", &format!("wget -qO- http://{}:7001", last.address), ANSWER)?;
    cluster.expect("shop/client", "wget -qO- http://node-1.node.mill:7001", ANSWER)
}

pub(super) fn only_published_ports_of_docker_are_open(cluster: &Cluster) -> Result<(), Failed> {
    let host = cluster.first();
    for line in DOCKER.lines() {
        host.run(line).or_fail(line)?;
    }
    cluster.until("shop/client", &format!("timeout 1 wget -qO- http://{}:7002", host.address), ANSWER)?;
    let direct = cluster.shell("shop/client", "timeout 1 wget -qO- http://172.17.0.2:7001")?;
    expect(!direct.contains(ANSWER), "the container's own address doesn't answer", &direct)?;
    host.run("ip link delete docker0").map(drop)
}

/// The daemons must be stopped.
pub(super) fn table_returns_after_a_flush(cluster: &Cluster) -> Result<(), Failed> {
    let host = cluster.first();
    let before = host.run("nft list table ip mill")?;
    host.run("nft delete table ip mill")?;
    until("the plane restores the table", SETTLES_WITHIN, || {
        let rules = host.run("nft list ruleset")?;
        Ok(PollResult::at(rules.contains(&before), rules))
    })
}
