//! Bounds of notifications, plots and the console.

/// Receivers of notifications. A team has a chat, a pager and a mailbox.
pub const RECEIVERS_MAX: usize = 8;

/// Open problems that one receiver has been told of. They are in the replicated state, and more have a common cause.
pub const ANNOUNCED_PROBLEMS_MAX: usize = 100;

/// Description of a problem or of a failed delivery: five lines of a terminal.
pub const PROBLEM_CHARS_MAX: usize = 400;

/// Problems in the text of one message. Slack cuts long messages.
pub const PROBLEMS_PER_MESSAGE_MAX: usize = 20;

/// Looks in a row without a problem after which it is over. They span the longest pause of a replica that keeps crashing.
pub const PROBLEM_CLEAR_LOOKS: usize = 7;

/// Looks without a leader after which another node sends the notifications. No election takes that long.
pub const LEADERLESS_LOOKS: u32 = 3;

/// Measurements that a node keeps of each service for plots: four hours.
pub const LOAD_POINTS_MAX: usize = 480;

/// Services and tasks for which a node keeps them. Each takes 37 KB.
pub const LOAD_WORKLOADS_MAX: usize = 300;

/// Deploys in the list of all projects' deploys: some pages of a terminal.
pub const DEPLOYS_LISTED_MAX: usize = 100;

/// The subject or the author of a deploy's commit. Subjects seldom have more than 72.
pub const COMMIT_TEXT_CHARS_MAX: usize = 200;

/// Lines of output or events that the console keeps for scrolling and searching.
pub const CONSOLE_LINES_MAX: usize = 5000;

/// Requests that a version must have answered before it is judged by them. Fewer show nothing but luck.
pub const TRIAL_REQUESTS_MIN: u64 = 20;

/// Percent of all requests by which a new version's errors may exceed the old one's.
pub const TRIAL_ERRORS_PERCENT: u32 = 1;

/// The same for slow requests. It is higher, since a new replica's caches are empty.
pub const TRIAL_SLOW_PERCENT: u32 = 10;

/// Milliseconds within which no request counts as slow. Visitors notice no difference below it.
pub const TRIAL_FAST_MS: u32 = 50;

/// Bytes of output, and lines, after which a batch is shipped without waiting for more. Collectors take requests of 4 MB and more.
pub const SHIPPED_BYTES_MAX: usize = 512 << 10;
pub const SHIPPED_LINES_MAX: usize = 4096;

/// Spans that an ingress keeps until its daemon fetches them, which it does every second: about 2 MB.
pub const SPANS_KEPT_MAX: usize = 4096;

/// Bytes of a line in one message of syslog. rsyslog cuts messages at 8 KiB and reads the rest as another one, header included.
pub const SYSLOG_LINE_BYTES_MAX: usize = 7680;

/// The same in a datagram, which receivers should take up to 2,048 bytes (RFC 5426 §3.2).
pub const SYSLOG_DATAGRAM_LINE_BYTES_MAX: usize = 1792;
