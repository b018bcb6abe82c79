//! Provides a backup store for hosts: a directory, or a bucket of MinIO if `MILL_E2E_MINIO` names that program.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::cli::Mill;
use super::hosts::Hosts;
use super::running::Running;
use super::tool::Tool;
use super::world::SETTLES_WITHIN;
use super::{Context as _, Failed, Machine, PollResult, until};

const USER: &str = "mill";
const PASSWORD: &str = "only-for-this-test";

pub struct Store {
    /// As Mill and restic take it.
    pub location: String,
    directory: PathBuf,
    server: Option<Running>,
}

impl Store {
    /// # Errors
    /// The directory can't be created, or the server doesn't come up.
    pub fn start(machine: &Machine, hosts: &Hosts) -> Result<Self, Failed> {
        let parent = machine.folder.join("stores");
        // MinIO takes a directory for a bucket.
        let directory = parent.join("store");
        fs::create_dir_all(&directory).or_fail("the store's directory")?;
        let Some(program) = std::env::var_os("MILL_E2E_MINIO") else {
            return Ok(Self { location: directory.display().to_string(), directory, server: None });
        };
        let address = format!("{}:9000", hosts.registry().ip());
        let mut command = Command::new(program);
        command.args(["server", "--quiet", "--address", &address]).arg(parent);
        command.envs([
            ("MINIO_ROOT_USER", USER),
            ("MINIO_ROOT_PASSWORD", PASSWORD),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ]);
        let server = Some(Running::start(command)?);
        let health = format!("http://{address}/minio/health/cluster");
        until("MinIO is up", SETTLES_WITHIN, || {
            Tool::new("curl").args(["--silent", "--fail", &health]).run().map(PollResult::Yes)
        })?;
        Ok(Self { location: format!("s3:http://{address}/store"), directory, server })
    }

    /// Returns a client that has the store's credentials.
    pub fn client(mill: &Mill) -> Mill {
        mill.clone().with_env("AWS_ACCESS_KEY_ID", USER).with_env("AWS_SECRET_ACCESS_KEY", PASSWORD)
    }

    /// Gives a directory another location than the one in its backups.
    ///
    /// # Errors
    /// It can't be renamed.
    pub fn relocate(&mut self) -> Result<(), Failed> {
        if self.server.is_none() {
            let moved = self.directory.with_file_name("moved");
            fs::rename(&self.directory, &moved).or_fail("the store is moved")?;
            self.location = moved.display().to_string();
            self.directory = moved;
        }
        Ok(())
    }

    /// Has restic read all data.
    ///
    /// # Errors
    /// It finds damage.
    pub fn check(&self, passphrase: &str) -> Result<(), Failed> {
        let variables = [
            ("AWS_ACCESS_KEY_ID", USER),
            ("AWS_SECRET_ACCESS_KEY", PASSWORD),
            ("RESTIC_PASSWORD", passphrase),
        ];
        let restic = ["restic", "--no-cache", "-r", &self.location, "check", "--read-data"];
        Tool::new("env")
            .args(variables.map(|(name, value)| format!("{name}={value}")))
            .args(restic)
            .run()
            .map(drop)
    }

    /// Lists its files with their times.
    ///
    /// # Errors
    /// They can't be read.
    pub fn files(&self) -> Result<String, Failed> {
        Tool::new("find").args([&self.directory]).args(["-printf", "%p %T@\\n"]).run()
    }
}
