//! Tests mirrors on the kernel's DRBD, against a ledger of acknowledged writes (product promise P20).

mod faults;
mod forced_recovery;
mod last_resorts;
mod life_cycle;
mod protection;
mod random_faults;
mod soak;
mod upgrade;

use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::transfers::text;
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::json::Fields as _;
use crate::harness::ledger::{Database, Ledger};
use crate::harness::{Context as _, Failed, PollResult, until};

pub(super) const FAULTS: Scenario =
    Scenario { name: "mirror_loses_no_write", setup: ScenarioSetup::Guests(faults::run) };

pub(super) const LIFE_CYCLE: Scenario =
    Scenario { name: "mirror_life_cycle", setup: ScenarioSetup::Guests(life_cycle::run) };

pub(super) const PROTECTION: Scenario =
    Scenario { name: "mirror_stays_in_sync", setup: ScenarioSetup::Guests(protection::run) };

pub(super) const FORCED_RECOVERY: Scenario =
    Scenario { name: "mirror_after_forced_recovery", setup: ScenarioSetup::Guests(forced_recovery::run) };

pub(super) const RECOVERY_IN_UPGRADE: Scenario = Scenario {
    name: "mirror_recovery_bf3ebd3",
    setup: ScenarioSetup::OlderGuests("bf3ebd3", forced_recovery::during_upgrade),
};

pub(super) const UPGRADE: Scenario =
    Scenario { name: "mirror_upgrade_bf3ebd3", setup: ScenarioSetup::OlderGuests("bf3ebd3", upgrade::run) };

pub(super) const SOAK: Scenario = Scenario { name: "soak", setup: ScenarioSetup::Guests(soak::run) };

const VOLUME: &str = "shop/data";

/// The mount point of [`VOLUME`]. Its image and its other files lie beside it.
const DATA: &str = "/var/lib/mill/volumes/shop/data";

/// Time limit for a recovery with up to two boots. Three emulated kernels share the cores with other scenarios.
const RECOVERS_WITHIN: Duration = Duration::from_secs(240);

/// Three nodes, and the clients of a database that runs on one of them. It has the volume [`VOLUME`].
pub(crate) struct Shop {
    pub(crate) guests: Vec<Guest>,
    ledger: Ledger,
}

/// The indexes of a mirror's nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Roles {
    pub(crate) primary: usize,
    pub(crate) secondary: usize,
}

impl Shop {
    pub(crate) fn new(database: Database, guests: Vec<Guest>) -> Self {
        let ledger = Ledger::start(database, guests.iter().map(Guest::address));
        Self { guests, ledger }
    }

    /// Ends the clients.
    pub(crate) fn into_guests(self) -> Vec<Guest> {
        self.guests
    }

    /// Returns a command line for a node that is on.
    fn mill(&self) -> Result<&Mill, Failed> {
        self.guests.iter().find(|guest| guest.is_on()).map(|guest| &guest.mill).or_fail("a node that is on")
    }

    /// `size` is that of `data`, or empty.
    fn deploy(&self, availability: &str, size: &str) -> Result<(), Failed> {
        self.deploy_with(availability, size, "")
    }

    fn deploy_with(&self, availability: &str, size: &str, rest: &str) -> Result<(), Failed> {
        let file = self.write_config(availability, size, rest)?;
        self.mill()?.ok(&["deploy", "-f", text(&file)?]).map(drop)
    }

    /// `rest` has further services, which may share `wal`.
    fn write_config(&self, availability: &str, size: &str, rest: &str) -> Result<PathBuf, Failed> {
        let image = self.guests[0].image("hello:v1");
        let is_shared = !rest.is_empty();
        let config = format!(
            r#"project "shop"
service "db" {{
    image "{image}"
    command "ledger"
    network "host"
    availability "{availability}"
    volume "data" path="/data" {size}
    volume "wal" path="/wal" size="32M" shared=#{is_shared}
    stop drain="0s"
}}
{rest}"#
        );
        let file = self.mill()?.home().join("mill.kdl");
        fs::write(&file, config).or_fail("a config file")?;
        Ok(file)
    }

    fn volume(&self) -> Result<Value, Failed> {
        let all = self.mill()?.json(&["volume", "list"])?;
        all.list("")?.iter().find(|volume| volume["name"] == "data").cloned().or_fail("the volume")
    }

    /// Returns the volume if its mirror is in sync at this moment.
    fn is_protected(&self, expectation: &str) -> Result<Value, Failed> {
        let volume = self.volume()?;
        expect(volume["mirror"]["in_sync"] == true, expectation, &volume)?;
        Ok(volume)
    }

    /// Returns the index of the node that takes writes and has all earlier ones.
    pub(crate) fn serves(&self) -> Result<usize, Failed> {
        let address = self.ledger.check(RECOVERS_WITHIN)?;
        self.guests.iter().position(|guest| guest.address() == address).or_fail("a guest")
    }

    fn is_served_by(&self, node: usize) -> Result<(), Failed> {
        let begun = Instant::now();
        // The old primary may serve for a moment longer.
        while self.serves()? != node {
            expect(begun.elapsed() < RECOVERS_WITHIN, "the right node serves", node)?;
        }
        Ok(())
    }

    /// Boots the nodes that are off, and waits until the project would survive the next failure.
    pub(crate) fn recover(&mut self) -> Result<Roles, Failed> {
        self.guests.iter_mut().try_for_each(Guest::power_on)?;
        self.serves()?;
        let roles = until("the mirror is in sync", RECOVERS_WITHIN, || {
            for guest in &self.guests {
                guest.shell("test -S /run/mill/mill.sock")?;
            }
            let volume = self.volume()?;
            let verdicts = self.mill()?.json(&["status", "--availability"])?;
            if volume["mirror"]["in_sync"] != true || verdicts[0]["outcome"] != "survives" {
                return Ok(PollResult::No(format!("{volume} {verdicts}")));
            }
            let roles = Roles {
                primary: self.index_of(&volume["node"])?,
                secondary: self.index_of(&volume["mirror"]["node"])?,
            };
            // The state doesn't show at once that a node has rebooted.
            self.guests[roles.secondary]
                .shell("grep cs: /proc/drbd && ! grep cs: /proc/drbd | grep -v 'Secondary/Primary ds:UpToDate/UpToDate'")?;
            Ok(PollResult::Yes(roles))
        })?;
        self.serves()?;
        Ok(roles)
    }

    /// Returns the marks of both copies. Each new connection changes them.
    fn marks(&self, roles: Roles) -> Result<[String; 2], Failed> {
        let mark = |node: usize| self.guests[node].shell(&format!("cat {DATA}.mirror"));
        Ok([mark(roles.primary)?, mark(roles.secondary)?])
    }

    /// Waits until the file system on this node has the size of a volume of 96 MiB.
    fn has_grown(&self, node: usize) -> Result<(), Failed> {
        let is_large = format!("test $(df --output=size -m {DATA} | tail -1) -gt 70");
        until("the file system has grown", RECOVERS_WITHIN, || {
            self.guests[node].shell(&is_large).map(PollResult::Yes)
        })
        .map(drop)
    }

    fn index_of(&self, name: &Value) -> Result<usize, Failed> {
        self.guests.iter().position(|guest| *name == guest.name()).or_fail(name)
    }
}

fn say(line: &str) -> Result<(), Failed> {
    writeln!(io::stdout(), "{line}").or_fail("the scenario's output")
}
