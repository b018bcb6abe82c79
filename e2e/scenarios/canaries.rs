//! New versions are tried by real requests on two nodes, and a user reaches a replica on the other node.

use std::net::SocketAddr;

use super::{Scenario, ScenarioSetup};
use crate::harness::cli::{FinishedCommand, Mill};
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::running::Running;
use crate::harness::steady_client::SteadyClient;
use crate::harness::world::{SETTLES_WITHIN, allocs};
use crate::harness::{Context as _, Failed, Machine, PollResult, http, until};

pub(super) const CANARIES: Scenario = Scenario { name: "canaries", setup: ScenarioSetup::Machine(canaries) };

const CONFIG: &str = r#"project "shop"
service "web" {
    image "REGISTRY/apps:1"
    command "hello"
    port 3000
    replicas 2
    cpu 0.2
    memory "32M"
    env { ENV }
    health path="/health" interval="1s"
    route "shop.test"
    update UPDATE
}
"#;

struct Shop {
    hosts: Hosts,
    mill: Mill,
}

impl Shop {
    fn begin(&self, env: &str, update: &str, flags: &[&str]) -> Result<Running, Failed> {
        let config = CONFIG.replace("REGISTRY", &self.hosts.registry().to_string());
        let file = self.hosts.all[0].folder.join("mill.kdl");
        std::fs::write(&file, config.replace("ENV", env).replace("UPDATE", update))
            .or_fail("a config file")?;
        self.mill.begin(&[&["deploy", "-f", file.to_str().or_fail("a path that is text")?], flags].concat())
    }

    fn site(&self) -> SocketAddr {
        SocketAddr::new(self.hosts.all[1].address, 80)
    }

    fn serves(&self, wanted: &[&str]) -> Result<(), Failed> {
        until(&format!("{wanted:?} answer"), SETTLES_WITHIN, || {
            let ask = |_| Ok(http::get_site(self.site(), "shop.test", "/version")?.body);
            let seen = (0..30).map(ask).collect::<Result<std::collections::BTreeSet<_>, Failed>>()?;
            Ok(PollResult::at(seen.iter().eq(wanted), seen))
        })
        .map(drop)
    }
}

fn ends(deploy: Running, code: i32, word: &str) -> Result<FinishedCommand, Failed> {
    let ended = deploy.ended()?;
    expect(
        ended.code == code && ended.all().contains(word),
        &format!("the exit code {code}, and `{word}`"),
        &ended,
    )?;
    Ok(ended)
}

fn canaries(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    hosts.all[1].mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    hosts.all[0].knows(2)?;
    let shop = Shop { mill: hosts.all[0].mill.clone(), hosts };
    ends(shop.begin("VERSION \"v1\";", "canary=1", &[])?, 0, "deployed")?;
    shop.serves(&["v1"])?;
    let site = shop.site();
    let visitor = SteadyClient::asks("orders", move || http::get_site(site, "shop.test", "/order").map(drop));
    by_hand(&shop).or_fail("promoted by hand")?;
    by_itself(&shop).or_fail("judged by requests")?;
    visitor.all_answered()?;
    elsewhere(&shop).or_fail("a replica on the other node")
}

fn by_hand(shop: &Shop) -> Result<(), Failed> {
    let deploy = shop.begin("VERSION \"v2\";", "canary=1", &[])?;
    deploy.says("continue with `mill promote`")?;
    shop.serves(&["v1", "v2"])?;
    let why = shop.mill.run(&["why", "web"])?;
    expect(why.all().contains("mill promote shop"), "a hint at the promotion", &why)?;
    until("`mill top` has requests of all three", SETTLES_WITHIN, || {
        let top = shop.mill.json(&["top"])?;
        let busy =
            top.list("/allocs")?.iter().filter(|it| it.number("/requests_per_second").is_ok_and(|it| it > 0));
        Ok(PollResult::at(busy.count() == 3, top.clone()))
    })?;
    shop.mill.ok(&["promote", "web"])?;
    ends(deploy, 0, "promoted")?;
    shop.serves(&["v2"])
}

fn by_itself(shop: &Shop) -> Result<(), Failed> {
    let (update, fails) = ("canary=1 promote-after=\"6s\"", "VERSION \"bad\"; ORDERS \"fail\";");
    ends(shop.begin(fails, update, &[])?, 1, "requests to the new version failed")?;
    ends(shop.begin(fails, "parallel=2", &["--watch"])?, 1, "requests to the new version failed")?;
    shop.serves(&["v2"])?;
    ends(shop.begin("VERSION \"v3\";", update, &["--watch", "3s"])?, 0, "watching")?;
    shop.serves(&["v3"])
}

fn elsewhere(shop: &Shop) -> Result<(), Failed> {
    let replicas = allocs(&shop.mill, "shop", "web")?;
    let id =
        replicas.iter().find(|it| it.is("/node", "node-2")).or_fail("a replica on node-2")?.text("/id")?;
    let here = shop.hosts.all[0].address;
    let forward = shop.mill.begin(&["port-forward", id, "13000:3000", "--address", &here.to_string()])?;
    forward.says("to port 3000 of")?;
    let answer = http::get(SocketAddr::new(here, 13000), "/hostname")?;
    expect(answer.body == id, "the replica answers", &answer)?;
    let inside = shop.mill.ok(&["debug", id, "hostname"])?;
    expect(inside.out.trim() == id, "the shell is in the replica", &inside)?;
    Ok(())
}
