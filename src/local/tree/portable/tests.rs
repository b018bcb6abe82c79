//! Tests the portable walk and writer through archives.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::*;
use crate::tree::archive::{read_archive, write_archive};
use crate::tree::{self, Attributes, Entry, EntryWriter as _, Kind, OpenEntry};

/// Copies as `mill cp` does, from an archive of the system's own walk.
fn download(from: &Path, to: &Path, takes_contents: bool) -> io::Result<()> {
    let mut archive = vec![];
    write_archive(tree::local_source(from)?, &mut archive)?;
    let (mut writer, name) = local_destination(to, takes_contents, Ownership::Own)?;
    read_archive(archive.as_slice(), &mut writer, name.as_deref(), &|| false)
}

fn entries(walk: impl Iterator<Item = io::Result<OpenEntry>>) -> Vec<Entry> {
    walk.map(|found| found.unwrap().entry).collect()
}

#[test]
fn walk_and_writer_agree_with_those_of_the_system() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    fs::create_dir_all(at("site/a/empty")).unwrap();
    fs::write(at("site/a.b"), "page").unwrap();
    fs::write(at("site/a/tool"), "#!").unwrap();
    fs::set_permissions(at("site/a/tool"), fs::Permissions::from_mode(0o750)).unwrap();
    fs::set_permissions(at("site/a"), fs::Permissions::from_mode(0o710)).unwrap();
    let walk = |name| entries(tree::Walk::of_data(&at(name), PathBuf::new()).unwrap());
    download(&at("site"), &at("copy"), false).unwrap();
    assert_eq!(walk("copy"), walk("site"));

    symlink("a", at("site/link")).unwrap();
    assert_eq!(entries(Walk::of_data(&at("site"), PathBuf::new()).unwrap()), walk("site"));
    for name in ["site/link", "site/link/", "site/."] {
        assert_eq!(
            entries(local_source(&at(name)).unwrap()),
            entries(tree::local_source(&at(name)).unwrap())
        );
    }

    fs::hard_link(at("site/a.b"), at("site/same")).unwrap();
    download(&at("site/."), &at("copy"), true).unwrap();
    assert_eq!(fs::read(at("copy/same")).unwrap(), b"page");
    assert_eq!(fs::read_link(at("copy/link")).unwrap(), Path::new("a"));
    download(&at("site"), &at("copy"), false).unwrap();
    assert!(at("copy/site/a/empty").is_dir());
    for missing in ["none/", "none/file"] {
        assert_eq!(
            download(&at("site/a.b"), &at(missing), false).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }
}

#[test]
fn nothing_is_written_outside_of_the_tree() {
    let [root, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::write(outside.path().join("file"), "kept").unwrap();
    let mut writer = TreeWriter::new(root.path().to_owned(), Ownership::Own);
    let mut write = |path: &str, kind| {
        writer.replace(&Entry { path: path.into(), kind, attributes: Attributes::default() }, &b"new"[..])
    };
    let file = || Kind::File { size: 3 };
    write("directory", Kind::Symlink { target: outside.path().into() }).unwrap();
    write("file", Kind::Symlink { target: outside.path().join("file") }).unwrap();
    write("hard", Kind::HardLink { first: "file".into() }).unwrap_err();
    write("hard", Kind::HardLink { first: "directory/file".into() }).unwrap_err();
    write("file", file()).unwrap();
    write("directory", Kind::Directory).unwrap_err();
    write("directory/file", file()).unwrap_err();
    write("../file", file()).unwrap_err();
    write(outside.path().join("file").to_str().unwrap(), file()).unwrap();
    writer.finish().unwrap();
    assert_eq!(fs::read(outside.path().join("file")).unwrap(), b"kept");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
}

#[test]
fn archive_that_is_cut_within_a_file_leaves_the_old_file() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    File::create(from.path().join("dump")).unwrap().set_len(100_000).unwrap();
    fs::write(to.path().join("dump"), "old").unwrap();
    let mut archive = vec![];
    write_archive(local_source(&from.path().join("dump")).unwrap(), &mut archive).unwrap();
    read_archive(
        &archive[..50_000],
        &mut TreeWriter::new(to.path().to_owned(), Ownership::Own),
        None,
        &|| false,
    )
    .unwrap_err();
    assert_eq!(fs::read(to.path().join("dump")).unwrap(), b"old");
    assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
}
