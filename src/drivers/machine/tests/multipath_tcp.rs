//! Tests mapped ports with Multipath TCP, which Go's listeners use by default.
//!
//! Some hosts turn the protocol off, and the tests leave it off. `cargo xtask multipath` runs them in a virtual machine.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::datapath::{answers, here, keeps_ephemeral_ports_private, listens};
use crate::inside::{Machine, on_a_machine};

fn with_multipath(name: &str, test: impl AsyncFnOnce(Machine)) {
    // This runs on the host, and again in the test's network namespace, which has its own setting.
    let setting = std::fs::read_to_string("/proc/sys/net/mptcp/enabled").unwrap_or_default();
    assert!(
        setting.trim() == "1",
        "this test needs Multipath TCP, but `net.mptcp.enabled` is missing or 0. Run `cargo xtask multipath`"
    );
    on_a_machine(name, test);
}

#[test]
fn declared_multipath_port_is_mapped() {
    with_multipath("declared_multipath_port_is_mapped", async |machine| {
        let datapath = machine.datapath().await;
        machine.container(&datapath, "web-2222.1", &[("80", 20_001), ("81", 20_002)]).await;
        let mut web = machine.program(Some("web-2222.1"));

        for (port, mapped, asked) in [(80, 20_001, "0.0.0.0:80"), (81, 20_002, "[::]:81")] {
            assert_eq!(web.told(&format!("bind {port} mptcp {asked}")), asked);
            assert_eq!(listens(mapped).await, [here()].into(), "{asked}");
            assert!(answers(here(), mapped));
            assert_eq!(listens(port).await, BTreeSet::new(), "{asked}");
        }
    });
}

#[test]
fn undeclared_multipath_port_is_private() {
    with_multipath("undeclared_multipath_port_is_private", async |machine| {
        let datapath = machine.datapath().await;
        let mut programs = vec![];
        for (name, mapped) in [("mq-2222.1", 20_001), ("mq-3333.2", 20_002)] {
            machine.container(&datapath, name, &[("5672", mapped)]).await;
            let program = programs.push_mut(machine.program(Some(name)));
            assert_eq!(program.told("bind s mptcp 0.0.0.0:4373"), "0.0.0.0:4373");
            assert_eq!(program.told("connect c tcp 0.0.0.0:4373"), "0.0.0.0:4373");
            keeps_ephemeral_ports_private(program, &mut machine.neighbour(), "mptcp");
        }

        let addresses = listens(4373).await;
        assert!(addresses.len() == 2 && addresses.iter().all(IpAddr::is_loopback), "{addresses:?}");
        assert!(!answers(here(), 4373));
    });
}

#[test]
fn multipath_client_reaches_its_own_container_at_localhost() {
    with_multipath("multipath_client_reaches_its_own_container_at_localhost", async |machine| {
        let datapath = machine.datapath().await;
        machine.container(&datapath, "web-2222.1", &[("80", 20_001), ("81", 20_002), ("82", 20_003)]).await;
        let mut web = machine.program(Some("web-2222.1"));
        web.told("bind 80 tcp 0.0.0.0:80");
        web.told("bind 81 tcp [::]:81");
        web.told("bind 82 tcp,only [::]:82");

        let ipv4 = ["127.0.0.1:80", "127.0.0.5:80", "0.0.0.0:80", "127.0.0.1:81"];
        for asked in ipv4.into_iter().chain(["[::1]:81", "[::ffff:127.0.0.1]:81", "[::1]:82"]) {
            // Only the subflow remembers the address that was asked for, so the peer is plain localhost.
            let peer = web.told(&format!("connect c mptcp {asked}"));
            let localhost = ["127.0.0.1:", "[::ffff:127.0.0.1]:", "[::1]:"];
            assert!(localhost.iter().any(|own| peer.starts_with(own)), "{asked}: {peer}");
        }
    });
}
