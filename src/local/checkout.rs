//! Looks at the files of a project's directory without reading them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ignore::{DirEntry, WalkBuilder};
use mill_model::Timestamp;

use crate::metadata::{mode, modified};

/// Entries of one directory tree that are looked at. A directory of uploads can have millions, and each deploy walks it.
const ENTRIES_MAX: usize = 20_000;

/// Directories of tools, which would use up that limit.
const SKIPPED: [&str; 4] = [".git", ".venv", "__pycache__", "node_modules"];

#[derive(Debug)]
pub struct CheckoutFile {
    pub path: PathBuf,
    pub modified: Timestamp,
    /// True if a `.gitignore` excludes the file.
    pub is_ignored: bool,
}

/// A path that leads out of its project through a symbolic link.
#[derive(Debug, PartialEq, Eq)]
pub struct OutsideLink {
    pub path: PathBuf,
    pub target: PathBuf,
    /// True if the target, or a directory on the way to it, is hidden or closed to other users.
    pub is_private: bool,
}

/// Lists the files at or below `path` that aren't empty. It follows no link below `path`, and skips what it can't read.
pub fn files(path: &Path, project: &Path) -> Vec<CheckoutFile> {
    // A rule that excludes a directory applies only to a walk that passes that directory. No walk passes a link.
    let is_direct =
        path.starts_with(project) && !path.ancestors().take_while(|it| *it != project).any(Path::is_symlink);
    let mut filtered = walk(if is_direct { project } else { path }, path);
    filtered.git_ignore(true).parents(true).require_git(false);
    let included: BTreeSet<PathBuf> = entries(&filtered).map(DirEntry::into_path).collect();

    let others = entries(&walk(path, path)).map(DirEntry::into_path).filter(|it| !included.contains(it));
    let describe = |file: PathBuf| {
        let metadata = if file == path { file.metadata() } else { file.symlink_metadata() };
        let (seconds, nanoseconds) = modified(&metadata.ok().filter(|it| it.is_file() && it.len() > 0)?);
        Some(CheckoutFile {
            modified: Timestamp(0).after(Duration::new(seconds, nanoseconds)),
            is_ignored: !included.contains(&file),
            path: file,
        })
    };
    included.iter().cloned().chain(others).filter_map(describe).collect()
}

/// Checks a path at or below `source`. If the user has named a source outside of the project, that source counts as inside.
pub fn outside_link(path: &Path, source: &Path, project: &Path) -> Option<OutsideLink> {
    let target = path.canonicalize().ok()?;
    let is_in_project = source.strip_prefix(project).is_ok_and(|rest| rest.iter().all(|name| name != ".."));
    let project = project.canonicalize().ok()?;
    if target.starts_with(&project) || !is_in_project && target.starts_with(source.canonicalize().ok()?) {
        return None;
    }

    let is_private = target.ancestors().take_while(|above| !project.starts_with(above)).any(is_private);
    Some(OutsideLink { path: path.to_owned(), target, is_private })
}

fn is_private(path: &Path) -> bool {
    let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    is_hidden || path.metadata().is_ok_and(|metadata| mode(&metadata) & 0o004 == 0)
}

/// Prepares a walk from `start` that visits only the way to `path`, and the tree below it.
fn walk(start: &Path, path: &Path) -> WalkBuilder {
    let path = path.to_owned();
    let mut builder = WalkBuilder::new(start);
    builder.standard_filters(false).filter_entry(move |entry| {
        let is_skipped = SKIPPED.iter().any(|name| entry.file_name() == *name);
        path.starts_with(entry.path()) || entry.path().starts_with(&path) && !is_skipped
    });
    builder
}

fn entries(builder: &WalkBuilder) -> impl Iterator<Item = DirEntry> + use<> {
    builder.build().take(ENTRIES_MAX).flatten()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn write(path: &Path, text: &str, mode: u32) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::set_permissions(path.parent().unwrap(), Permissions::from_mode(0o755)).unwrap();
        fs::write(path, text).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn listing_marks_ignored_files_and_skips_empty_ones_and_links() {
        let directory = tempfile::tempdir().unwrap();
        let project = directory.path();
        write(&project.join(".gitignore"), "media/\n*.log\n", 0o644);
        write(&project.join("src/.gitkeep"), "", 0o644);
        for name in ["src/app.py", "src/app.log", "src/node_modules/a.js", "media/page.html"] {
            write(&project.join(name), "text", 0o644);
        }
        symlink("../media", project.join("src/link")).unwrap();
        symlink("src/app.py", project.join("main.py")).unwrap();

        for (path, expected) in [
            ("src", vec![("src/app.py", false), ("src/app.log", true)]),
            ("media", vec![("media/page.html", true)]),
            ("src/app.log", vec![("src/app.log", true)]),
            ("main.py", vec![("main.py", false)]),
            ("missing", vec![]),
        ] {
            let found = files(&project.join(path), project).into_iter().map(|it| (it.path, it.is_ignored));
            let expected = expected.into_iter().map(|(name, is_ignored)| (project.join(name), is_ignored));
            assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "{path}");
        }
    }

    #[test]
    fn link_out_of_the_project_is_private_if_its_target_is_hidden_or_closed() {
        let home = tempfile::tempdir().unwrap();
        let project = home.path().join("shop");
        let link = project.join("link");
        for (target, mode, expected) in [
            ("shop/own.key", 0o600, None),
            ("shared/nginx.conf", 0o644, Some(false)),
            ("shared/site.key", 0o600, Some(true)),
            (".aws/config", 0o644, Some(true)),
        ] {
            write(&home.path().join(target), "text", mode);
            symlink(home.path().join(target), &link).unwrap();
            for source in [&project, &link] {
                assert_eq!(
                    outside_link(&link, source, &project).map(|it| it.is_private),
                    expected,
                    "{target}"
                );
            }
            fs::remove_file(&link).unwrap();
        }

        let named = project.join("../shared");
        assert_eq!(outside_link(&named.join("site.key"), &named, &project), None);
    }
}
