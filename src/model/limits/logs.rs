//! Limits of container logs.

/// One file of a stream's output with its index. Small enough that removing the oldest loses little at a time.
pub const LOG_SEGMENT_BYTES: u64 = 10 << 20;

/// Files' worth of output that a stream of an alloc keeps at least, over all its runs.
pub const LOG_SEGMENTS: u64 = 3;

/// Files of a stream, however small: an alloc that crashes once a minute keeps the output of its last half hour.
pub const LOG_FILES_MAX: usize = 32;

/// A line of output that is read as one: a stack trace or a request as JSON. A longer one comes in parts.
pub const LOG_LINE_BYTES_MAX: usize = 1 << 20;

/// Text of a log line as JSON; a longer line comes in pieces. Docker cuts there too, so that tools cope.
pub const LOG_TEXT_BYTES_MAX: usize = 16 << 10;

/// A regular expression for a search. A hundred request IDs as alternatives fit.
pub const LOG_PATTERN_BYTES_MAX: usize = 4096;

/// Replaced containers of one service whose logs a node keeps. Each takes a directory, and a search opens them one by one.
pub const RETAINED_LOGS_MAX: usize = 1000;
