//! Tests archives and the writer on real directories. They give files away, so they need root.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::process::Command;
use std::time::{Duration, SystemTime};

use rustix::fs::{CWD, FileType, XattrFlags};
use tempfile::TempDir;

use super::*;
use crate::tree::archive::{read_archive, write_archive};
use crate::tree::{Attributes, Entry, Kind, OpenEntry, Ownership};

fn directories<const N: usize>() -> [TempDir; N] {
    assert!(rustix::process::geteuid().is_root(), "this test gives files away: it needs root");
    [(); N].map(|()| tempfile::tempdir().unwrap())
}

fn walk(directory: &TempDir) -> Walk {
    Walk::new(File::open(directory).unwrap(), PathBuf::new())
}

/// All entries, with their contents.
fn listing(directory: &TempDir) -> Vec<(Entry, Vec<u8>)> {
    let content = |found: &OpenEntry| {
        found.file.as_ref().map(|file| fs::read(path_of(file)).unwrap()).unwrap_or_default()
    };
    walk(directory).map(Result::unwrap).map(|found| (found.entry.clone(), content(&found))).collect()
}

#[test]
fn archive_keeps_all_metadata_and_counts_only_when_it_is_whole() {
    let [from, to, cut] = directories();
    let long = from.path().join("d".repeat(200));
    fs::create_dir(&long).unwrap();
    let tool = long.join(OsStr::from_bytes(b"to\xffol\n"));
    fs::write(&tool, vec![7; 1024]).unwrap();
    lchown(&tool, Some(3_000_000), Some(5)).unwrap();
    fs::set_permissions(&tool, fs::Permissions::from_mode(0o4750)).unwrap();
    rustix::fs::setxattr(&tool, "user.x", b"\x00\xff", XattrFlags::empty()).unwrap();
    rustix::fs::setxattr(&tool, "user.a=b", b"two\n\nlines", XattrFlags::empty()).unwrap();
    File::open(&tool).unwrap().set_modified(SystemTime::UNIX_EPOCH - Duration::from_millis(1500)).unwrap();
    symlink("a//./b", from.path().join("odd")).unwrap();
    fs::hard_link(&tool, from.path().join("same")).unwrap();
    symlink(Path::new("/..").join("t".repeat(200)), from.path().join("link")).unwrap();
    rustix::fs::mknodat(CWD, from.path().join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let mut archive = vec![];
    write_archive(walk(&from), &mut archive).unwrap();
    let unpack = |bytes: &[u8], to: &TempDir| {
        read_archive(bytes, &mut TreeWriter::new(File::open(to).unwrap(), Ownership::Exact), None, &|| false)
    };
    unpack(&archive, &to).unwrap();
    assert_eq!(listing(&to), listing(&from));
    assert_eq!(fs::read_link(to.path().join("odd")).unwrap().as_os_str(), "a//./b");
    assert_eq!(rustix::fs::getxattr(to.path().join("same"), "user.x", &mut [0; 8][..]), Ok(2));
    for length in (0..archive.len() - 512).step_by(256) {
        assert_eq!(
            unpack(&archive[..length], &cut).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof,
            "{length}"
        );
    }
    assert!(unpack(&[b'x'; 600], &cut).unwrap_err().to_string().contains("isn't a tar archive"));
}

#[test]
fn archive_of_gnu_tar_keeps_its_acls_and_exact_times() {
    let [from] = directories();
    let file = from.path().join("file");
    fs::write(&file, "x").unwrap();
    // The user 65546 has no name, and the first byte of that ID is a line break.
    let entries: [(u16, u16, u32); 5] = [
        (0x01, 6, u32::MAX),
        (0x02, 4, 65_546),
        (0x04, 0, u32::MAX),
        (0x10, 4, u32::MAX),
        (0x20, 0, u32::MAX),
    ];
    let entries = entries
        .map(|(tag, bits, id)| [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat());
    let acl = [2_u32.to_le_bytes().to_vec(), entries.concat()].concat();
    rustix::fs::setxattr(&file, "system.posix_acl_access", &acl, XattrFlags::empty()).unwrap();
    for options in [&["--acls"][..], &["--xattrs", "--xattrs-include=*"]] {
        let mut tar = Command::new("tar");
        let archive = tar.args(options).arg("-C").arg(from.path()).args(["-c", "."]).output().unwrap().stdout;
        let [to] = directories();
        let mut writer = TreeWriter::new(File::open(&to).unwrap(), Ownership::Exact);
        read_archive(archive.as_slice(), &mut writer, None, &|| false).unwrap();
        assert_eq!(listing(&to), listing(&from), "{options:?}");
    }
}

#[test]
fn gnu_tar_and_busybox_list_an_archive_with_pax_headers() {
    let [from, to] = directories();
    fs::write(from.path().join("file"), "x").unwrap();
    // The lengths of these records cross from two digits to three.
    for length in 70..80 {
        let name = format!("user.{length}");
        rustix::fs::setxattr(from.path().join("file"), name, &vec![b'v'; length], XattrFlags::empty())
            .unwrap();
    }
    let archive = to.path().join("archive");
    write_archive(walk(&from), &mut File::create(&archive).unwrap()).unwrap();
    for command in [&["tar"][..], &["busybox", "tar"]] {
        let mut tar = Command::new(command[0]);
        let listed = tar.args(&command[1..]).arg("-tf").arg(&archive).output().unwrap();
        assert!(listed.status.success() && listed.stdout.ends_with(b"\nfile\n"), "{listed:?}");
    }
}

#[test]
fn archive_that_is_cut_within_a_file_leaves_the_old_file() {
    let [from, to] = directories();
    fs::write(from.path().join("dump"), vec![7; 100_000]).unwrap();
    fs::write(to.path().join("dump"), "old").unwrap();
    let mut archive = vec![];
    write_archive(walk(&from), &mut archive).unwrap();
    let mut writer = TreeWriter::new(File::open(&to).unwrap(), Ownership::Own);
    read_archive(&archive[..50_000], &mut writer, None, &|| false).unwrap_err();
    assert_eq!(fs::read(to.path().join("dump")).unwrap(), b"old");
    assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
}

#[test]
fn nothing_is_written_outside_of_the_tree() {
    let [root, outside] = directories();
    fs::write(outside.path().join("file"), "kept").unwrap();
    let before = listing(&outside);
    let mut writer = TreeWriter::new(File::open(&root).unwrap(), Ownership::Exact);
    let mut create = |path: &str, kind| {
        writer.create(&Entry { path: path.into(), kind, attributes: Attributes::default() })
    };
    let file = || Kind::File { size: 1 };
    create("directory", Kind::Symlink { target: outside.path().into() }).unwrap();
    create("file", Kind::Symlink { target: outside.path().join("file") }).unwrap();
    create("file", file()).unwrap();
    create("directory", Kind::Directory).unwrap_err();
    create("directory/file", file()).unwrap_err();
    create("hard", Kind::HardLink { first: "directory/file".into() }).unwrap_err();
    create("../file", file()).unwrap_err();
    create(outside.path().join("file").to_str().unwrap(), file()).unwrap();
    writer.remove(Path::new("directory/file")).unwrap();
    writer.finish().unwrap();
    assert_eq!(listing(&outside), before);
}

#[test]
fn copy_lands_where_cp_puts_it_and_links_lead_as_in_the_container() {
    for (from, to, contents, expected) in [
        ("/site", "/srv", false, Some("srv/site/index")),
        ("/site", "/srv/new", false, Some("srv/new/index")),
        ("/site/.", "/srv", true, Some("srv/index")),
        ("/site/.", "/srv/new", true, Some("srv/new/index")),
        ("/site/index", "/link/", false, Some("srv/index")),
        ("/../site/index", "/link/other", false, Some("srv/other")),
        ("/site/index", "/none/", false, None),
        ("/site/index", "/none/index", false, None),
    ] {
        let [directory] = directories();
        ["site", "srv"].iter().for_each(|name| fs::create_dir(directory.path().join(name)).unwrap());
        fs::write(directory.path().join("site/index"), "page").unwrap();
        symlink("/srv", directory.path().join("link")).unwrap();
        let (root, mut archive) = (File::open(&directory).unwrap(), vec![]);
        write_archive(source(&root, Path::new(from)).unwrap(), &mut archive).unwrap();
        let found = destination(&root, Path::new(to), contents).ok();
        assert_eq!(found.is_some(), expected.is_some(), "{from} {to}");
        let Some(((target, rename), expected)) = found.zip(expected) else { continue };
        read_archive(
            archive.as_slice(),
            &mut TreeWriter::new(target, Ownership::Own),
            rename.as_deref(),
            &|| false,
        )
        .unwrap();
        assert_eq!(
            fs::read(directory.path().join(expected)).ok().as_deref(),
            Some(&b"page"[..]),
            "{from} {to}"
        );
    }
}

#[test]
fn cancellation_stops_within_the_hole_of_a_sparse_file() {
    let from = tempfile::tempdir().unwrap();
    File::create(from.path().join("hole")).unwrap().set_len(1 << 30).unwrap();
    let packed = Command::new("tar")
        .args(["--format=gnu", "--sparse", "-c", "hole"])
        .current_dir(&from)
        .output()
        .unwrap();

    let to = tempfile::tempdir().unwrap();
    let mut writer = TreeWriter::new(File::open(&to).unwrap(), Ownership::Own);
    let reads = std::cell::Cell::new(0);
    let error =
        read_archive(packed.stdout.as_slice(), &mut writer, None, &|| reads.replace(reads.get() + 1) > 10)
            .unwrap_err();
    assert!(error.to_string().contains("cancelled"), "{error}");
}

#[test]
fn paths_beyond_the_limit_of_the_kernel_are_copied_updated_and_removed() {
    let [from, to] = directories();
    let name = "n".repeat(240);
    let mut deepest = File::open(&from).unwrap();
    for _ in 0..20 {
        rustix::fs::mkdirat(&deepest, name.as_str(), Mode::RWXU).unwrap();
        deepest = open(&deepest, &name, OFlags::DIRECTORY).unwrap();
    }
    fs::write(path_of(&deepest).join("file"), "rows").unwrap();
    fs::hard_link(path_of(&deepest).join("file"), from.path().join("same")).unwrap();

    copy(&File::open(&from).unwrap(), &File::open(&to).unwrap(), &|| true).unwrap();
    assert!(listing(&to)[1..] == listing(&from)[1..]);

    let (file, _) = listing(&to).remove(21);
    let mut writer = TreeWriter::new(File::open(&to).unwrap(), Ownership::Exact);
    writer.update(&file).unwrap();
    writer.remove(&file.path).unwrap();
    let error = writer.update(&file).unwrap_err().to_string();
    assert!(
        error.len() < mill_model::limits::VOLUME_REASON_CHARS_MAX && error.contains("No such file"),
        "{error}"
    );
}

#[test]
fn incremental_archive_keeps_its_directories_and_a_lost_header_is_refused() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::create_dir(from.path().join("empty")).unwrap();
    fs::write(from.path().join("rows"), "rows").unwrap();
    let tar = Command::new("tar").args(["-c", "--incremental", "."]).current_dir(&from).output();
    let mut archive = tar.unwrap().stdout;
    let unpack = |archive: &[u8]| {
        let mut writer = TreeWriter::new(File::open(to.path()).unwrap(), Ownership::Exact);
        read_archive(archive, &mut writer, None, &|| false)
    };
    unpack(&archive).unwrap();
    assert!(to.path().join("empty").is_dir());
    assert!(unpack(&archive.repeat(2)).unwrap_err().to_string().contains("second archive"));

    let header = archive.chunks_mut(512).find(|block| block.starts_with(b"./rows")).unwrap();
    header.fill(0);
    assert!(unpack(&archive).unwrap_err().to_string().contains("lost its header"));
}
