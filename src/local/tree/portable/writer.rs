//! Writes entries below a directory, in any order, and never outside of it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use crate::metadata;
use crate::tree::{Attributes, Entry, EntryWriter, Kind, Ownership, at, relative};

/// A writer that leaves the attributes of its root as they are.
#[derive(Debug)]
pub struct TreeWriter {
    root: PathBuf,
    ownership: Ownership,
    /// Directories get their attributes last: each entry changes their time, and their mode may forbid entries.
    directories: Vec<(PathBuf, Attributes)>,
}

impl TreeWriter {
    pub(super) const fn new(root: PathBuf, ownership: Ownership) -> Self {
        Self { root, ownership, directories: vec![] }
    }

    fn write(&mut self, entry: &Entry, mut content: impl Read) -> io::Result<()> {
        let path = relative(&entry.path)?;
        let mut drafts = tempfile::Builder::new();
        drafts.prefix(".mill-");
        let parent = self.directory(path.parent().unwrap_or(Path::new("")))?;
        let draft = match &entry.kind {
            Kind::Directory if path.as_os_str().is_empty() => return Ok(()),
            Kind::Directory => {
                self.directories.push((self.directory(&path)?, entry.attributes.clone()));
                return Ok(());
            }
            Kind::Pipe => return Ok(()),
            Kind::File { .. } => {
                let mut draft = drafts.tempfile_in(&parent)?;
                io::copy(&mut content, draft.as_file_mut())?;
                self.set_attributes(draft.as_file(), &entry.attributes)?;
                draft.into_temp_path()
            }
            Kind::Symlink { target } => {
                drafts.make_in(&parent, |link| symlink(target, link))?.into_temp_path()
            }
            Kind::HardLink { first } => {
                let first = self.file(&relative(first)?)?;
                drafts.make_in(&parent, |link| fs::hard_link(&first, link))?.into_temp_path()
            }
        };
        Ok(draft.persist(parent.join(path.file_name().ok_or(io::ErrorKind::IsADirectory)?))?)
    }

    /// Returns the place of a directory, through no link. Creates what is missing: archives needn't list directories.
    fn directory(&self, path: &Path) -> io::Result<PathBuf> {
        let mut directory = self.root.clone();
        for name in path {
            directory.push(name);
            match directory.symlink_metadata() {
                Ok(metadata) if metadata.is_dir() => {}
                Ok(_) => return Err(io::ErrorKind::NotADirectory.into()),
                Err(_) => fs::create_dir(&directory)?,
            }
        }
        Ok(directory)
    }

    /// Returns the place of a regular file, through no link.
    fn file(&self, path: &Path) -> io::Result<PathBuf> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidData)?;
        let file = self.directory(parent)?.join(name);
        if file.symlink_metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    fn set_attributes(&self, file: &File, attributes: &Attributes) -> io::Result<()> {
        let (mask, owner) = match self.ownership {
            Ownership::Exact => (0o7777, Some((attributes.uid, attributes.gid))),
            Ownership::Given { uid, gid } => (0o1777, Some((uid, gid))),
            Ownership::Own => (0o1777, None),
        };
        let (seconds, nanoseconds) = attributes.modified;
        let since = Duration::from_secs(seconds.try_into().unwrap_or_default())
            + Duration::from_nanos(nanoseconds.try_into().unwrap_or_default());
        file.set_modified(UNIX_EPOCH.checked_add(since).unwrap_or(UNIX_EPOCH))?;
        metadata::set(file, attributes.mode & mask, owner)
    }
}

impl EntryWriter for TreeWriter {
    fn keeps_attributes(&self) -> bool {
        false
    }

    fn replace(&mut self, entry: &Entry, content: impl Read) -> io::Result<()> {
        self.write(entry, content).map_err(at(&entry.path))
    }

    fn finish(&mut self) -> io::Result<()> {
        let mut directories = std::mem::take(&mut self.directories);
        // Windows doesn't open a directory as a file, and has no modes to set.
        if cfg!(windows) {
            return Ok(());
        }
        // Each comes before its parent.
        directories.sort_by(|(one, _), (other, _)| other.cmp(one));
        directories.iter().try_for_each(|(path, attributes)| {
            File::open(path)
                .and_then(|directory| self.set_attributes(&directory, attributes))
                .map_err(at(path))
        })
    }
}

#[cfg(unix)]
fn symlink(target: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, link)
}

/// Windows follows only targets with its own separator, and has separate links for directories.
#[cfg(windows)]
fn symlink(target: &Path, link: &Path) -> io::Result<()> {
    use std::os::windows::fs::{symlink_dir, symlink_file};

    let target: PathBuf = target.components().collect();
    // A link to `//HOST/SHARE` would make Windows log in at a machine of the container's choice.
    if matches!(target.components().next(), Some(std::path::Component::Prefix(_))) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "its target would be a drive or a network share",
        ));
    }
    let is_directory = !target.has_root() && link.with_file_name(&target).is_dir();
    let created = if is_directory { symlink_dir(target, link) } else { symlink_file(target, link) };
    created.map_err(|error| {
        let reason = "it is a symbolic link, which needs Developer Mode; use `-` as the destination to get a tar archive";
        io::Error::new(error.kind(), format!("{reason} ({error})"))
    })
}
