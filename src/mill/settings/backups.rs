//! The settings `backup-…`: backups that a node writes by itself.

use std::num::NonZeroU16;

use mill_cli::{BackupSettings, CliError};
use mill_model::schedule::Schedule;

use super::Settings;

/// Every night, when the fewest notice the load.
const SCHEDULE: &str = "0 3 * * *";

/// Two weeks of nights: time to notice that something was lost.
const KEEP: NonZeroU16 = NonZeroU16::new(14).unwrap();

impl Settings<'_> {
    pub(super) fn backups(&self) -> Result<Option<BackupSettings>, CliError> {
        let passphrase = self.get("backup-passphrase-file", self.args.backup_passphrase_file.as_ref());
        let Some(directory) = self.get("backup-dir", self.args.backup_dir.as_ref()) else { return Ok(None) };
        if passphrase.is_none() {
            return Err(CliError::usage(format!("{} needs a passphrase", directory.from))
                .because("backups have all secrets of the cluster, so they are encrypted")
                .hint(
                    "put a passphrase in a file that only root can read, and set `backup-passphrase-file`",
                ));
        }
        let hint = "a cron schedule, such as `0 3 * * *` for every night at 03:00";
        let schedule = self.parse("backup-schedule", self.args.backup_schedule.as_ref(), hint)?;
        let keep = self.parse::<NonZeroU16>(
            "backup-keep",
            self.args.backup_keep.as_ref(),
            "a number of files, such as 14",
        )?;
        Ok(Some(BackupSettings {
            directory: self.path("backup-dir", self.args.backup_dir.as_ref(), "")?,
            schedule: schedule.map_or_else(default_schedule, Ok)?,
            keep: keep.unwrap_or(KEEP).get(),
            passphrase_file: self.path(
                "backup-passphrase-file",
                self.args.backup_passphrase_file.as_ref(),
                "",
            )?,
        }))
    }
}

fn default_schedule() -> Result<Schedule, CliError> {
    SCHEDULE.parse().map_err(|error| CliError::usage("the default schedule can't be read").source(&error))
}
