//! Default values of the config.

use std::num::NonZeroU16;
use std::time::Duration;

use crate::resources::{Bytes, Millicores, Resources};

/// Reservation of a container that names no resources: about what an idle server uses. It has no ceilings.
pub const RESERVATION: Resources = Resources { cpu: Millicores(10), memory: Bytes(16 << 20) };
/// Reservation and ceilings of such a container in a cluster whose nodes can't all run one without ceilings.
pub const FIXED_RESOURCES: Resources = Resources { cpu: Millicores(250), memory: Bytes(256 << 20) };
/// Main port of a service that needs one, if neither its config nor its image names any.
pub const PORT: NonZeroU16 = NonZeroU16::new(80).unwrap();
/// Size of `/dev/shm`, as in Docker.
pub const SHM_SIZE: Bytes = Bytes(64 << 20);
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
pub const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
pub const HEALTH_RETRIES: u32 = 3;
pub const HEALTH_START_PERIOD: Duration = Duration::from_secs(30);
pub const STOP_GRACE: Duration = Duration::from_secs(10);
pub const STOP_DRAIN: Duration = Duration::from_secs(10);
pub const UPDATE_PARALLEL: u32 = 1;
pub const UPDATE_DEADLINE: Duration = Duration::from_secs(600);
/// For a service without a health check. It is Swarm's default, and covers a program that fails while it loads.
pub const UPDATE_MONITOR: Duration = Duration::from_secs(5);
/// Daily, and an hour after the nightly backups, whose data the backup before an update then needn't upload.
pub const AUTO_UPDATE_SCHEDULE: &str = "0 4 * * *";
/// `mode` of a secret's file: its owner's alone.
pub const SECRET_MODE: u32 = 0o400;
/// `timeout` of a task
pub const TASK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Backups of a volume that are kept: daily ones of two weeks.
pub const BACKUPS_KEPT: u32 = 14;
