//! Tests that backups stay restorable when files of the store are lost or damaged, and when a prune overlaps them.

use std::sync::atomic::AtomicBool;

use super::*;

/// The files below a directory of the store, the smallest first.
fn files_in(store: &TempDir, directory: &str) -> Vec<PathBuf> {
    let directory = store.path().join(directory);
    let files =
        listing(&directory).into_iter().filter_map(|(entry, content)| Some((content?.len(), entry.path)));
    let mut files: Vec<_> = files.collect();
    files.sort();
    files.into_iter().map(|(_, path)| directory.join(path)).collect()
}

fn flip_a_bit(file: &Path) {
    let mut content = fs::read(file).unwrap();
    content[100] ^= 1;
    fs::write(file, content).unwrap();
}

fn truncate(file: &Path) {
    File::options().write(true).open(file).unwrap().set_len(50).unwrap();
}

fn remove(file: &Path) {
    fs::remove_file(file).unwrap();
}

#[test]
fn next_backup_sends_the_data_of_a_lost_or_damaged_pack_again() {
    let (scene, store) = Scene::in_directory();
    // The pack of trees is the smaller one.
    for (pack, harm) in
        [0, 1].into_iter().flat_map(|pack| [remove, truncate, flip_a_bit].map(|harm| (pack, harm)))
    {
        let first = scene.save(None);
        harm(&files_in(&store, "data")[pack]);
        let error = scene.verify(&first).err().unwrap().to_string();
        assert!(error.contains("data/"), "{error}");
        assert!(scene.prune().unwrap_err().to_string().contains("incomplete"));
        let mut second = scene.save_all(vec![scene.source(Some(&first))]).unwrap();
        assert_eq!(second.damage.len(), 1);
        let second = second.snapshots.remove(0);
        scene.assert_restores(&second);
        scene.assert_restores(&first);
        scene.prune().unwrap();
        assert_eq!(scene.verify(&second).unwrap().damage, []);
        scene.forget(&first).unwrap();
        scene.forget(&second).unwrap();
        scene.prune().unwrap();
        scene.prune().unwrap();
        assert_eq!(files_in(&store, "data"), [] as [PathBuf; 0]);
    }
}

#[test]
fn verification_says_if_a_damaged_pack_cannot_be_marked() {
    let (scene, store) = Scene::in_directory();
    let saved = scene.save(None);
    for pack in files_in(&store, "data") {
        flip_a_bit(&pack);
        // A directory in the marker's place makes its write fail, also for root.
        fs::create_dir_all(store.path().join("damaged").join(pack.file_name().unwrap())).unwrap();
    }
    let error = scene.verify(&saved).err().unwrap().to_string();
    assert!(error.contains("new backups will still rely on it"), "{error}");
}

#[test]
fn read_only_access_changes_no_file_even_to_mark_damage() {
    let (mut scene, store) = Scene::in_directory();
    let saved = scene.save(None);
    files_in(&store, "data").iter().for_each(|pack| flip_a_bit(pack));
    scene.access.is_read_only = true;
    scene.hook =
        Arc::new(|request| assert!(request.starts_with("read") || request.starts_with("list"), "{request}"));
    assert!(scene.verify(&saved).is_err() && scene.forget(&saved).is_err());
    assert!(scene.save_all(vec![scene.source(None)]).is_err());
    assert_eq!(scene.run(StoreTask::List).unwrap().snapshots, [saved]);
}

#[test]
fn lost_or_damaged_index_is_rebuilt_from_the_packs() {
    let (scene, store) = Scene::in_directory();
    let saved = scene.save(None);
    for harm in [remove, flip_a_bit] {
        files_in(&store, "index").iter().for_each(|file| harm(file));
        scene.assert_restores(&saved);
        scene.prune().unwrap();
        scene.prune().unwrap();
        restic(store.path(), &["check", "--read-data"]);
    }
}

#[test]
fn damaged_snapshot_hides_no_other_and_keeps_its_data_from_the_prune() {
    let (scene, store) = Scene::in_directory();
    let damaged = scene.save(None);
    let path = format!("snapshots/{}", damaged.id);
    flip_a_bit(&store.path().join(&path));
    let other = scene.elsewhere();
    let intact = other.save(Some(&damaged));
    let listed = other.run(StoreTask::List).unwrap();
    assert_eq!(
        (listed.snapshots, listed.damage),
        (vec![intact.clone()], vec![Damage::Corrupt { path: path.clone() }])
    );
    scene.assert_restores(&intact);
    assert!(scene.prune().unwrap_err().to_string().contains(&path));
}

#[test]
fn config_has_a_copy_and_no_backup_is_saved_without_a_key_file() {
    let (scene, store) = Scene::in_directory();
    for harm in [remove, flip_a_bit] {
        harm(&store.path().join("config"));
        let mut saved = scene.save_all(vec![scene.source(None)]).unwrap();
        assert_eq!(saved.damage.len(), 1);
        scene.assert_restores(&saved.snapshots.remove(0));
        scene.prune().unwrap();
        assert_eq!(scene.run(StoreTask::List).unwrap().damage, []);
    }
    flip_a_bit(&files_in(&store, "keys")[0]);
    assert_eq!(scene.save_all(vec![scene.source(None)]).err(), Some(StoreError::NoKeyFile));
    let mut stranger = scene.elsewhere();
    stranger.access.key.clear();
    assert_eq!(stranger.open(PASSPHRASE).err(), Some(StoreError::NoKeyFile));
    scene.open(PASSPHRASE).unwrap();
    scene.prune().unwrap();
    restic(store.path(), &["check"]);
}

#[test]
fn backup_notices_that_the_passphrase_was_changed() {
    let (mut scene, store) = Scene::in_directory();
    let is_changed = |scene: &Scene| scene.save_all(vec![scene.source(None)]).unwrap().has_other_passphrase;
    assert!(!is_changed(&scene));

    let new = scene.cache.path().join("passphrase");
    fs::write(&new, "battery").unwrap();
    restic(store.path(), &["key", "passwd", "--new-password-file", new.to_str().unwrap()]);
    assert!(is_changed(&scene));

    scene.access.key_file = scene.open("battery").unwrap().key_file;
    assert!(scene.access.key_file.is_some() && !is_changed(&scene));
}

/// The backup relies on the packs of a forgotten snapshot. The prunes have no grace, as if they were days apart.
#[test]
fn backup_restores_whenever_prunes_overlap_it() {
    let (scene, store) = Scene::in_directory();
    for (moment, prunes) in
        [("write data/", 1), ("write data/", 2), ("write index/", 2), ("write snapshots/", 1)]
    {
        scene.forget(&scene.save(None)).unwrap();
        fs::write(scene.volume.path().join("new"), format!("{moment}{prunes}")).unwrap();
        let leader = scene.elsewhere();
        let has_pruned = AtomicBool::new(false);
        let hook = move |request: &str| {
            if request.starts_with(moment) && !has_pruned.swap(true, Ordering::Relaxed) {
                (0..prunes).for_each(|_| leader.prune().unwrap());
            }
        };
        let saved = Scene { hook: Arc::new(hook), ..scene.clone() }.save(None);
        scene.assert_restores(&saved);
        scene.prune().unwrap();
        scene.prune().unwrap();
        scene.assert_restores(&saved);
        scene.forget(&saved).unwrap();
    }
    restic(store.path(), &["check", "--read-data"]);
}

#[test]
fn reader_survives_a_prune_before_any_of_its_requests() {
    let (scene, _store) = Scene::in_directory();
    let kept = scene.save(None);
    // A copy in the cache would hide the loss of an index file, but any process may remove that too.
    let reader = scene.elsewhere();
    fs::write(reader.cache.path().join("index"), "no directory").unwrap();
    let reads = reader.requests(|reader| drop(reader.verify(&kept).unwrap())).len();
    // Each round's second backup adds an index file, and so more requests.
    for moment in 0..reads + 2 {
        fs::write(scene.volume.path().join("new"), moment.to_string()).unwrap();
        scene.forget(&scene.save(None)).unwrap();
        let leader = scene.clone();
        let requests = AtomicU64::new(0);
        let hook = move |_: &str| {
            if requests.fetch_add(1, Ordering::Relaxed) == moment as u64 {
                leader.prune().unwrap();
            }
        };
        let answer = Scene { hook: Arc::new(hook), ..reader.clone() }.verify(&kept);
        assert_eq!(answer.map(|answer| answer.damage), Ok(vec![]), "before request {moment}");
    }
}

#[test]
fn prune_leaves_young_packs_alone() {
    let (scene, store) = Scene::in_directory();
    let saved = scene.save(None);
    // As for a backup that has written an index file, but not yet its snapshot.
    let snapshot = store.path().join("snapshots").join(&saved.id);
    let content = fs::read(&snapshot).unwrap();
    remove(&snapshot);
    scene.run(StoreTask::Prune { grace: Duration::from_secs(100 * 3600) }).unwrap();
    fs::write(snapshot, content).unwrap();
    restic(store.path(), &["check"]);
}

#[test]
fn backup_fails_if_its_repository_disappears_meanwhile() {
    for (is_sftp, leaves_mount_point) in [(false, false), (false, true), (true, false), (true, true)] {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("store");
        fs::create_dir(&root).unwrap();
        let mut scene = Scene::new(root.to_str().unwrap(), is_sftp);

        let (store, unmounted) = (root.clone(), parent.path().join("unmounted"));
        let is_gone = AtomicBool::new(false);
        scene.hook = Arc::new(move |request| {
            if request.starts_with("write data") && !is_gone.swap(true, Ordering::SeqCst) {
                fs::rename(&store, &unmounted).unwrap();
                if leaves_mount_point {
                    fs::create_dir(&store).unwrap();
                }
            }
        });
        assert!(scene.save_all(vec![scene.source(None)]).is_err(), "SFTP: {is_sftp}");
        assert_eq!(root.exists(), leaves_mount_point);
    }
}
