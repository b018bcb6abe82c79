//! Checks the network as a container sees it.

use super::Cluster;
use crate::harness::Failed;
use crate::harness::failed::expect;

const REFUSED: &str = "Connection refused";

pub(super) fn has_its_own_network(cluster: &Cluster) -> Result<(), Failed> {
    let own = cluster.address("shop/client")?;
    cluster.expect("shop/client", "hostname -i", &own)?;
    // nginx has bound its service's name.
    cluster.expect("shop/client", "wget -qO- http://proxy:7000/who", &own)?;
    cluster.expect(
        "shop/client",
        "cat /proc/sys/net/core/somaxconn /proc/sys/net/ipv4/conf/eth0/rp_filter",
        "777\n2",
    )?;
    cluster.expect("shop/client", "wget -qO- http://proxy/who", &own)?;
    let proxy = cluster.address("shop/proxy")?;
    for target in ["proxy", &proxy] {
        cluster.expect("shop/client", &format!("ping -c 1 -W 5 {target}"), "1 packets received")?;
    }
    cluster.expect("shop/client", &format!("ping -c 1 -W 5 -s 4000 {proxy}"), "1 packets received")?;
    cluster.expect(
        "shop/alone",
        "echo interfaces: $(ls /sys/class/net | grep -v 'tunl\\|sit').",
        "interfaces: lo.",
    )
}

pub(super) fn names_resolve(cluster: &Cluster) -> Result<(), Failed> {
    // nginx asks 127.0.0.11 for an alias with a dot.
    cluster.expect("shop/client", "wget -qO- http://proxy/version", "v1")?;
    for address in cluster.addresses("shop/api")? {
        cluster.expect("shop/client", "nslookup -type=a tasks.api", &address)?;
    }
    let cache = cluster.address("shop/cache")?;
    cluster.expect("shop/worker", "nslookup -type=a shop-cache-1", &cache)?;
    cluster.expect("shop/worker", &format!("nslookup {cache}"), ".shop.mill")?;
    // No config declares the port.
    for name in ["cache", "keeper", "cache.shop", &cache] {
        cluster.expect("shop/worker", &format!("echo PING | nc -w 5 {name} 6379"), "+PONG")?;
    }
    Ok(())
}

pub(super) fn networks_separate(cluster: &Cluster) -> Result<(), Failed> {
    let cache = cluster.address("shop/cache")?;
    for caller in ["shop/client", "blog/new", "blog/old"] {
        for target in ["cache.shop", &cache] {
            cluster.expect(caller, &format!("nc -w 5 {target} 6379 </dev/null"), REFUSED)?;
        }
    }
    let why = cluster.first().mill.ok(&["why", "shop/cache"])?;
    expect(why.all().contains("blog/new"), "the refused callers are named", &why)?;
    // A service in mapped mode is open to all projects, and to the private services of its own.
    for (caller, name) in [("shop/client", "old.blog"), ("blog/new", "old")] {
        cluster.expect(caller, &format!("wget -qO- http://{name}"), "404 Not Found")?;
    }
    cluster.expect("blog/new", "httpd -p 81 && echo listens", "listens")?;
    cluster.expect("blog/old", "wget -qO- http://new:81", "404 Not Found")?;
    let registry = format!("wget -qO- http://{}/v2/", cluster.hosts.registry());
    cluster.expect("shop/client", &registry, "{}")?;
    cluster.expect("shop/worker", &registry, REFUSED)?;
    cluster.expect("shop/worker", "nslookup example.com", "SERVFAIL")
}

/// A VPN client cuts off its own network, and gets a fresh one with its next run.
pub(super) fn kill_switch_stays_inside(cluster: &Cluster) -> Result<(), Failed> {
    let block = "ip route replace unreachable default; wget -qO- http://proxy/version";
    cluster.expect("shop/client", block, "v2")?;
    let registry = format!("wget -qO- http://{}/v2/", cluster.hosts.registry());
    cluster.expect("shop/client", &registry, "No route to host")?;
    cluster.first().fetch(&format!("http://{}/v2/", cluster.hosts.registry()))?;
    cluster.first().mill.ok(&["restart", "shop/client"])?;
    cluster.until("shop/client", &registry, "{}")
}
