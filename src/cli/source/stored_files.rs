//! Stores the files of an adopted project that only its server had, and gives them to the checkouts that lack them.
//!
//! They are one secret of the project, because most are passwords and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_api::Api;
use mill_api::secrets::{SET, SetRequest, Value};
use mill_compose::LocalFile;
use mill_local::image::digest_of;
use mill_model::limits::SECRET_BYTES_MAX;
use mill_model::spec::FileContent;
use mill_model::{Digest, ProjectName, SecretBox};
use serde::{Deserialize, Serialize};

use super::variables::secret_named;
use crate::error::CliError;
use crate::exit::Exit;

pub(crate) const SECRET: &str = "mill.adopted-files";

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServerFiles {
    /// The names of the Compose files, until a user has confirmed a deploy without one.
    pub(crate) required: BTreeSet<String>,
    /// Mill 0.3 has stored only these: by a file's name, or by `the secret NAME`.
    pub(crate) digests: BTreeMap<String, Digest>,
    /// By their paths from the project's directory.
    #[serde(default)]
    pub(crate) files: BTreeMap<String, StoredFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredFile {
    pub(crate) digest: Digest,
    /// Absent for an edited copy of a committed file, and for a file that doesn't fit into the secret.
    pub(crate) content: Option<FileContent>,
    /// True if a checkout needs consent to replace it.
    pub(crate) is_guarded: bool,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl ServerFiles {
    pub(crate) async fn load(api: &Api, project: &ProjectName) -> Result<Self, CliError> {
        let id = secret_named(project, SECRET)?;
        // The parser's error may quote a password.
        serde_json::from_slice(api.secret_value(&id, None).await?.bytes().expose()).map_err(|_| {
            CliError::new(Exit::Failed, format!("the files in the secret {id} can't be read"))
                .hint(format!("copy the server's files to this checkout, and run `mill secret delete {id}`"))
        })
    }

    pub(crate) async fn save(&self, api: &Api, project: &ProjectName) -> Result<(), CliError> {
        let value = Value::new(SecretBox::new(serde_json::to_vec(self)?));
        api.call(SET, &secret_named(project, SECRET)?, &SetRequest { value, if_version: None }).await?;
        Ok(())
    }

    /// Keeps only the digests of the largest files, until the rest fits into a secret.
    pub(crate) fn shrink(&mut self) -> Result<(), CliError> {
        while serde_json::to_vec(self)?.len() > SECRET_BYTES_MAX {
            let stored = self.files.values_mut().filter(|file| file.content.is_some());
            let Some(largest) = stored.max_by_key(|file| file.content.as_ref().map(|it| it.0.len())) else {
                return Err(CliError::new(
                    Exit::Refused,
                    "the project mounts too many files that aren't committed",
                )
                .hint("commit them, or give their mount `x-mill: {kind: host}`"));
            };
            largest.content = None;
        }
        Ok(())
    }

    /// Returns the stored files that a project's directory lacks, by their absolute paths.
    pub(super) fn missing_in(&self, directory: &Path) -> BTreeMap<PathBuf, LocalFile> {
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
pub(crate) fn text_digest(content: &[u8]) -> Result<Digest, CliError> {
    Ok(match str::from_utf8(content) {
        Ok(text) => digest_of(text.replace("\r\n", "\n").as_bytes())?,
        Err(_) => digest_of(content)?,
    })
}

/// Returns the path of a file as [`ServerFiles::files`] has it.
pub(crate) fn name_in(directory: &Path, path: &Path) -> String {
    let shared =
        directory.components().zip(path.components()).take_while(|(own, other)| own == other).count();
    let up = directory.components().skip(shared).map(|_| "..".into());
    let down = path.components().skip(shared).map(|part| part.as_os_str().to_string_lossy());
    up.chain(down).collect::<Vec<_>>().join("/")
}

/// The reverse of [`name_in`].
pub(crate) fn path_in(directory: &Path, name: &str) -> PathBuf {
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
        let old: ServerFiles =
            serde_json::from_str(include_str!("../tests/formats/server-files-1.json")).unwrap();
        assert_eq!((old.required.len(), old.digests.len(), old.files.len()), (2, 2, 0));

        let text = include_str!("../tests/formats/server-files-2.json").trim_end();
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
