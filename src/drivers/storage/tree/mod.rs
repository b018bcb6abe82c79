//! Copies directory trees, and keeps copies up to date. `mill-local` reads and writes them, for the command line too.

mod change_times;
mod left_out;
pub mod sync;

#[cfg(test)]
mod tests;

pub use mill_local::tree::linux::{PAGE_BYTES, destination, read_part, source};
pub use mill_local::tree::linux::{open, path_of};
pub use mill_local::tree::{Attributes, Entry, Kind, OpenEntry, Ownership, TreeWriter, Walk, archive, at};

pub use change_times::ChangeTimes;
pub use left_out::{LeftOutFile, LeftOutFiles, Version};
