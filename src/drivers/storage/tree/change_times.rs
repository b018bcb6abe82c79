//! Passes the inodes and change times of a tree's files on to the backup of its copy.
//!
//! A backup skips the files for which both are the same as last time. Those of a fresh copy never are.
//!
//! The file has one record per line, in the order of a walk. It lasts for one backup, so its format can change.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use super::Version;

type Records = Box<dyn Iterator<Item = (PathBuf, Version)> + Send>;

pub struct ChangeTimes(Peekable<Records>);

impl ChangeTimes {
    pub(super) fn write<'a>(file: &Path, times: impl Iterator<Item = (&'a Path, Version)>) -> io::Result<()> {
        let mut output = BufWriter::new(File::create(file)?);
        // A file without a record is read again, so those whose names aren't UTF-8 can be left out.
        for record in times.filter(|(path, _)| path.to_str().is_some()) {
            serde_json::to_writer(&mut output, &record)?;
            output.write_all(b"\n")?;
        }
        output.flush()
    }

    pub fn open(file: &Path) -> io::Result<Self> {
        let lines = BufReader::new(File::open(file)?).lines();
        let records: Records = Box::new(lines.map_while(|line| serde_json::from_str(&line.ok()?).ok()));
        Ok(Self(records.peekable()))
    }

    /// Paths must be asked for in the order of a walk.
    pub fn of(&mut self, path: &Path) -> Option<Version> {
        while self.0.next_if(|(earlier, _)| earlier.as_path() < path).is_some() {}
        self.0.next_if(|(next, _)| next == path).map(|(_, version)| version)
    }
}
