//! Gives the reader of Compose files this machine's disk.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use mill_compose::{Files, LocalFile, PathKind, ScannedFile};
use mill_local::checkout::{self, CheckoutFile};
use mill_local::image::LocalFiles;
use mill_local::metadata::{mode, owner};
use mill_model::limits::FILES_MAX;
use mill_model::spec::FileEntry;

use crate::attachments;

#[derive(Debug, Default, Clone)]
pub(crate) struct Disk {
    /// A file that can be read only once, such as stdin: the path that stands for it, and its text.
    pub(crate) piped: Option<(PathBuf, String)>,
    /// The same for the override file that a command's options make.
    pub(crate) overrides: Option<(PathBuf, String)>,
}

impl Files for Disk {
    fn read(&self, path: &Path, most: usize) -> io::Result<Vec<u8>> {
        if let Some((_, text)) = self.piped.iter().chain(&self.overrides).find(|(own, _)| own == path) {
            return Ok(text.clone().into_bytes());
        }
        let mut bytes = vec![];
        File::open(path)?.take(u64::try_from(most).unwrap_or(u64::MAX)).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn kind(&self, path: &Path) -> PathKind {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => PathKind::File,
            Ok(metadata) if metadata.is_dir() => PathKind::Directory,
            Err(error) if error.kind() == io::ErrorKind::NotFound => PathKind::Missing,
            _ => PathKind::Other,
        }
    }

    fn list(&self, path: &Path) -> Vec<LocalFile> {
        let file = |FileEntry { name, content, .. }| {
            let metadata =
                if name.is_empty() { fs::metadata(path) } else { fs::metadata(path.join(&name)) }.ok()?;
            let (uid, gid) = owner(&metadata);
            Some(LocalFile { name, content: content.0.to_vec(), mode: mode(&metadata) & 0o777, uid, gid })
        };
        attachments::read_one(path).into_iter().flatten().filter_map(file).collect()
    }

    fn scan(&self, path: &Path, project: &Path) -> Vec<ScannedFile> {
        let convert =
            |CheckoutFile { path, modified, is_ignored }| ScannedFile { path, modified, is_ignored };
        checkout::files(path, project).into_iter().map(convert).collect()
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
        let entries = attachments::read_one(path).ok().filter(|entries| entries.len() <= FILES_MAX)?;
        Some(entries.iter().map(|entry| entry.name.len() + entry.content.0.len()).sum())
    }
}
