//! Limits of previews, and of tokens with a grant.

use crate::resources::{Bytes, Millicores};

/// Containers of previews on one node. They leave three quarters of its container addresses to other projects.
pub const PREVIEWS_PER_NODE_MAX: u32 = 250;

/// Share of a cluster-wide limit beyond which previews get nothing. The rest lets production deploy and change its passwords.
pub const PREVIEW_SHARE_PERCENT: u64 = 75;

/// Entries in each list of a grant. Every node keeps them in memory.
pub const GRANT_ENTRIES_MAX: usize = 100;

/// CPU limit of a container that has none under a budget. With less, interpreters start slowly.
pub const BUDGETED_CPU: Millicores = Millicores(1000);

/// Memory limit of such a container. It fits a usual web application or a small database.
pub const BUDGETED_MEMORY: Bytes = Bytes(512 << 20);

/// Processes and threads of such a container. A JVM with a web server has about 300.
pub const BUDGETED_PIDS: u32 = 512;

/// Size limit of the files that such a container writes outside of its volumes, such as caches and compiled assets.
pub const BUDGETED_DISK: Bytes = Bytes(512 << 20);

/// Size of a new volume that has none under a budget. An empty MySQL database takes 200 MB.
pub const BUDGETED_VOLUME: Bytes = Bytes(1 << 30);

/// Purged projects whose data is kept from later tokens. At ten previews a day, that covers more than a year.
pub const PURGED_NAMES_MAX: usize = 4096;
