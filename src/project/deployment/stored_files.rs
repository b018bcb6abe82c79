//! Defines the stored form of the files that only the server of an adopted project had. Checkouts that lack them get them from there.
//!
//! They are one secret of the project, because most are passwords and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_compose::LocalFile;
use mill_local::image::digest_of;
use mill_model::Digest;
use mill_model::limits::SECRET_BYTES_MAX;
use mill_model::spec::FileContent;
use serde::{Deserialize, Serialize};

use crate::error::ProjectError;

pub const SECRET: &str = "mill.adopted-files";

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerFiles {
    /// The names of the Compose files, until a user has confirmed a deploy without one.
    pub required: BTreeSet<String>,
    /// Mill 0.3 has stored only these: by a file's name, or by `the secret NAME`.
    pub digests: BTreeMap<String, Digest>,
    /// By their paths from the project's directory.
    #[serde(default)]
    pub files: BTreeMap<String, StoredFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    pub digest: Digest,
    /// Absent for an edited copy of a committed file, and for a file that doesn't fit into the secret.
    pub content: Option<FileContent>,
    /// True if a checkout needs consent to replace it.
    pub is_guarded: bool,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

impl ServerFiles {
    /// Keeps only the digests of the largest files, until the rest fits into a secret.
    pub fn shrink(&mut self) -> Result<(), ProjectError> {
        while serde_json::to_vec(self)?.len() > SECRET_BYTES_MAX {
            let stored = self.files.values_mut().filter(|file| file.content.is_some());
            let Some(largest) = stored.max_by_key(|file| file.content.as_ref().map(|it| it.0.len())) else {
                return Err(ProjectError::TooManyUncommittedFiles);
            };
            largest.content = None;
        }
        Ok(())
    }

    /// Returns the stored files that a project's directory lacks, by their absolute paths.
    pub fn missing_in(&self, directory: &Path) -> BTreeMap<PathBuf, LocalFile> {
        let missing = self.files.iter().filter_map(|(name, file)| {
            let path = Some(path_in(directory, name)).filter(|path| path.symlink_metadata().is_err())?;
            let StoredFile { mode, uid, gid, .. } = *file;
            let content = file.content.as_ref()?.0.to_vec();
            Some((path, LocalFile { name: String::new(), content, mode, uid, gid, is_from_node: true }))
        });
        missing.collect()
    }
}

/// Returns the digest of a file, whatever line ends Git has given it.
pub fn text_digest(content: &[u8]) -> Result<Digest, ProjectError> {
    let digest = match str::from_utf8(content) {
        Ok(text) => digest_of(text.replace("\r\n", "\n").as_bytes()),
        Err(_) => digest_of(content),
    };
    digest.map_err(ProjectError::Digest)
}

/// Returns the path of a file as [`ServerFiles::files`] has it.
pub fn name_in(directory: &Path, path: &Path) -> String {
    let shared =
        directory.components().zip(path.components()).take_while(|(own, other)| own == other).count();
    let up = directory.components().skip(shared).map(|_| "..".into());
    let down = path.components().skip(shared).map(|part| part.as_os_str().to_string_lossy());
    up.chain(down).collect::<Vec<_>>().join("/")
}

/// The reverse of [`name_in`].
pub fn path_in(directory: &Path, name: &str) -> PathBuf {
    let mut path = directory.to_owned();
    for part in name.split('/') {
        if part == ".." {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_stored_formats_are_read() {
        let old: ServerFiles = serde_json::from_str(include_str!("../formats/server-files-1.json")).unwrap();
        assert_eq!((old.required.len(), old.digests.len(), old.files.len()), (2, 2, 0));

        let text = include_str!("../formats/server-files-2.json").trim_end();
        let new: ServerFiles = serde_json::from_str(text).unwrap();
        assert_eq!(
            new.missing_in(Path::new("/nonexistent"))[Path::new("/nonexistent/conf/htpasswd")].content,
            b"ann:x"
        );
        assert_eq!(serde_json::to_string(&new).unwrap(), text);
    }

    #[test]
    fn name_leads_to_the_same_file_in_another_checkout() {
        let name = name_in(Path::new("/srv/shop/deploy"), Path::new("/srv/shop/keys/a.pem"));
        assert_eq!(path_in(Path::new("/ci/deploy"), &name), Path::new("/ci/keys/a.pem"));
    }
}
