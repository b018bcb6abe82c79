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

/// Lines of output or events that the console keeps for scrolling and searching.
pub const CONSOLE_LINES_MAX: usize = 5000;
