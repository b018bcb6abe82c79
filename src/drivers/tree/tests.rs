//! Tests mirrors and archives on real directories. They give files away, so they need root.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::process::Command;
use std::time::{Duration, SystemTime};

use mill_model::limits::MIRROR_BLOCK_BYTES;
use mill_model::{SplitMix64, Timestamp};
use mill_protos::v1 as pb;
use prost::Message as _;
use rustix::fs::{CWD, FileType, XattrFlags};
use rustix::mount::UnmountFlags;
use tempfile::TempDir;

use super::archive::{read_archive, write_archive};
use super::mirror::{Mirror, Original, synchronize};
use super::*;

const BLOCK: u64 = MIRROR_BLOCK_BYTES as u64;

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

fn assert_equal(original: &TempDir, copy: &TempDir, context: &str) {
    let (original, copy) = (listing(original), listing(copy));
    let entries = |all: &[(Entry, Vec<u8>)]| all.iter().map(|(entry, _)| entry.clone()).collect::<Vec<_>>();
    assert_eq!(entries(&original), entries(&copy), "{context}");
    assert!(original == copy, "{context}: the contents differ");
}

/// Changes a tree of few names, so that they meet often. Many changes fail, as they would for a program.
fn change(root: &Path, random: &mut SplitMix64) {
    let mut below = |count: u64| random.number() % count;
    let mut path = || {
        (0..=below(3))
            .fold(root.to_owned(), |path, _| path.join(["a", "a.b", "b"][usize::try_from(below(3)).unwrap()]))
    };
    let (one, other) = (path(), path());
    let is_file = one.symlink_metadata().ok().is_none_or(|it| it.is_file());
    let file = || File::options().write(true).create(true).truncate(false).open(&one);
    let (offset, byte) = (below(4) * BLOCK + below(2) * 5000, u8::try_from(below(3)).unwrap());
    drop(match below(12) {
        0 | 1 => fs::create_dir(&one),
        2..=4 if is_file => file().and_then(|file| file.write_all_at(&[byte; 6000], offset)),
        5 if is_file => file().and_then(|file| file.set_len(offset)),
        6 => fs::rename(&one, &other),
        7 if is_file => fs::hard_link(&one, &other),
        8 => symlink("nowhere", &one),
        9 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
        10 if byte == 0 => rustix::fs::lremovexattr(&one, "user.x").map_err(Into::into),
        10 => rustix::fs::lsetxattr(&one, "user.x", &[byte], XattrFlags::empty()).map_err(Into::into),
        _ => lchown(&one, Some(byte.into()), None),
    });
}

/// Runs a pass, and `between` after each batch. Returns the bytes that it has sent.
fn pass(original: &mut Original, mirror: &mut Mirror, now: Timestamp, mut between: impl FnMut()) -> u64 {
    original.begin_pass(now, true).unwrap();
    let mut bytes = 0;
    loop {
        let progress = mirror.apply(&original.next_batch().unwrap().changes).unwrap();
        bytes += progress.bytes;
        if progress.ends_pass {
            return bytes;
        }
        between();
    }
}

/// Begins anew with what the copy has.
fn resume(from: &TempDir, to: &TempDir) -> (Original, Mirror) {
    let (mut original, mut copy) = (Original::at(from.path()).unwrap(), Original::at(to.path()).unwrap());
    copy.begin_pass(Timestamp(0), true).unwrap();
    while !copy.next_batch().unwrap().ends_pass {}
    copy.into_inventory().iter().for_each(|part| original.learn(part).unwrap());
    (original, Mirror::new(to.path(), None).unwrap())
}

/// A mounted XFS, which has reflinks.
struct Xfs(TempDir);

impl Xfs {
    fn mount() -> Self {
        let [parent] = directories();
        let (image, point) = (parent.path().join("image"), parent.path().join("mount"));
        // This is the smallest size that mkfs.xfs accepts.
        File::create(&image).unwrap().set_len(300 << 20).unwrap();
        fs::create_dir(&point).unwrap();
        assert!(Command::new("mkfs.xfs").arg("-q").arg(&image).status().unwrap().success());
        assert!(Command::new("mount").arg("-oloop").args([image, point]).status().unwrap().success());
        Self(parent)
    }

    fn directory(&self) -> TempDir {
        tempfile::tempdir_in(self.0.path().join("mount")).unwrap()
    }
}

impl Drop for Xfs {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0.path().join("mount"), UnmountFlags::DETACH);
    }
}

#[test]
fn local_copy_is_equal_and_copies_no_bytes_where_it_can_clone() {
    let xfs = Xfs::mount();
    for seed in 0..4 {
        let [plain] = directories();
        for (from, can_clone) in [(xfs.directory(), true), (plain, false)] {
            let to = xfs.directory();
            let mut random = SplitMix64(seed);
            let (mut original, mut mirror) = resume(&from, &to);
            let mut bytes = 0;
            for round in 0..8 {
                (0..30).for_each(|_| change(from.path(), &mut random));
                original.begin_pass(Timestamp(0), true).unwrap();
                loop {
                    let progress = original.copy_batch(&mut mirror).unwrap();
                    bytes += progress.bytes;
                    if progress.ends_pass {
                        break;
                    }
                }
                assert_equal(&from, &to, &format!("seed {seed}, round {round}"));
            }
            assert_eq!(bytes == 0, can_clone, "seed {seed}");
        }
    }
}

#[test]
fn cloned_files_are_read_later_as_they_were_in_their_pass() {
    let xfs = Xfs::mount();
    let (from, [to, expected]) = (xfs.directory(), directories());
    let table = File::create(from.path().join("table")).unwrap();
    table.write_all_at(&vec![1; 20 * MIRROR_BLOCK_BYTES], 0).unwrap();
    fs::hard_link(from.path().join("table"), from.path().join("view")).unwrap();
    let (mut original, mut mirror) = resume(&from, &to);
    for blocks in [20, 1] {
        synchronize(from.path(), expected.path()).unwrap();
        original.clone_into_directory(xfs.0.path().join("mount").as_path());
        assert_eq!(pass(&mut original, &mut mirror, Timestamp(0), || ()), 0);
        table.write_all_at(&[blocks], 7 * BLOCK).unwrap();
        let batches = std::iter::from_fn(|| original.next_batch_of_clones().unwrap());
        let bytes: u64 = batches.map(|changes| mirror.apply(&changes).unwrap().bytes).sum();
        assert_eq!(bytes, u64::from(blocks) * BLOCK);
        assert_equal(&expected, &to, "after the clones");
    }
}

#[test]
fn quiet_pass_makes_the_copy_equal_whatever_changed_before_and_wherever_it_was_interrupted() {
    for seed in 0..12 {
        let ([from, to], mut random) = (directories(), SplitMix64(seed));
        let (mut original, mut mirror) = resume(&from, &to);
        for round in 0..8 {
            (0..15).for_each(|_| change(from.path(), &mut random));
            pass(&mut original, &mut mirror, Timestamp(0), || change(from.path(), &mut random));
            (0..15).for_each(|_| change(from.path(), &mut random));
            if round % 2 == 1 {
                original.begin_pass(Timestamp(0), true).unwrap();
                mirror.apply(&original.next_batch().unwrap().changes).unwrap();
                change(from.path(), &mut random);
                (original, mirror) = resume(&from, &to);
            }
            pass(&mut original, &mut mirror, Timestamp(0), || ());
            assert_equal(&from, &to, &format!("seed {seed}, round {round}"));
        }
    }
}

/// A standby copy relies on this after a crash.
#[test]
fn pass_can_be_applied_again_after_any_part_of_it() {
    for seed in 0..12 {
        let ([from, to], mut random) = (directories(), SplitMix64(seed));
        let (mut original, _) = resume(&from, &to);
        for round in 0..8 {
            (0..20).for_each(|_| change(from.path(), &mut random));
            original.begin_pass(Timestamp(0), true).unwrap();
            let mut changes = vec![];
            loop {
                let batch = original.next_batch().unwrap();
                changes.extend(pb::MirrorChanges::decode(&batch.changes[..]).unwrap().changes);
                if batch.ends_pass {
                    break;
                }
            }
            let part = usize::try_from(random.number()).unwrap() % (changes.len() + 1);
            for (count, ends_pass) in [(part, false), (changes.len(), true)] {
                let batch = pb::MirrorChanges { changes: changes[..count].to_vec(), ends_pass };
                Mirror::new(to.path(), None).unwrap().apply(&batch.encode_to_vec()).unwrap();
            }
            assert_equal(&from, &to, &format!("seed {seed}, round {round}"));
        }
    }
}

#[test]
fn only_changed_blocks_are_sent_and_holes_take_no_room() {
    let [from, to] = directories();
    let file = File::create(from.path().join("table")).unwrap();
    file.write_all_at(&vec![1; 3 * MIRROR_BLOCK_BYTES], 0).unwrap();
    file.set_len(1 << 40).unwrap();
    // By this clock every change time is trusted.
    let later = Timestamp::from(SystemTime::now() + Duration::from_secs(60));
    let (mut original, mut mirror) = resume(&from, &to);
    assert_eq!(pass(&mut original, &mut mirror, later, || ()), 3 * BLOCK);
    let (before, modified) = (file.metadata().unwrap(), file.metadata().unwrap().modified().unwrap());
    // As a program does that hides its change. The kernel's clock has to tick for it.
    while (file.metadata().unwrap().ctime(), file.metadata().unwrap().ctime_nsec())
        == (before.ctime(), before.ctime_nsec())
    {
        file.write_all_at(b"x", BLOCK + 7).unwrap();
        file.set_modified(modified).unwrap();
    }
    assert_eq!(pass(&mut original, &mut mirror, later, || ()), BLOCK);
    let (mut original, mut mirror) = resume(&from, &to);
    assert_eq!(pass(&mut original, &mut mirror, later, || ()), 0);
    let copy = fs::metadata(to.path().join("table")).unwrap();
    assert!(copy.len() == 1 << 40 && copy.blocks() * 512 < 4 * BLOCK, "{copy:?}");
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
        read_archive(bytes, &mut TreeWriter::new(File::open(to).unwrap(), Ownership::Exact), None)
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
        read_archive(archive.as_slice(), &mut writer, None).unwrap();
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
    read_archive(&archive[..50_000], &mut writer, None).unwrap_err();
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
        read_archive(archive.as_slice(), &mut TreeWriter::new(target, Ownership::Own), rename.as_deref())
            .unwrap();
        assert_eq!(
            fs::read(directory.path().join(expected)).ok().as_deref(),
            Some(&b"page"[..]),
            "{from} {to}"
        );
    }
}
