//! A Compose project in private mode behaves as under Docker: on one node, on three, and without a mesh.

mod client_rules;
mod clustered;
mod development;
mod inside;
mod lifecycle;
mod modes;
mod neighbours;
mod outside;
mod rented;

use std::fs;

use super::compose::write;
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::{SETTLES_WITHIN, allocs};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) use client_rules::{CLIENT_RULES, CLIENT_RULES_ON_ONE};
pub(super) use clustered::{CLUSTERED, CLUSTERED_ON_ONE};
pub(super) use development::DEVELOPMENT;
pub(super) use modes::MODES;
pub(super) use rented::{IPV6_ONLY, NARROW, OVERLAPPING, REJECTING};

pub(super) const THREE: Scenario =
    Scenario { name: "private_network", setup: ScenarioSetup::Machine(|machine| run(machine, 3, &[])) };
pub(super) const ONE: Scenario = Scenario {
    name: "private_network_on_one",
    setup: ScenarioSetup::Machine(|machine| run(machine, 1, &[])),
};
pub(super) const WITHOUT_MESH: Scenario = Scenario {
    name: "private_network_without_mesh",
    setup: ScenarioSetup::Machine(|machine| run(machine, 3, &["--mesh", "none"])),
};

const SITE: &str = r#"server {
    listen 80;
    listen proxy:7000;
    listen 443 ssl;
    ssl_certificate sites-enabled/.cert;
    ssl_certificate_key sites-enabled/.key;
    resolver 127.0.0.11;
    location /who { return 200 $remote_addr; }
    location /version { set $api api.example.com; proxy_pass http://$api:8080; }
}
"#;

/// Another project, with a service in each mode.
const BLOG: &str = r#"project "blog"
service "old" { image "REGISTRY/busybox:debian"; command "httpd" "-f" "-p" "80"; port 80; stop signal="SIGKILL"; place node="node-1"; }
service "new" { image "REGISTRY/busybox:debian"; command "sleep" "inf"; network "private"; stop signal="SIGKILL"; place node="LAST"; }
"#;

/// A cluster whose first host has the project's files.
struct Cluster {
    hosts: Hosts,
}

fn run(machine: &Machine, nodes: u8, init: &[&str]) -> Result<(), Failed> {
    let mut cluster = Cluster::form(machine, nodes, init)?;
    cluster.deploy()?;
    inside::has_its_own_network(&cluster).or_fail("a container's own network")?;
    inside::names_resolve(&cluster).or_fail("names")?;
    inside::networks_separate(&cluster).or_fail("networks")?;
    outside::clients_keep_their_addresses(&cluster).or_fail("published ports")?;
    outside::one_source_port_serves_several_connections(&cluster).or_fail("a shared source port")?;
    neighbours::programs_of_other_nodes_are_closed(&cluster).or_fail("other nodes")?;
    neighbours::only_published_ports_of_docker_are_open(&cluster).or_fail("Docker")?;
    outside::doctor_names_the_missing_rules(&cluster).or_fail("mill doctor")?;
    outside::passes_the_firewall(&cluster).or_fail("the node's firewall")?;
    lifecycle::update_fails_no_request(&cluster).or_fail("an update")?;
    lifecycle::outlives_the_daemons(&mut cluster).or_fail("killed daemons")?;
    inside::kill_switch_stays_inside(&cluster).or_fail("NET_ADMIN")?;
    lifecycle::leaves_nothing(&mut cluster).or_fail("the end")
}

impl Cluster {
    fn form(machine: &Machine, nodes: u8, init: &[&str]) -> Result<Self, Failed> {
        let cluster = Self { hosts: Hosts::start(machine, nodes)? };
        let token = cluster.first().mill.json(&[&["init"], init].concat())?.text("/join_token")?.to_owned();
        for host in cluster.hosts.all.iter().skip(1) {
            host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
        }
        cluster.first().knows(nodes.into())?;
        Ok(cluster)
    }

    fn first(&self) -> &Host {
        &self.hosts.all[0]
    }

    fn last_name(&self) -> String {
        format!("node-{}", self.hosts.all.len())
    }

    fn deploy(&self) -> Result<(), Failed> {
        let folder = &self.first().folder;
        let site = folder.join("site");
        fs::create_dir_all(&site).or_fail("a folder")?;
        write(&site.join("default"), SITE)?;
        let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout .key -out .cert -subj /CN=own.test";
        Tool::new("openssl").args(certificate.split(' ')).within(&site).run()?;
        write(&folder.join("compose.yaml"), include_str!("compose.yaml"))?;
        let blog =
            BLOG.replace("REGISTRY", &self.hosts.registry().to_string()).replace("LAST", &self.last_name());
        write(&folder.join("blog.kdl"), blog)?;
        self.up("v1")?;
        self.first().mill.ok(&["deploy", "-f", "blog.kdl"]).map(drop)
    }

    fn up(&self, version: &str) -> Result<(), Failed> {
        let variables =
            format!("REGISTRY={}\nLAST={}\nVERSION={version}\n", self.hosts.registry(), self.last_name());
        write(&self.first().folder.join(".env"), variables)?;
        self.first().mill.ok(&["up"]).map(drop)
    }

    /// Returns the output and the errors of a script in a container of a service such as `shop/web`.
    fn shell(&self, service: &str, script: &str) -> Result<String, Failed> {
        Ok(self.first().mill.run(&["exec", service, "--", "sh", "-c", script])?.all())
    }

    fn expect(&self, service: &str, script: &str, wanted: &str) -> Result<(), Failed> {
        let output = self.shell(service, script)?;
        expect(output.contains(wanted), &format!("`{script}` in {service} says {wanted}"), &output)
    }

    fn until(&self, service: &str, script: &str, wanted: &str) -> Result<(), Failed> {
        until(&format!("`{script}` in {service} says {wanted}"), SETTLES_WITHIN, || {
            let output = self.shell(service, script)?;
            Ok(PollResult::at(output.contains(wanted), output))
        })
    }

    /// Returns the addresses of a service's containers.
    fn addresses(&self, service: &str) -> Result<Vec<String>, Failed> {
        let (project, name) = service.split_once('/').or_fail("a service with its project")?;
        allocs(&self.first().mill, project, name)?
            .iter()
            .map(|alloc| alloc.text("/address").map(str::to_owned))
            .collect()
    }

    fn address(&self, service: &str) -> Result<String, Failed> {
        self.addresses(service)?.pop().or_fail("a container")
    }
}
