//! Reads the files and directories that travel with a deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use mill_config::Attachments;
use mill_model::limits::{FILES_BYTES_MAX, FILES_MAX};
use mill_model::spec::{FileContent, FileEntry};

/// Reads `sources`, which are relative to `folder`. Returns their entries, and the reasons for those that can't be read.
pub(super) fn read(folder: &Path, sources: &BTreeSet<&str>) -> (Attachments, BTreeMap<String, String>) {
    let (mut read, mut unread) = (Attachments::new(), BTreeMap::new());
    for source in sources {
        match read_one(&folder.join(source)) {
            Ok(entries) => _ = read.insert((*source).to_owned(), entries),
            Err(reason) => _ = unread.insert((*source).to_owned(), reason),
        }
    }
    (read, unread)
}

pub(super) fn read_one(path: &Path) -> Result<Vec<FileEntry>, String> {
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
        let executable = metadata.permissions().mode() & 0o100 != 0;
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
    use std::os::unix::fs::symlink;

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
        let (read, unread) = read(folder.path(), &sources);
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
        assert_eq!(unread.keys().collect::<Vec<_>>(), ["/dev/null", "large", "loop", "missing"]);
    }
}
