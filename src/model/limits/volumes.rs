//! Limits of persistent volumes, their transfers and their backups.

use std::ops::Range;
use std::time::Duration;

use crate::Bytes;

/// Time for which replaced and deleted data is kept: a mistake may only be noticed the next morning, and the copy takes disk space.
pub const REPLACED_KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// Use of a node's disk from which deleted data is removed early. Transfers and uploads fail from 95%.
pub const DISK_RECLAIM_PERCENT: u64 = 90;

/// From how many percent on a volume counts as nearly full.
pub const VOLUME_NEARLY_FULL_PERCENT: u64 = 85;

/// From how many percent on a volume's writes are about to fail: a second warning for those who put off the first.
pub const VOLUME_CRITICAL_PERCENT: u64 = 95;

/// Depth of an image's directories that are copied into a volume. Each level holds three descriptors.
pub const VOLUME_COPY_DEPTH_MAX: usize = 100;

/// Persistent volumes of a cluster. Each is a line of the state: 20 for each of 50 nodes.
pub const VOLUMES_MAX: usize = 1000;

/// Transfers that are under way at a time. Each keeps a disk busy.
pub const TRANSFERS_MAX: usize = 16;

/// Ended transfers that the state remembers: those of some drains.
pub const TRANSFERS_KEPT: usize = 64;

/// Moves off one drained node at a time. With two, one copies while the other waits for its services to stop.
pub const DRAIN_MOVES_MAX: usize = 2;

/// Passes of a copy before its writers are stopped. A volume that changes faster than it is copied never gets closer.
pub const LIVE_PASSES_MAX: usize = 5;

/// Bytes of a file that are compared as one. The sender keeps 24 bytes for each, which is 100 MB for a terabyte.
pub const TREE_SYNC_BLOCK_BYTES: usize = 256 << 10;

/// Bytes of changes in one message. A quarter of what gRPC takes by default.
pub const TREE_SYNC_BATCH_BYTES: usize = 1 << 20;

/// Bytes of an archive in one message.
pub const ARCHIVE_PART_BYTES: usize = 64 << 10;

/// Bytes of all headers of one entry of an archive: its names and extended attributes, each of which has 64 KB at most.
pub const ARCHIVE_HEADER_BYTES_MAX: u64 = 1 << 20;

/// Backups that a schedule may keep: hourly ones of a year.
pub const BACKUPS_KEPT_MAX: u32 = 10_000;

/// Characters of the reason for a failed transfer or backup in the state: a few lines of a program's output.
pub const VOLUME_REASON_CHARS_MAX: usize = 600;

/// `VOLUME`s of an image that get a directory. Real images have three at most.
pub const IMAGE_VOLUMES_MAX: usize = 32;

/// Pages of a provider's list that are read: 5,000 servers or volumes at Hetzner's 50 a page.
pub const PROVIDER_PAGES_MAX: u32 = 100;

/// Bytes of a provider's answer. A page of 200 droplets has about one megabyte.
pub const PROVIDER_ANSWER_BYTES_MAX: usize = 16 << 20;

/// Shortest interval between two syncs of a standby copy. Each walks the whole volume, and pauses its containers.
pub const STANDBY_EVERY_SECONDS_MIN: u64 = 10;

/// The TCP ports of mirrors, one for each volume that a cluster may have. The first is DRBD's usual one.
pub const MIRROR_PORTS: Range<u16> = 7788..8788;

/// The first size of a mirrored volume whose config has none. Two nodes reserve it, so it is small, but PostgreSQL's log alone
/// may take 1 GB.
pub const MIRROR_SIZE_MIN: Bytes = Bytes(2 << 30);

/// Such a volume gets this multiple of its data. Each change of its size holds up the writes for a moment, so it should be rare.
pub const MIRROR_SIZE_FACTOR: u64 = 3;

/// On a disk with little room, it grows by multiples of this. A smaller step would be used up at once.
pub const MIRROR_GROWTH_UNIT: Bytes = Bytes(256 << 20);

/// The use from which it grows. The rest takes the writes of the seconds until the node has noticed.
pub const MIRROR_GROWS_AT_PERCENT: u64 = 70;
