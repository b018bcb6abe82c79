//! The settings `backup-…`: backups that a node writes by itself.

use std::num::NonZeroU16;
use std::path::PathBuf;

use mill_model::schedule::Schedule;

use super::{NodeArgs, Settings};
use crate::cli::error::CliError;

/// Every night, when the fewest notice the load.
const SCHEDULE: &str = "0 3 * * *";

/// Two weeks of nights: time to notice that something was lost.
const KEEP: NonZeroU16 = NonZeroU16::new(14).unwrap();

/// Backups that a node writes by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupSettings {
    pub(crate) directory: PathBuf,
    pub(crate) schedule: Schedule,
    /// Number of backups that stay in the directory.
    pub(crate) keep: u16,
    pub(crate) passphrase_file: PathBuf,
}

impl NodeArgs {
    pub(super) fn backups(&self, settings: &Settings<'_>) -> Result<Option<BackupSettings>, CliError> {
        let passphrase = settings.get("backup-passphrase-file", self.backup_passphrase_file.as_ref());
        let Some(directory) = settings.get("backup-dir", self.backup_dir.as_ref()) else { return Ok(None) };
        if passphrase.is_none() {
            return Err(CliError::usage(format!("{} needs a passphrase", directory.from))
                .because("backups have all secrets of the cluster, so they are encrypted")
                .hint("put one into a file that only root reads, and name it: `backup-passphrase-file`"));
        }
        let hint = "five parts, such as `0 3 * * *` for every night at three";
        let schedule = settings.parse("backup-schedule", self.backup_schedule.as_ref(), hint)?;
        let keep = settings.parse::<NonZeroU16>(
            "backup-keep",
            self.backup_keep.as_ref(),
            "a number of files, such as 14",
        )?;
        Ok(Some(BackupSettings {
            directory: settings.path("backup-dir", self.backup_dir.as_ref(), "")?,
            schedule: schedule.map_or_else(default_schedule, Ok)?,
            keep: keep.unwrap_or(KEEP).get(),
            passphrase_file: settings.path(
                "backup-passphrase-file",
                self.backup_passphrase_file.as_ref(),
                "",
            )?,
        }))
    }
}

fn default_schedule() -> Result<Schedule, CliError> {
    SCHEDULE.parse().map_err(|error| CliError::usage("the default schedule can't be read").source(&error))
}
