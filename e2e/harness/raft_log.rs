//! A replicated log as it lies on a disk, in clear.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use mill_wal::{FileName, Limits, Recovery, Source};

use super::{Failed, PollResult, until};

/// It is a file or two: by then no daemon writes a snapshot any more.
const READ_WITHIN: Duration = Duration::from_secs(10);

/// Returns true if a file of this name belongs to a log.
pub fn is_segment(name: &str) -> bool {
    matches!(name.parse(), Ok(FileName::Segment(_)))
}

/// Returns the contents of the log in `folder`: the data of each entry, and of the snapshot before them. Entries are
/// masked on disk, so a search of the files themselves finds nothing.
///
/// # Errors
/// There is no log, or it can't be read.
pub fn contents(folder: &Path) -> Result<Vec<Vec<u8>>, Failed> {
    // A daemon may write a snapshot meanwhile and remove what it makes superfluous.
    until("the log is read", READ_WITHIN, || match mill_wal::recover(&Files(folder), Limits::default()) {
        Ok(Recovery::Log(log)) => {
            let snapshot = log.snapshot.map(|snapshot| snapshot.data);
            Ok(PollResult::Yes(log.entries.into_iter().map(|entry| entry.data).chain(snapshot).collect()))
        }
        Ok(Recovery::Empty) => Ok(PollResult::No("there is none".to_owned())),
        // A search of the temporary directory also finds the logs of other tests, which may have ended since.
        Err(_) if !folder.exists() => Ok(PollResult::Yes(vec![])),
        Err(error) => Ok(PollResult::No(error.to_string())),
    })
}

struct Files<'a>(&'a Path);

impl Source for Files<'_> {
    type Error = io::Error;

    fn list(&self) -> Result<Vec<FileName>, io::Error> {
        let names = fs::read_dir(self.0)?.map(|entry| Ok(entry?.file_name()));
        let names: Vec<_> = names.collect::<Result<_, io::Error>>()?;
        Ok(names.iter().filter_map(|name| name.to_str()?.parse().ok()).collect())
    }

    fn read(&self, file: FileName) -> Result<Vec<u8>, io::Error> {
        fs::read(self.0.join(file.to_string()))
    }
}
