//! Copies and mirrors directory trees. `mill-local` reads and writes them, for the command line too.

mod change_times;
mod left_out;
pub mod mirror;

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::PathBuf;

pub use mill_local::tree::linux::{PAGE_BYTES, destination, read_part, source};
pub(crate) use mill_local::tree::linux::{names, open, path_of};
pub use mill_local::tree::{Attributes, Entry, Kind, OpenEntry, Ownership, TreeWriter, Walk, archive, at};
use rustix::io::Errno;

pub use change_times::ChangeTimes;
pub use left_out::{LeftOutFile, LeftOutFiles};

/// Copies the entries of `from` into the directory `to`. Fails as soon as the copy isn't wanted any more.
pub(crate) fn copy(from: &File, to: &File, is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
    let check = || if is_wanted() { Ok(()) } else { Err(io::Error::from(Errno::CANCELED)) };
    let mut writer = TreeWriter::new(to.try_clone()?, Ownership::Exact).keeping_root();
    for found in Walk::new(from.try_clone()?, PathBuf::new()) {
        check()?;
        let OpenEntry { entry, file, .. } = found?;
        writer.create(&entry)?;
        if let (Kind::File { .. }, Some(file)) = (&entry.kind, file) {
            writer.fill(file)?;
        }
    }
    writer.finish()?;
    check()
}
