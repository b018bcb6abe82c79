//! Keeps the logs of forgotten allocs, in `<data>/logs/PROJECT/SERVICE/ALLOC.FIRST.LAST/`.
//!
//! An alloc's directory appears there in one rename, after a copy if that is another file system. Its name has all that a
//! listing needs, so no file is opened for that.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use mill_drivers_system::files;
use mill_model::{AllocId, ProjectName, RetainedLog, Timestamp, Workload};

use super::{Stream, layout, space};

/// The file in an alloc's log directory that names its service, as `PROJECT/SERVICE` and a line feed.
const OWNER: &str = "owner";

/// The file in the archive that holds the setting `log-size`, in bytes and with a line feed. The data plane reads it whenever
/// it begins a segment, so a change needs no restart of a capture.
const SIZE_LIMIT: &str = "size-limit";

/// The directory in the archive for a copy that isn't complete. Logs are retired one at a time.
const INCOMING: &str = ".incoming";

#[derive(Debug, Clone)]
pub(super) struct Archive(pub(super) PathBuf);

/// Records the service of an alloc that has a log directory.
pub(super) fn set_owner(directory: &Path, workload: &Workload) -> io::Result<()> {
    if owner(directory).as_ref() == Some(workload) {
        return Ok(());
    }
    // It isn't synced, which would delay each container's start. After a power cut it is written again.
    files::unless_gone(fs::write(directory.join(OWNER), format!("{workload}\n")))
}

/// Reads the limit of the archive, or that in an alloc's log directory.
pub(super) fn size_limit(directory: &Path) -> Option<u64> {
    fs::read_to_string(directory.join(SIZE_LIMIT)).ok()?.trim_end().parse().ok()
}

pub(super) fn set_size_limit(directory: &Path, bytes: u64) -> io::Result<()> {
    if size_limit(directory) == Some(bytes) {
        return Ok(());
    }
    files::create_private_directory(directory)?;
    files::replace(&directory.join(SIZE_LIMIT), &[format!("{bytes}\n").as_bytes()])
}

fn owner(directory: &Path) -> Option<Workload> {
    let text = fs::read_to_string(directory.join(OWNER)).ok()?;
    let (project, name) = text.strip_suffix('\n')?.split_once('/')?;
    Some(Workload { project: project.parse().ok()?, name: name.parse().ok()? })
}

/// Returns the times of the first and the last line. `None` if there is no output.
fn times(directory: &Path) -> io::Result<Option<(Timestamp, Timestamp)>> {
    let mut all = vec![];
    for stream in Stream::ALL {
        let segments = layout::segments(directory, stream)?;
        all.extend(layout::removed_until(directory, stream)?);
        all.extend(segments.first().and_then(|id| layout::begun(directory, stream, *id)));
        all.extend(segments.last().and_then(|id| layout::ended(directory, stream, *id)));
    }
    Ok(all.iter().min().copied().zip(all.iter().max().copied()))
}

impl Archive {
    pub(super) fn directory(&self, log: &RetainedLog) -> PathBuf {
        self.0.join(log.to_string())
    }

    /// Moves an alloc's log directory here, unless it has no output or its service isn't known.
    pub(super) fn take(&self, root: &Path, alloc: &AllocId) -> io::Result<()> {
        let directory = &layout::directory(root, alloc);
        let Some((workload, (first_at, last_at))) = owner(directory).zip(times(directory)?) else {
            return Ok(());
        };
        files::create_private_directory(&self.0.join(workload.to_string()))?;
        let target = self.directory(&RetainedLog { workload, alloc: alloc.clone(), first_at, last_at });
        match fs::rename(directory, &target) {
            // A crash may have come between the copy and the removal of its source.
            Err(_) if target.exists() => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                self.copy(root, directory, &target)
            }
            result => result,
        }
    }

    /// Copies a log directory from another file system. If it doesn't fit, its oldest output is left out.
    fn copy(&self, root: &Path, directory: &Path, target: &Path) -> io::Result<()> {
        let incoming = self.0.join(INCOMING);
        files::unless_gone(fs::remove_dir_all(&incoming))?;
        space::make_fit(directory, root, self)?;

        files::create_private_directory(&incoming)?;
        for entry in layout::entries(directory)? {
            if entry.file_type()?.is_file() {
                let copy = incoming.join(entry.file_name());
                fs::copy(entry.path(), &copy)?;
                files::sync(&copy)?;
            }
        }
        fs::rename(&incoming, target)
    }

    /// Lists the logs of one project, or of all.
    pub(super) fn list(&self, project: Option<&ProjectName>) -> io::Result<Vec<RetainedLog>> {
        let projects = match project {
            Some(project) => vec![project.to_string()],
            None => self.entries("")?,
        };
        let mut found = vec![];
        for project in projects {
            for service in self.entries(&project)? {
                let parent = format!("{project}/{service}");
                let names = self.entries(&parent)?;
                found.extend(
                    names.iter().filter_map(|name| RetainedLog::from_name(&format!("{parent}/{name}"))),
                );
            }
        }
        found.sort_unstable();
        Ok(found)
    }

    fn entries(&self, below: &str) -> io::Result<Vec<String>> {
        let entries = layout::entries(&self.0.join(below))?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    pub(super) fn remove(&self, log: &RetainedLog) -> io::Result<()> {
        let directory = self.directory(log);
        files::unless_gone(fs::remove_dir_all(&directory))?;
        // Those of the service and the project go with their last log.
        directory.ancestors().skip(1).take(2).for_each(|parent| drop(fs::remove_dir(parent)));
        Ok(())
    }
}
