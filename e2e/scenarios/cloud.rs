//! Tests that a cloud volume follows its service, with all that was written and one writer at a time (product promise P7).

use std::io::Write as _;

use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::cloud::{Cloud, TOKEN};
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::world::{SETTLES_WITHIN, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const CLOUD: Scenario =
    Scenario { name: "cloud_volume_has_one_writer", setup: ScenarioSetup::Machine(cloud) };

const VOLUME: &str = "shop/data";

/// Each run of the program takes the next epoch, and writes it ten times a second.
const WRITER: &str = "cd /data; touch log; epoch=$$(( $$(tail -n 1 log) + 1 )); trap exit TERM; \
                      while echo $$epoch >> log && sync log; do sleep 0.1; done; exit 1";

struct Scene<'a> {
    machine: &'a Machine,
    hosts: Hosts,
    cloud: Cloud,
}

fn cloud(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 3)?;
    let cloud = Cloud::start(&hosts.all, &machine.folder)?;
    let (first, endpoint) = (&hosts.all[0].mill, cloud.endpoint("digitalocean"));
    let init =
        ["init", "--provider", "digitalocean", "--provider-token", TOKEN, "--provider-endpoint", &endpoint];
    let token = first.json(&init)?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all[0].knows(3)?;
    let refused = first.clone().with_env("MILL_PROVIDER_TOKEN", "wrong").run(&[
        "provider",
        "set",
        "hetzner",
        "--endpoint",
        &endpoint,
    ])?;
    expect(refused.err.contains("401"), "a wrong token is refused", &refused)?;
    let store = machine.folder.join("store");
    std::fs::create_dir(&store).or_fail("the store's directory")?;
    first.feed(
        &["backup", "store", "set", store.to_str().or_fail("a path")?, "--passphrase-file", "-"],
        "secret",
    )?;

    let scene = Scene { machine, hosts, cloud };
    scene.lifetime("digitalocean", ["1G", "2G"]).or_fail("at digitalocean")?;
    let mill = &scene.hosts.all[0].mill;
    let set =
        ["provider", "set", "hetzner", "--token-file", "-", "--endpoint", &scene.cloud.endpoint("hetzner")];
    until("the provider is another", SETTLES_WITHIN, || mill.feed(&set, TOKEN).map(PollResult::Yes))?;
    scene.lifetime("hetzner", ["1G", "11G"]).or_fail("at hetzner")
}

impl Scene<'_> {
    fn lifetime(&self, provider: &str, [small, large]: [&str; 2]) -> Result<(), Failed> {
        let mill = &self.hosts.all[0].mill;
        until("each node is a server", SETTLES_WITHIN, || {
            let shown = mill.json(&["provider", "show"])?;
            Ok(PollResult::at(shown.list("/nodes")?.iter().all(|node| node["server"].is_u64()), shown))
        })?;
        self.deploy(small)?;
        mill.ok(&["volume", "move", VOLUME, "node-2"])?;
        has_epochs(mill, 2).or_fail("after a move")?;
        self.deploy(large)?;
        let listed = mill.ok(&["volume", "list"])?;
        expect(listed.out.contains(large), "it has grown", &listed)?;
        has_epochs(mill, 3).or_fail("after it has grown")?;
        self.fail_over(provider)?;

        mill.ok(&["volume", "backup", VOLUME])?;
        mill.ok(&["restart", "shop/db"])?;
        has_epochs(mill, 5)?;
        mill.ok(&["volume", "restore", VOLUME, "--yes"])?;
        has_epochs(mill, 5).or_fail("after a restore")?;
        mill.ok(&["undeploy", "shop", "--yes"])?;
        mill.ok(&["volume", "delete", VOLUME, "--yes"])?;
        until("nothing is left of it", SETTLES_WITHIN, || {
            let mounts = self
                .hosts
                .all
                .iter()
                .map(|host| host.run("cat /proc/mounts"))
                .collect::<Result<String, _>>()?;
            let known = mill.json(&["volume", "list"])?;
            Ok(PollResult::at(
                self.cloud.volumes() == 0 && known.list("")?.is_empty() && !mounts.contains(".disk"),
                known,
            ))
        })
    }

    /// The volume's node is cut off, and its program writes on.
    fn fail_over(&self, provider: &str) -> Result<(), Failed> {
        let (mill, lost) = (&self.hosts.all[0].mill, &self.hosts.all[1]);
        self.cloud.lie(true);
        lost.ip("link set eth0 down")?;
        until("`why` says what it waits for", SETTLES_WITHIN * 2, || {
            let why = mill.run(&["why", "shop/db"])?;
            Ok(PollResult::at(why.out.contains("still lists it") && why.out.contains("--force"), why))
        })?;
        let running = self.hosts.all.iter().map(|host| host.containers()).collect::<Result<Vec<_>, _>>()?;
        expect(running == [0, 1, 0], "only the old container runs", running)?;
        self.cloud.lie(false);
        settled(mill, "shop", "db", 1)?;
        let gap = self.cloud.detached_at().or_fail("a detach")?.elapsed();
        writeln!(std::io::stdout(), "{provider}: the service is healthy {gap:.1?} after the detach")
            .or_fail("stdout")?;
        lost.ip("link set eth0 up")?;
        self.hosts.all[0].knows(3)?;
        until("the old container is gone", SETTLES_WITHIN, || {
            lost.containers().map(|count| PollResult::at(count == 0, count))
        })?;
        has_epochs(mill, 4).or_fail("after a failover")
    }

    fn deploy(&self, size: &str) -> Result<(), Failed> {
        let (image, file) = (self.hosts.image("busybox:debian"), self.machine.folder.join("mill.kdl"));
        let volume = format!(r#"volume "data" path="/data" size="{size}" cloud=#true"#);
        let service = format!(
            r#"image "{image}"; entrypoint "sh" "-c" "{WRITER}"; health exec="test -s /data/log" interval="1s"; {volume}"#
        );
        std::fs::write(&file, format!("project \"shop\"\nservice \"db\" {{ {service}; }}"))
            .or_fail("a config file")?;
        self.hosts.all[0].mill.ok(&["deploy", "-f", file.to_str().or_fail("a path")?]).map(drop)
    }
}

/// Waits for an epoch. All before it are there, each in one piece.
fn has_epochs(mill: &Mill, last: u32) -> Result<(), Failed> {
    let expected: String = (1..=last).map(|epoch| format!("{epoch}\n")).collect();
    until("the log has each epoch once", SETTLES_WITHIN, || {
        let found = mill.ok(&["exec", "shop/db", "--", "uniq", "/data/log"])?.out;
        Ok(PollResult::at(found == expected, found))
    })
}
