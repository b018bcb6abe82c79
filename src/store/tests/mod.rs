//! Saves and restores real trees, with Debian's restic as the judge of the format and OpenSSH's server for SFTP.

mod bucket;
mod damage;
mod left_out;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use mill_drivers_storage::store::{
    Damage, S3Login, SaveSource, StoreAccess, StoreAnswer, StoreRequest, StoreTask,
};
use mill_drivers_storage::tree::sync::{Original, TreeCopy};
use mill_drivers_storage::tree::{Entry, Walk};
use mill_model::backup::StatePosition;
use mill_model::backup::{SavedVolume, Snapshot, Subject};
use mill_model::volume::ReplicaPath;
use mill_model::{SplitMix64, Timestamp, Workload};
use tempfile::TempDir;

use super::*;
use crate::files::Files;

const PASSPHRASE: &str = "correct horse";

/// It is called with each request, such as `read config`, before the store gets it.
type Hook = Arc<dyn Fn(&str) + Send + Sync>;

#[derive(Clone)]
struct Scene {
    access: StoreAccess,
    is_sftp: bool,
    volume: Arc<TempDir>,
    cache: Arc<TempDir>,
    hook: Hook,
    /// The time of the last snapshot.
    clock: Arc<AtomicU64>,
    /// The bytes of files that the last task has dealt with.
    progress: Arc<AtomicU64>,
}

impl Scene {
    fn new(location: &str, is_sftp: bool) -> Self {
        assert!(rustix::process::geteuid().is_root(), "this test gives files away: it needs root");
        let s3 = Some(S3Login { key_id: "id".into(), secret: "secret".into(), region: "here".into() });
        let mut scene = Self {
            access: StoreAccess { location: location.to_owned(), s3, ..StoreAccess::default() },
            is_sftp,
            volume: Arc::new(tempfile::tempdir().unwrap()),
            cache: Arc::new(tempfile::tempdir().unwrap()),
            hook: Arc::new(|_| {}),
            clock: Arc::default(),
            progress: Arc::default(),
        };
        assert!(matches!(scene.run(StoreTask::List), Err(StoreError::Missing { .. })));
        let opened = scene.open(PASSPHRASE).unwrap();
        scene.access.key = opened.key;
        scene.access.key_file = opened.key_file;
        let (root, mut random) = (scene.volume.path(), SplitMix64(1));
        fs::create_dir(root.join("sub")).unwrap();
        let tool = root.join(OsStr::from_bytes(b"sub/to\xff\"ol\n"));
        fs::write(&tool, (0..200_000).flat_map(|_| random.number().to_le_bytes()).collect::<Vec<_>>())
            .unwrap();
        rustix::fs::setxattr(&tool, "user.x", b"\x00\xff", rustix::fs::XattrFlags::empty()).unwrap();
        fs::hard_link(&tool, root.join("same")).unwrap();
        fs::write(root.join("empty"), "").unwrap();
        symlink("/nowhere", root.join("link")).unwrap();
        for (path, mode) in [(root, 0o750), (&root.join("sub"), 0o3775), (&tool, 0o4750)] {
            lchown(path, Some(70), Some(71)).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        scene
    }

    fn in_directory() -> (Self, TempDir) {
        let store = tempfile::tempdir().unwrap();
        (Self::new(store.path().to_str().unwrap(), false), store)
    }

    /// The same store from a node that has nothing cached.
    fn elsewhere(&self) -> Self {
        Self { cache: Arc::new(tempfile::tempdir().unwrap()), ..self.clone() }
    }

    fn run(&self, task: StoreTask) -> Result<StoreAnswer, StoreError> {
        let timings = Timings::default();
        let files: Box<dyn Files> = if self.is_sftp {
            let server = tokio::process::Command::new("/usr/lib/openssh/sftp-server");
            Box::new(files::sftp::Sftp::over(server, self.access.location.clone(), &timings).unwrap())
        } else {
            files::connect(&self.access, &timings).unwrap()
        };
        let request = StoreRequest { access: self.access.clone(), task, retry_time: Duration::from_secs(5) };
        let input = WorkerInput { request, cache: self.cache.path().to_owned() };
        let watch = Arc::new(Watch::default());
        let answer = repository::run(Box::new(HookedFiles(files, Arc::clone(&self.hook))), input, &watch);
        self.progress.store(watch.bytes.load(Ordering::Relaxed), Ordering::Relaxed);
        answer
    }

    /// Returns the requests that some work makes.
    fn requests(&self, work: impl FnOnce(&Self)) -> Vec<String> {
        let all = Arc::new(Mutex::new(vec![]));
        let noted = Arc::clone(&all);
        work(&Self {
            hook: Arc::new(move |request| noted.lock().unwrap().push(request.to_owned())),
            ..self.clone()
        });
        all.lock().unwrap().clone()
    }

    fn open(&self, passphrase: &str) -> Result<StoreAnswer, StoreError> {
        self.run(StoreTask::Open { passphrase: passphrase.to_owned(), may_create: true })
    }

    fn source(&self, parent: Option<&Snapshot>) -> SaveSource {
        let volume = SavedVolume {
            id: "shop/data".parse().unwrap(),
            size: Some(mill_model::Bytes(1 << 30)),
            created_at: Some(Timestamp(7)),
            with: ["wal".parse().unwrap()].into(),
            is_companion: true,
            replica: None,
            record: None,
        };
        SaveSource {
            directory: self.volume.path().into(),
            subject: Subject::Volume(volume),
            parent: parent.map(|parent| parent.id.clone()),
            change_times: None,
            left_out: None,
            device: None,
        }
    }

    fn save_all(&self, sources: Vec<SaveSource>) -> Result<StoreAnswer, StoreError> {
        let at = Timestamp(self.clock.fetch_add(1000, Ordering::Relaxed) + 1000);
        self.run(StoreTask::Save { series: "own".to_owned(), at, written_by: None, sources })
    }

    fn save(&self, parent: Option<&Snapshot>) -> Snapshot {
        self.save_all(vec![self.source(parent)]).unwrap().snapshots.remove(0)
    }

    /// Saves a fresh copy of the volume.
    fn save_copy(&self, parent: Option<&Snapshot>) -> Snapshot {
        let [copy, times] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut original = Original::at(self.volume.path()).unwrap();
        let mut target = TreeCopy::new(copy.path(), None).unwrap();
        original.begin_pass(Timestamp(u64::MAX), false).unwrap();
        while !target.apply(&original.next_batch().unwrap().changes).unwrap().ends_pass {}
        let times = times.path().join("times");
        original.write_change_times(&times).unwrap();
        let source =
            SaveSource { directory: copy.path().into(), change_times: Some(times), ..self.source(parent) };
        self.save_all(vec![source]).unwrap().snapshots.remove(0)
    }

    fn forget(&self, snapshot: &Snapshot) -> Result<(), StoreError> {
        self.run(StoreTask::Forget { ids: vec![snapshot.id.clone()] }).map(drop)
    }

    /// Marks all unused packs, and deletes those that were marked before.
    fn prune(&self) -> Result<(), StoreError> {
        self.run(StoreTask::Prune { grace: Duration::ZERO }).map(drop)
    }

    fn verify(&self, snapshot: &Snapshot) -> Result<StoreAnswer, StoreError> {
        self.run(StoreTask::Restore { id: snapshot.id.clone(), directory: None, size: None })
    }

    fn restore(&self, snapshot: &Snapshot) -> TempDir {
        let restored = tempfile::tempdir().unwrap();
        let directory = Some(restored.path().to_owned());
        self.elsewhere().run(StoreTask::Restore { id: snapshot.id.clone(), directory, size: None }).unwrap();
        restored
    }

    fn assert_restores(&self, snapshot: &Snapshot) {
        assert!(listing(self.restore(snapshot).path()) == listing(self.volume.path()));
    }

    /// Saves three times, forgets the first, prunes, and restores the last.
    fn round_trip(&self) -> Snapshot {
        let mut saved = vec![];
        for round in 1..=3 {
            fs::write(self.volume.path().join("round"), round.to_string()).unwrap();
            saved.push(self.save(saved.last()));
        }
        self.forget(&saved.remove(0)).unwrap();
        self.prune().unwrap();
        self.prune().unwrap();
        assert_eq!(self.run(StoreTask::List).unwrap().snapshots, saved);
        self.assert_restores(&saved[1]);
        saved.remove(1)
    }
}

struct HookedFiles(Box<dyn Files>, Hook);

impl Files for HookedFiles {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.1(&format!("list {directory}"));
        self.0.list(directory)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.1(&format!("read {path}"));
        self.0.read(path, range)
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.1(&format!("write {path}"));
        self.0.write(path, content)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }

    fn create(&self) -> io::Result<()> {
        self.0.create()
    }
}

fn listing(directory: &Path) -> Vec<(Entry, Option<Vec<u8>>)> {
    let entries = Walk::new(File::open(directory).unwrap(), PathBuf::new()).map(|found| found.unwrap().entry);
    entries.map(|entry| (entry.clone(), fs::read(directory.join(entry.path)).ok())).collect()
}

fn restic(repository: &Path, arguments: &[&str]) {
    let mut command = Command::new("restic");
    let output = command
        .env("RESTIC_PASSWORD", PASSPHRASE)
        .args(["--no-cache", "-r"])
        .arg(repository)
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "restic {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn restic_checks_and_restores_what_was_saved() {
    let (scene, store) = Scene::in_directory();
    let target = tempfile::tempdir().unwrap();
    let last = scene.round_trip();
    restic(store.path(), &["check", "--read-data"]);
    restic(store.path(), &["restore", &last.id, "--target", target.path().to_str().unwrap()]);
    assert!(listing(&target.path().join("shop/data")) == listing(scene.volume.path()));
    assert_eq!(scene.open("battery").err(), Some(StoreError::Passphrase));
}

/// The expected text is the stored format. Later versions must still read it.
#[test]
fn subjects_are_stored_as_paths_tags_and_descriptions() {
    let (scene, _store) = Scene::in_directory();
    let digest: mill_model::Digest = format!("sha256:{}", "a".repeat(64)).parse().unwrap();
    let Subject::Volume(named) = scene.source(None).subject else { panic!("it isn't a volume") };
    let replica = Some(ReplicaPath { service: "db".parse().unwrap(), slot: 2, path: "/a, b".to_owned() });
    let record = Some(mill_model::backup::BackupRecord {
        is_scheduled: true,
        keep: 14,
        kept_until: Timestamp(9),
        secrets: [mill_model::Pin { secret: "shop/db.key".parse().unwrap(), version: 3 }].into(),
        used_volumes: ["data".parse().unwrap()].into(),
        unused_volumes: ["old".parse().unwrap()].into(),
    });
    let subjects = [
        Subject::Volume(named.clone()),
        Subject::Volume(SavedVolume { record, ..named.clone() }),
        Subject::Volume(SavedVolume { replica, ..named }),
        Subject::State { images: [digest.clone()].into() },
        Subject::Image {
            repository: Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() },
            digest,
        },
    ];
    let mut text = String::new();
    for subject in subjects {
        let position = StatePosition { epoch: Timestamp(5), time: Timestamp(6) };
        let written_by = matches!(subject, Subject::State { .. }).then_some(position);
        let file = snapshots::draft(
            &snapshots::Label { series: "own".to_owned(), at: Timestamp(1), written_by },
            &subject,
        );
        let fields = serde_json::json!([snapshots::path_of(&subject), file.tags, file.description]);
        text += &format!("{fields}\n");
        scene.save_all(vec![SaveSource { subject: subject.clone(), ..scene.source(None) }]).unwrap();
        assert_eq!(scene.elsewhere().run(StoreTask::List).unwrap().snapshots.pop().unwrap().subject, subject);
    }
    assert_eq!(text, include_str!("subjects.txt"));
}

#[test]
fn unreadable_tree_leaves_no_snapshot_of_its_set() {
    let (scene, _store) = Scene::in_directory();
    let deep = tempfile::tempdir().unwrap();
    fs::create_dir_all(deep.path().join("d/".repeat(110))).unwrap();
    let sources =
        vec![scene.source(None), SaveSource { directory: deep.path().into(), ..scene.source(None) }];
    assert!(scene.save_all(sources).err().unwrap().to_string().contains("nested more than"));
    assert_eq!(scene.run(StoreTask::List).unwrap().snapshots, []);
}

#[test]
fn sftp_store_creates_its_parents_and_private_files() {
    let store = tempfile::tempdir().unwrap();
    let root = store.path().join("missing/new");
    Scene::new(root.to_str().unwrap(), true).round_trip();
    for (entry, _) in listing(&root) {
        assert_eq!(entry.attributes.mode & 0o077, 0, "{entry:?}");
    }
}

#[test]
fn fresh_copy_of_an_unchanged_tree_is_neither_read_nor_fetched_nor_sent() {
    let (scene, _store) = Scene::in_directory();
    for number in 0..400 {
        let directory = scene.volume.path().join(number.to_string());
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("file"), number.to_string()).unwrap();
    }
    for name in ["same", "sub"] {
        Command::new("rm").arg("-r").arg(scene.volume.path().join(name)).status().unwrap();
    }
    let first = scene.save_copy(None);
    let requests = scene.requests(|scene| drop(scene.save_copy(Some(&first))));
    assert!(requests.iter().all(|request| !request.contains("data/")), "{requests:?}");
    assert_eq!(scene.progress.load(Ordering::Relaxed), 0);

    // The size and the modification time stay.
    let file = File::options().write(true).open(scene.volume.path().join("7/file")).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"8", 0).unwrap();
    file.set_modified(modified).unwrap();
    let changed = scene.save_copy(Some(&first));
    let requests = scene.requests(|scene| scene.assert_restores(&changed));
    assert!(requests.len() < 40, "small files share requests: {requests:?}");
}

#[test]
fn second_listing_fetches_no_snapshot() {
    let (scene, _store) = Scene::in_directory();
    scene.save(None);
    let other = scene.elsewhere();
    let fetches = || {
        let requests = other.requests(|scene| drop(scene.run(StoreTask::List).unwrap()));
        requests.iter().filter(|request| request.starts_with("read snapshots/")).count()
    };
    assert_eq!([fetches(), fetches()], [1, 0]);
}

#[test]
fn holes_are_neither_read_nor_written_and_restic_restores_them() {
    let (scene, store) = Scene::in_directory();
    let sparse = |name: &str, size: u64| {
        let file = File::create(scene.volume.path().join(name)).unwrap();
        file.set_len(size).unwrap();
        for offset in [3 << 20, size / 2 + 1, size - 3] {
            file.write_all_at(b"abc", offset).unwrap();
        }
    };
    sparse("sub/small", (80 << 20) + 5);
    File::create(scene.volume.path().join("blank")).unwrap().set_len(64 << 20).unwrap();
    let small = scene.save(None);
    let target = tempfile::tempdir().unwrap();
    restic(store.path(), &["check", "--read-data"]);
    restic(store.path(), &["restore", &small.id, "--target", target.path().to_str().unwrap()]);
    assert!(listing(&target.path().join("shop/data")) == listing(scene.volume.path()));

    sparse("large", 20 << 30);
    let large = scene.save(Some(&small));
    assert!(scene.progress.load(Ordering::Relaxed) < 10 << 20);
    assert_eq!(large.bytes.0 - small.bytes.0, 20 << 30);
    let restored = scene.restore(&large);
    let file = File::open(restored.path().join("large")).unwrap();
    let mut middle = [1; 5];
    file.read_exact_at(&mut middle, 10 << 30).unwrap();
    assert_eq!((&middle, file.metadata().unwrap().len()), (b"\0abc\0", 20 << 30));
    assert!(file.metadata().unwrap().blocks() < 2048);
    let verify = |size| {
        scene.run(StoreTask::Restore {
            id: large.id.clone(),
            directory: None,
            size: Some(mill_model::Bytes(size)),
        })
    };
    verify(2 << 20).unwrap();
    assert!(verify(1 << 20).err().unwrap().to_string().contains("don't fit"));
}
