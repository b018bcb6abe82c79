//! Reads the files and directories that travel with a deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use mill_config::authoring::likeness;
use mill_config::{Attachments, Diagnostics, ValidConfig};
use mill_local::image::{LocalFiles, LocalFilesError, digest_of};
use mill_local::metadata::is_executable;
use mill_model::limits::{FILES_BYTES_MAX, FILES_MAX};
use mill_model::spec::{FileContent, FileEntry};
use mill_model::{ImageRef, ProjectName, Workload};

/// Characters of an image's name that come from its path. The rest is for its prefix and its checksum.
const PATH_CHARS_MAX: usize = 24;

/// The contents that a config names, by its `from`.
#[derive(Default)]
pub struct Contents {
    pub files: Attachments,
    /// Placeholders for the images of those that are too large for a request.
    pub images: BTreeMap<String, ImageRef>,
    /// The reasons for those that can't be read.
    unread: BTreeMap<String, String>,
}

/// Reads a config's files, which are relative to `folder`, and gives them to it. Those in `large` become images at any size.
/// `stored` returns the files below a path that this machine lacks.
pub fn attach(
    config: &mut ValidConfig,
    folder: &Path,
    large: &BTreeSet<String>,
    stored: &dyn Fn(&Path) -> Vec<FileEntry>,
) -> Result<Contents, Diagnostics> {
    let contents = read(&config.spec.name, folder, &config.sources(), large, stored);
    config.attach(&contents.files, &contents.images, &contents.unread).map(|()| contents)
}

fn read(
    project: &ProjectName,
    folder: &Path,
    sources: &BTreeSet<&str>,
    large: &BTreeSet<String>,
    stored: &dyn Fn(&Path) -> Vec<FileEntry>,
) -> Contents {
    let mut contents = Contents::default();
    for &source in sources {
        let path = folder.join(source);
        let listing = LocalFiles::list(&path);
        let needs_image = listing.as_ref().is_ok_and(|files| files.need_image() || large.contains(source));
        let stored = stored(&path);
        if needs_image && let Some(file) = stored.first() {
            let reason = format!(
                "it is too large to get the server's {} from the cluster; copy that file here",
                file.name
            );
            contents.unread.insert(source.to_owned(), reason);
            continue;
        }
        if let Some(image) = needs_image.then(|| placeholder(project, source)).flatten() {
            contents.images.insert(source.to_owned(), image);
            continue;
        }
        match (read_with(&path, stored), listing) {
            (Ok(entries), _) => _ = contents.files.insert(source.to_owned(), entries),
            (Err(_), Err(error @ (LocalFilesError::TooLarge | LocalFilesError::Whiteout(_)))) => {
                contents.unread.insert(source.to_owned(), error.to_string());
            }
            (Err(reason), _) => _ = contents.unread.insert(source.to_owned(), reason),
        }
    }
    contents
}

/// Names the image of a path. Its digest isn't known before the upload.
fn placeholder(project: &ProjectName, source: &str) -> Option<ImageRef> {
    let digest = digest_of(source.as_bytes()).ok()?;
    let stem = likeness(&source.chars().take(PATH_CHARS_MAX).collect::<String>());
    let name = format!("files-{}-{:.6}", stem.as_deref().unwrap_or("project"), digest.hex());
    Some(ImageRef::pushed(&Workload { project: project.clone(), name: name.parse().ok()? }).pinned(digest))
}

/// Reads a path, and adds files that it lacks. With those it needn't exist.
pub(crate) fn read_with(path: &Path, mut more: Vec<FileEntry>) -> Result<Vec<FileEntry>, String> {
    if more.is_empty() || path.exists() {
        more.extend(read_one(path)?);
    }
    Ok(more)
}

pub(crate) fn read_one(path: &Path) -> Result<Vec<FileEntry>, String> {
    let mut walk = Walk { entries: vec![], bytes_left: FILES_BYTES_MAX, names_left: 2 * FILES_MAX };
    walk.visit(path, "").map(|()| walk.entries)
}

/// Ends at the limits, however large or deep a directory is.
struct Walk {
    entries: Vec<FileEntry>,
    bytes_left: usize,
    /// Of files and directories.
    names_left: usize,
}

impl Walk {
    /// Follows links: their targets aren't on the node.
    fn visit(&mut self, path: &Path, name: &str) -> Result<(), String> {
        let failed = |error: io::Error| format!("{}: {error}", path.display());
        self.names_left =
            self.names_left.checked_sub(1).ok_or_else(|| format!("it has more than {FILES_MAX} files"))?;
        let metadata = fs::metadata(path).map_err(failed)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(path).map_err(failed)? {
                let path = entry.map_err(failed)?.path();
                let own = path.file_name().and_then(|name| name.to_str());
                let own = own.ok_or_else(|| format!("the name of {} isn't UTF-8", path.display()))?;
                self.visit(&path, format!("{name}/{own}").trim_start_matches('/'))?;
            }
            return Ok(());
        }
        if !metadata.is_file() {
            return Err(format!("{} is neither a file nor a directory", path.display()));
        }
        let (mut bytes, most) = (vec![], u64::try_from(self.bytes_left).unwrap_or(u64::MAX));
        File::open(path)
            .and_then(|file| file.take(most.saturating_add(1)).read_to_end(&mut bytes))
            .map_err(failed)?;
        let too_large = || format!("it has more than {} KiB", FILES_BYTES_MAX >> 10);
        self.bytes_left = self.bytes_left.checked_sub(bytes.len()).ok_or_else(too_large)?;
        let executable = is_executable(&metadata);
        self.entries.push(FileEntry {
            name: name.to_owned(),
            content: FileContent(bytes.into()),
            executable,
            summary: None,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn files_and_directories_are_read_up_to_the_limits() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for directory in ["conf/sites", "loop"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        fs::write(at("conf/sites/a"), b"\xff\0").unwrap();
        fs::set_permissions(at("conf/sites/a"), fs::Permissions::from_mode(0o700)).unwrap();
        fs::write(at("large"), vec![0; FILES_BYTES_MAX + 1]).unwrap();
        symlink(".", at("loop/again")).unwrap();
        let sources = ["conf", "conf/sites/a", "large", "loop", "missing", "/dev/null"].into();
        let Contents { files: read, images, unread } =
            read(&"shop".parse().unwrap(), folder.path(), &sources, &BTreeSet::new(), &|_| vec![]);
        assert_eq!(images.keys().collect::<Vec<_>>(), ["large"]);
        let entry = |name: &str| FileEntry {
            name: name.to_owned(),
            content: FileContent([0xff, 0].into()),
            executable: true,
            summary: None,
        };
        assert_eq!(
            read,
            [("conf".to_owned(), vec![entry("sites/a")]), ("conf/sites/a".to_owned(), vec![entry("")])]
                .into()
        );
        assert_eq!(unread.keys().collect::<Vec<_>>(), ["/dev/null", "loop", "missing"]);
    }
}
