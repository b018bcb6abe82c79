//! Tests backups of a local copy that lacks the unchanged files.

use mill_drivers_storage::store::LeftOutList;

use super::*;

/// A copy that has left out every file that it may.
struct PartialCopy {
    files: TempDir,
    lists: TempDir,
}

impl PartialCopy {
    /// Calls `between` after the first of two passes.
    fn of(scene: &Scene, between: impl FnOnce(&Path)) -> Self {
        let copy = Self { files: tempfile::tempdir().unwrap(), lists: tempfile::tempdir().unwrap() };
        let mut original = Original::at(scene.volume.path()).unwrap();
        original.leave_out_files_before(Timestamp(u64::MAX));
        let mut target = TreeCopy::new(copy.files.path(), None).unwrap();
        let mut pass = |is_last| {
            original.begin_pass(Timestamp(u64::MAX), is_last).unwrap();
            while !original.copy_batch(&mut target).unwrap().ends_pass {}
        };
        pass(false);
        between(scene.volume.path());
        pass(true);
        original.write_change_times(&copy.lists.path().join("times")).unwrap();
        original.write_left_out(&copy.list()).unwrap();
        copy
    }

    fn list(&self) -> PathBuf {
        self.lists.path().join("left-out")
    }

    fn save(&self, scene: &Scene, parent: Option<&Snapshot>) -> Result<Snapshot, StoreError> {
        let source = SaveSource {
            directory: self.files.path().into(),
            change_times: Some(self.lists.path().join("times")),
            left_out: Some(LeftOutList { list: self.list(), original: scene.volume.path().into() }),
            ..scene.source(parent)
        };
        Ok(scene.save_all(vec![source])?.snapshots.remove(0))
    }
}

/// `a.b` sorts after `a/z` in a walk, and before it as text.
const NAMES: [&str; 7] = ["a/b", "a/c/d", "a/z", "a.b", "b", "c", "zz"];

fn scene_with_files() -> (Scene, TempDir) {
    let (scene, store) = Scene::in_directory();
    fs::create_dir_all(scene.volume.path().join("a/c")).unwrap();
    for name in NAMES {
        fs::write(scene.volume.path().join(name), name).unwrap();
    }
    (scene, store)
}

#[test]
fn backup_has_the_files_that_are_left_out_and_those_that_change_between_passes() {
    let (scene, _store) = scene_with_files();
    let copy = PartialCopy::of(&scene, |_| {});
    assert!(NAMES.iter().all(|name| !copy.files.path().join(name).exists()));
    let first = copy.save(&scene, None).unwrap();
    scene.assert_restores(&first);

    let copy = PartialCopy::of(&scene, |volume| {
        fs::write(volume.join("a/b"), "new").unwrap();
        fs::rename(volume.join("a/c"), volume.join("moved")).unwrap();
        fs::write(volume.join("a/c"), "was a directory").unwrap();
        fs::remove_file(volume.join("a.b")).unwrap();
        fs::hard_link(volume.join("b"), volume.join("b2")).unwrap();
        fs::remove_file(volume.join("c")).unwrap();
        fs::create_dir(volume.join("c")).unwrap();
    });
    scene.assert_restores(&copy.save(&scene, Some(&first)).unwrap());
}

#[test]
fn file_that_changes_after_the_copy_comes_from_the_parent_or_fails_the_backup() {
    let (scene, _store) = scene_with_files();
    let parent = scene.save(None);
    let copy = PartialCopy::of(&scene, |_| {});
    let file = scene.volume.path().join("zz");
    let modified = fs::metadata(&file).unwrap().modified().unwrap();
    let write = |content: &str| {
        fs::write(&file, content).unwrap();
        File::open(&file).unwrap().set_modified(modified).unwrap();
    };
    write("!!");

    let error = copy.save(&scene, None).err().unwrap().to_string();
    assert!(error.contains("zz: it has changed"), "{error}");
    let saved = copy.save(&scene, Some(&parent)).unwrap();
    write("zz");
    scene.assert_restores(&saved);
}

#[test]
fn list_without_its_end_fails_the_backup() {
    let (scene, _store) = scene_with_files();
    let copy = PartialCopy::of(&scene, |_| {});
    let list = fs::read(copy.list()).unwrap();
    fs::write(copy.list(), &list[..list.len() - size_of::<usize>()]).unwrap();
    assert!(copy.save(&scene, None).is_err());
}

#[test]
fn files_with_equal_sizes_and_times_are_read_again_after_their_directories_are_swapped() {
    let (scene, _store) = Scene::in_directory();
    let path = |name: &str| scene.volume.path().join(name);
    for name in ["blue", "green"] {
        fs::create_dir(path(name)).unwrap();
    }
    // Both writes must fall into one tick of the kernel's clock.
    let mut attempts = (0..10_000).map(|_| {
        [("blue/file", "AAAA"), ("green/file", "BBBB")].map(|(name, content)| {
            fs::remove_file(path(name)).unwrap_or_default();
            fs::write(path(name), content).unwrap();
            path(name)
        })
    });
    let times =
        |file: &PathBuf| fs::metadata(file).map(|it| (it.modified().unwrap(), it.ctime_nsec())).unwrap();
    assert!(attempts.any(|[blue, green]| times(&blue) == times(&green)));

    let in_place = |parent: &Snapshot| scene.save(Some(parent));
    let left_out = |parent: &Snapshot| PartialCopy::of(&scene, |_| {}).save(&scene, Some(parent)).unwrap();
    let copied = |parent: &Snapshot| scene.save_copy(Some(parent));
    for save in [&in_place as &dyn Fn(&Snapshot) -> Snapshot, &left_out, &copied] {
        let parent = scene.save(None);
        for (from, to) in [("blue", "old"), ("green", "blue"), ("old", "green")] {
            fs::rename(path(from), path(to)).unwrap();
        }
        scene.assert_restores(&save(&parent));
    }
}
