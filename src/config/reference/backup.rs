//! The fields of a volume's `backup`.

use super::{COUNT, FLAG, Field, REQUIRED, SCHEDULE, field};

pub(crate) const VOLUME_BACKUP: Field = field("backup", "nested fields", "Scheduled backups of a service's volume to the cluster's backup store (`mill backup store set`). Changing these settings restarts nothing.", "backup schedule=\"0 3 * * *\" keep=14").with(BACKUP);

const BACKUP: &[Field] = &[
    field("schedule", "a cron expression", "Cron schedule. Missed backups result in one late backup. `never` excludes the volume from the default schedule.", "schedule=\"0 3 * * *\"").default(REQUIRED),
    SCHEDULE[0],
    field("keep", COUNT, "Number of most recent backups to keep. Scheduled backups are counted apart from requested ones. A lower number applies only to later backups. With tiers, the number may be left out, and is then 1.", "keep=30").default("14").with(TIERS),
    field("before", "a command for `/bin/sh`", "Command to run in the container before the backup. If the command fails, the backup fails.", "before=\"pg_dumpall -U postgres > /var/lib/postgresql/data/dump.sql\""),
    field("pause", FLAG, "Take a point-in-time copy, as a database needs. Mill pauses the containers to take a snapshot of a volume with a size, or to copy the last changes of other volumes. With `#false`, files are read while they change.", "pause=#false").default("`#true`"),
    field("all-volumes", FLAG, "Also save the service's volumes that have no `backup`, at the same instant. Volumes that have one are always saved together, unless they set `pause=#false`.", "all-volumes=#false").default("`#true`"),
];

const TIERS: &[Field] = &[
    field("hourly", COUNT, "Also keep the first scheduled backup of this many hours.", "hourly=24"),
    field("daily", COUNT, "Also keep the first scheduled backup of this many days.", "daily=7"),
    field("weekly", COUNT, "Also keep the first scheduled backup of this many weeks.", "weekly=4"),
    field("monthly", COUNT, "Also keep the first scheduled backup of this many months.", "monthly=12"),
];
