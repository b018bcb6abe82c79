//! Tests syncs on real directories. They give files away, so they need root.

use std::fs;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, lchown, symlink};
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

use mill_model::limits::TREE_SYNC_BLOCK_BYTES;
use mill_model::{SplitMix64, Timestamp};
use mill_protos::v1 as pb;
use prost::Message as _;
use rustix::fs::XattrFlags;
use rustix::mount::UnmountFlags;
use tempfile::TempDir;

use super::sync::{Original, TreeCopy, check_replacement, synchronize};
use super::*;

const BLOCK: u64 = TREE_SYNC_BLOCK_BYTES as u64;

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
fn pass(original: &mut Original, target: &mut TreeCopy, now: Timestamp, mut between: impl FnMut()) -> u64 {
    original.begin_pass(now, true).unwrap();
    let mut bytes = 0;
    loop {
        let progress = target.apply(&original.next_batch().unwrap().changes).unwrap();
        bytes += progress.bytes;
        if progress.ends_pass {
            return bytes;
        }
        between();
    }
}

/// Begins anew with what the copy has.
fn resume(from: &TempDir, to: &TempDir) -> (Original, TreeCopy) {
    let (mut original, mut copy) = (Original::at(from.path()).unwrap(), Original::at(to.path()).unwrap());
    copy.begin_pass(Timestamp(0), true).unwrap();
    while !copy.next_batch().unwrap().ends_pass {}
    copy.into_inventory().iter().for_each(|part| original.learn(part).unwrap());
    (original, TreeCopy::new(to.path(), None).unwrap())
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
            let (mut original, mut target) = resume(&from, &to);
            let mut bytes = 0;
            for round in 0..8 {
                (0..30).for_each(|_| change(from.path(), &mut random));
                original.begin_pass(Timestamp(0), true).unwrap();
                loop {
                    let progress = original.copy_batch(&mut target).unwrap();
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
    table.write_all_at(&vec![1; 20 * TREE_SYNC_BLOCK_BYTES], 0).unwrap();
    fs::hard_link(from.path().join("table"), from.path().join("view")).unwrap();
    let (mut original, mut target) = resume(&from, &to);
    for blocks in [20, 1] {
        synchronize(from.path(), expected.path()).unwrap();
        original.clone_into_directory(xfs.0.path().join("mount").as_path());
        assert_eq!(pass(&mut original, &mut target, Timestamp(0), || ()), 0);
        table.write_all_at(&[blocks], 7 * BLOCK).unwrap();
        let batches = std::iter::from_fn(|| original.next_batch_of_clones().unwrap());
        let bytes: u64 = batches.map(|changes| target.apply(&changes).unwrap().bytes).sum();
        assert_eq!(bytes, u64::from(blocks) * BLOCK);
        assert_equal(&expected, &to, "after the clones");
    }
}

#[test]
fn quiet_pass_makes_the_copy_equal_whatever_changed_before_and_wherever_it_was_interrupted() {
    for seed in 0..12 {
        let ([from, to], mut random) = (directories(), SplitMix64(seed));
        let (mut original, mut target) = resume(&from, &to);
        for round in 0..8 {
            (0..15).for_each(|_| change(from.path(), &mut random));
            pass(&mut original, &mut target, Timestamp(0), || change(from.path(), &mut random));
            (0..15).for_each(|_| change(from.path(), &mut random));
            if round % 2 == 1 {
                original.begin_pass(Timestamp(0), true).unwrap();
                target.apply(&original.next_batch().unwrap().changes).unwrap();
                change(from.path(), &mut random);
                (original, target) = resume(&from, &to);
            }
            pass(&mut original, &mut target, Timestamp(0), || ());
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
                TreeCopy::new(to.path(), None).unwrap().apply(&batch.encode_to_vec()).unwrap();
            }
            assert_equal(&from, &to, &format!("seed {seed}, round {round}"));
        }
    }
}

#[test]
fn only_changed_blocks_are_sent_and_holes_take_no_room() {
    let [from, to] = directories();
    let file = File::create(from.path().join("table")).unwrap();
    file.write_all_at(&vec![1; 3 * TREE_SYNC_BLOCK_BYTES], 0).unwrap();
    file.set_len(1 << 40).unwrap();
    // By this clock every change time is trusted.
    let later = Timestamp::from(SystemTime::now() + Duration::from_secs(60));
    let (mut original, mut target) = resume(&from, &to);
    assert_eq!(pass(&mut original, &mut target, later, || ()), 3 * BLOCK);
    let (before, modified) = (file.metadata().unwrap(), file.metadata().unwrap().modified().unwrap());
    // As a program does that hides its change. The kernel's clock has to tick for it.
    while (file.metadata().unwrap().ctime(), file.metadata().unwrap().ctime_nsec())
        == (before.ctime(), before.ctime_nsec())
    {
        file.write_all_at(b"x", BLOCK + 7).unwrap();
        file.set_modified(modified).unwrap();
    }
    assert_eq!(pass(&mut original, &mut target, later, || ()), BLOCK);
    let (mut original, mut target) = resume(&from, &to);
    assert_eq!(pass(&mut original, &mut target, later, || ()), 0);
    let copy = fs::metadata(to.path().join("table")).unwrap();
    assert!(copy.len() == 1 << 40 && copy.blocks() * 512 < 4 * BLOCK, "{copy:?}");
}

#[test]
fn replacement_is_refused_for_a_lack_of_space_and_for_a_mount_point_that_would_be_removed() {
    let [new, target] = directories();
    let disk = target.path().join("disk");
    fs::create_dir(&disk).unwrap();
    assert!(
        Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"])
            .arg(&disk)
            .status()
            .unwrap()
            .success()
    );
    let check = |target: &Path| check_replacement(new.path(), target).map_err(|error| error.to_string());

    let with_mount = check(target.path());
    fs::create_dir(new.path().join("disk")).unwrap();
    let accepted = [check(target.path()), check(&disk)];
    fs::write(new.path().join("video"), vec![1; 5 << 20]).unwrap();
    let too_large = [check(&disk), check(&disk.join("missing"))];
    rustix::mount::unmount(&disk, UnmountFlags::DETACH).unwrap();

    assert!(with_mount.unwrap_err().contains("disk is a mount point"));
    assert_eq!(accepted, [Ok(()), Ok(())]);
    assert!(
        too_large.iter().all(|it| it.as_ref().is_err_and(|error| error.contains("to spare"))),
        "{too_large:?}"
    );
}
