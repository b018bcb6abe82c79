//! A repository in a directory of the node, which is often a mounted file server.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{DIRECTORIES, Files, unless_gone};

pub(crate) struct Directory(pub(crate) PathBuf);

impl Files for Directory {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut found, mut open) = (vec![], vec![self.0.join(directory)]);
        while let Some(directory) = open.pop() {
            for entry in unless_gone(fs::read_dir(directory))?.into_iter().flatten() {
                let entry = entry?;
                match unless_gone(entry.metadata())? {
                    Some(metadata) if metadata.is_dir() => open.push(entry.path()),
                    Some(metadata) => {
                        found.push((entry.file_name().to_string_lossy().into_owned(), metadata.len()));
                    }
                    None => {}
                }
            }
        }
        Ok(found)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let (mut file, range, mut content) =
            (File::open(self.0.join(path))?, range.unwrap_or(0..u64::MAX), vec![]);
        file.seek(SeekFrom::Start(range.start))?;
        file.take(range.end - range.start).read_to_end(&mut content)?;
        Ok(content.into())
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        let path = self.0.join(path);
        let directory = path.parent().unwrap_or(&self.0);
        // Git and some archives drop empty directories, so `data` itself may be missing.
        let below_root: Vec<&Path> = directory.ancestors().take_while(|above| *above != self.0).collect();
        below_root.into_iter().rev().try_for_each(create)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(&content)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        File::open(directory)?.sync_all()
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(path))
    }

    /// A root that is missing may be a file system that isn't mounted. A new directory would fill the disk below it.
    fn create(&self) -> io::Result<()> {
        if !self.0.is_dir() {
            return Err(io::Error::other(format!(
                "there is no directory {}: mount or create it, preferably on storage outside the cluster",
                self.0.display()
            )));
        }
        DIRECTORIES.iter().try_for_each(|name| create(&self.0.join(name)))
    }
}

fn create(directory: &Path) -> io::Result<()> {
    match fs::create_dir(directory) {
        Ok(()) => File::open(directory.join(".."))?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}
