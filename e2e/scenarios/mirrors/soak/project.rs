//! Deploys the project of the soak test: PostgreSQL with scheduled backups, and a web service.

use std::fs;

use super::super::{RECOVERS_WITHIN, Shop};
use crate::harness::{Context as _, Failed, PollResult, http, until};
use crate::scenarios::transfers::text;

const WEB_PORT: u16 = 8080;

pub(super) struct Project {
    pub(super) web_version: &'static str,
    /// A change of this number restarts the database.
    pub(super) database_revision: u32,
    pub(super) volume_mib: u64,
}

impl Project {
    pub(super) const fn new() -> Self {
        Self { web_version: "v1", database_revision: 0, volume_mib: 320 }
    }

    pub(super) fn deploy(&self, shop: &Shop) -> Result<(), Failed> {
        let Self { web_version, database_revision, volume_mib } = self;
        let database = shop.guests[0].image("postgresql:debian");
        let web = shop.guests[0].image(&format!("hello:{web_version}"));
        let config = format!(
            r#"project "shop"
service "db" {{
    image "{database}"
    network "host"
    availability "high"
    env {{ REVISION "{database_revision}" }}
    volume "data" path="/var/lib/postgresql" size="{volume_mib}M" {{
        backup schedule="*/5 * * * *" keep=3
    }}
    stop signal="SIGINT" drain="0s"
}}
service "web" {{
    image "{web}"
    network "host"
    availability "high"
    port {WEB_PORT}
    health path="/health"
    replicas 2
    stop drain="0s"
}}"#
        );
        let file = shop.mill()?.home().join("mill.kdl");
        fs::write(&file, config).or_fail("a config file")?;
        shop.mill()?.ok(&["deploy", "-f", text(&file)?]).map(drop)
    }

    /// Waits until two nodes answer, and none with another version.
    pub(super) fn check_web(&self, shop: &Shop) -> Result<(), Failed> {
        until("both replicas of the web service answer", RECOVERS_WITHIN, || {
            let on = shop.guests.iter().filter(|guest| guest.is_on());
            let answers = on.flat_map(|guest| http::get((guest.address(), WEB_PORT).into(), "/version"));
            let versions: Vec<String> = answers.map(|answer| answer.body).collect();
            Ok(PollResult::at(versions == [self.web_version; 2], versions))
        })
    }
}
