//! Gives the reader of Compose files this machine's disk.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use mill_compose::{Files, LocalFile, PathKind, ScannedFile};
use mill_local::checkout::{self, CheckoutFile};
use mill_local::image::LocalFiles;
use mill_local::metadata::{mode, owner};
use mill_model::Timestamp;
use mill_model::limits::FILES_MAX;
use mill_model::spec::{FileContent, FileEntry};

use super::attachments;
use super::stored_files::name_in;

#[derive(Debug, Default, Clone)]
pub struct Disk {
    /// A file that can be read only once, such as stdin: the path that stands for it, and its text.
    pub piped: Option<(PathBuf, String)>,
    /// The same for the override file that a command's options make.
    pub overrides: Option<(PathBuf, String)>,
    /// The files that this machine lacks, and the cluster has from the project's server.
    pub stored: BTreeMap<PathBuf, LocalFile>,
}

impl Disk {
    /// Reads a file, or the files below a directory, for a deploy's request.
    fn entries(&self, path: &Path) -> Option<Vec<FileEntry>> {
        attachments::read_with(path, self.stored_entries(path)).ok()
    }

    /// Lists the stored files at or below a path.
    pub fn stored_entries(&self, path: &Path) -> Vec<FileEntry> {
        let entry = |(own, file): (&PathBuf, &LocalFile)| FileEntry {
            name: name_in(path, own),
            content: FileContent(file.content.as_slice().into()),
            executable: file.mode & 0o111 != 0,
            summary: None,
        };
        self.stored.iter().filter(|(own, _)| own.starts_with(path)).map(entry).collect()
    }
}

impl Files for Disk {
    fn read(&self, path: &Path, most: usize) -> io::Result<Vec<u8>> {
        if let Some((_, text)) = self.piped.iter().chain(&self.overrides).find(|(own, _)| own == path) {
            return Ok(text.clone().into_bytes());
        }
        if let Some(file) = self.stored.get(path) {
            return Ok(file.content.iter().copied().take(most).collect());
        }
        let mut bytes = vec![];
        File::open(path)?.take(u64::try_from(most).unwrap_or(u64::MAX)).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn kind(&self, path: &Path) -> PathKind {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => PathKind::File,
            Ok(metadata) if metadata.is_dir() => PathKind::Directory,
            Err(_) if self.stored.contains_key(path) => PathKind::File,
            Err(_) if self.stored.keys().any(|file| file.starts_with(path)) => PathKind::Directory,
            Err(error) if error.kind() == io::ErrorKind::NotFound => PathKind::Missing,
            _ => PathKind::Other,
        }
    }

    fn list(&self, path: &Path) -> Vec<LocalFile> {
        let file = |FileEntry { name, content, .. }| {
            let own = if name.is_empty() { path.to_owned() } else { path.join(&name) };
            if let Some(stored) = self.stored.get(&own) {
                return Some(LocalFile { name, ..stored.clone() });
            }
            let metadata = fs::metadata(own).ok()?;
            let (uid, gid) = owner(&metadata);
            Some(LocalFile {
                name,
                content: content.0.to_vec(),
                mode: mode(&metadata) & 0o777,
                uid,
                gid,
                is_from_node: false,
            })
        };
        self.entries(path).into_iter().flatten().filter_map(file).collect()
    }

    fn scan(&self, path: &Path, project: &Path) -> Vec<ScannedFile> {
        let convert =
            |CheckoutFile { path, modified, is_ignored }| ScannedFile { path, modified, is_ignored };
        let stored = self.stored.keys().filter(|file| file.starts_with(path));
        let stored =
            stored.map(|file| ScannedFile { path: file.clone(), modified: Timestamp(0), is_ignored: true });
        checkout::files(path, project).into_iter().map(convert).chain(stored).collect()
    }

    fn is_within(&self, path: &Path, directory: &Path) -> bool {
        directory
            .canonicalize()
            .is_ok_and(|root| path.canonicalize().is_ok_and(|real| real.starts_with(root)))
    }

    fn fits_in_image(&self, path: &Path) -> bool {
        LocalFiles::list(path).is_ok()
    }

    fn portable_size(&self, path: &Path) -> Option<usize> {
        let entries = self.entries(path).filter(|entries| entries.len() <= FILES_MAX)?;
        Some(entries.iter().map(|entry| entry.name.len() + entry.content.0.len()).sum())
    }
}
