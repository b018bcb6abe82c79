//! Saves and restores real trees, with Debian's restic as the judge of the format and OpenSSH's server for SFTP.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use bytes::Bytes;
use mill_drivers::store::{Label, S3Login, Snapshot, StoreTask};
use mill_drivers::tree::{Entry, Walk};
use mill_model::SplitMix64;
use tempfile::TempDir;

use super::*;

const PASSPHRASE: &str = "correct horse";

struct Scene {
    access: StoreAccess,
    is_sftp: bool,
    volume: TempDir,
}

impl Scene {
    fn new(location: &str, is_sftp: bool) -> Self {
        assert!(rustix::process::geteuid().is_root(), "this test gives files away: it needs root");
        let s3 = Some(S3Login { key_id: "id".into(), secret: "secret".into(), region: "here".into() });
        let access = StoreAccess { location: location.to_owned(), s3, ..StoreAccess::default() };
        let mut scene = Self { access, is_sftp, volume: tempfile::tempdir().unwrap() };
        assert!(matches!(scene.run(StoreTask::List), Err(StoreError::Missing { .. })));
        scene.access.key = scene.open(PASSPHRASE).unwrap().key;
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

    fn run(&self, task: StoreTask) -> Result<StoreAnswer, StoreError> {
        let timings = Timings { store_retries: [Duration::ZERO; 3], ..Timings::default() };
        let server = || tokio::process::Command::new("/usr/lib/openssh/sftp-server");
        let files: Box<dyn Files> = match self.is_sftp {
            true => Box::new(sftp::Sftp::over(server(), self.access.location.clone(), &timings).unwrap()),
            false => connect(&self.access, &timings).unwrap(),
        };
        repository::run(files, StoreRequest { access: self.access.clone(), task }, &Arc::default(), &timings)
    }

    fn open(&self, passphrase: &str) -> Result<StoreAnswer, StoreError> {
        self.run(StoreTask::Open { passphrase: passphrase.to_owned(), may_create: true })
    }

    fn save(&self, series: &str, keep: u32) -> Result<Snapshot, StoreError> {
        let label = Label {
            series: series.to_owned(),
            volume: "shop/data".parse().ok(),
            size: Some(mill_model::Bytes(1 << 30)),
        };
        Ok(self
            .run(StoreTask::Save { directory: self.volume.path().into(), label, keep })?
            .snapshots
            .remove(0))
    }

    fn restore(&self, id: &str, directory: Option<&Path>) -> Result<(), StoreError> {
        self.run(StoreTask::Restore { id: id.to_owned(), directory: directory.map(Into::into), size: None })
            .map(drop)
    }

    /// Saves three times, keeps two, prunes, and restores the last.
    fn goes_round(&self) -> Snapshot {
        let foreign = self.save("other", 1).unwrap();
        let saved = [1, 2, 3].map(|round| {
            fs::write(self.volume.path().join("round"), round.to_string()).unwrap();
            self.save("own", 2).unwrap()
        });
        self.run(StoreTask::Prune).unwrap();
        let [_, second, last] = saved;
        assert_eq!(self.run(StoreTask::List).unwrap().snapshots, [foreign, second, last.clone()]);
        let restored = tempfile::tempdir().unwrap();
        self.restore(&last.id, Some(restored.path())).unwrap();
        assert!(listing(restored.path()) == listing(self.volume.path()));
        last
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
    let [store, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let scene = Scene::new(store.path().to_str().unwrap(), false);
    let last = scene.goes_round();
    restic(store.path(), &["check", "--read-data"]);
    restic(store.path(), &["restore", &last.id, "--target", target.path().to_str().unwrap()]);
    assert!(listing(&target.path().join("shop/data")) == listing(scene.volume.path()));
    assert_eq!(scene.open("battery").err(), Some(StoreError::Passphrase));
}

#[test]
fn unreadable_tree_leaves_no_snapshot_and_damaged_pack_fails_the_verification() {
    let store = tempfile::tempdir().unwrap();
    let scene = Scene::new(store.path().to_str().unwrap(), false);
    let good = scene.save("own", 1).unwrap();
    scene.restore(&good.id, None).unwrap();
    fs::create_dir_all(scene.volume.path().join("d/".repeat(110))).unwrap();
    assert!(scene.save("own", 1).unwrap_err().to_string().contains("nested more than"));
    assert_eq!(scene.run(StoreTask::List).unwrap().snapshots, std::slice::from_ref(&good));
    let packs = listing(&store.path().join("data"))
        .into_iter()
        .filter_map(|(entry, content)| Some((content?, entry.path)));
    let (mut content, path) = packs.max_by_key(|(content, _)| content.len()).unwrap();
    content[100] ^= 1;
    fs::write(store.path().join("data").join(path), content).unwrap();
    scene.restore(&good.id, None).unwrap_err();
}

#[test]
fn repository_behind_sftp_goes_round() {
    let store = tempfile::tempdir().unwrap();
    Scene::new(store.path().join("new").to_str().unwrap(), true).goes_round();
}

/// Objects by key, and the number of requests so far.
type Bucket = Arc<Mutex<(BTreeMap<String, Bytes>, u32)>>;

/// Answers as the S3 API reference has it, with one key a page. Some requests are told to slow down.
async fn bucket(
    State(bucket): State<Bucket>,
    Query(query): Query<BTreeMap<String, String>>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    body: Bytes,
) -> (StatusCode, Bytes) {
    let (objects, requests) = &mut *bucket.lock().unwrap();
    let key = uri.path().strip_prefix("/bucket/").unwrap();
    *requests += 1;
    match (method.as_str(), objects.get(key)) {
        _ if requests.is_multiple_of(40) => {
            (StatusCode::SERVICE_UNAVAILABLE, "<Error><Code>SlowDown</Code></Error>".into())
        }
        ("GET", _) if key.is_empty() => {
            let is_next = |key: &String| {
                key.starts_with(&query["prefix"]) && Some(key) > query.get("continuation-token")
            };
            let page = objects.iter().find(|(key, _)| is_next(key)).map(|(key, object)| {
                format!("<Contents><ETag>e</ETag><Key>{key}</Key><Size>{}</Size></Contents><NextContinuationToken>{key}</NextContinuationToken>", object.len())
            });
            (StatusCode::OK, format!("<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{}</ListBucketResult>", page.unwrap_or_default()).into())
        }
        ("GET", Some(object)) => match headers
            .get("range")
            .and_then(|range| range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'))
        {
            Some((first, last)) => (
                StatusCode::PARTIAL_CONTENT,
                object.slice(first.parse::<usize>().unwrap()..=last.parse().unwrap()),
            ),
            None => (StatusCode::OK, object.clone()),
        },
        ("GET", None) => (StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>".into()),
        ("PUT", _) => {
            (StatusCode::OK, objects.insert(key.to_owned(), body).map(|_| Bytes::new()).unwrap_or_default())
        }
        _ => (StatusCode::NO_CONTENT, objects.remove(key).map(|_| Bytes::new()).unwrap_or_default()),
    }
}

#[test]
fn repository_in_a_bucket_goes_round_through_pages_and_passing_errors() {
    let (runtime, objects) = (runtime().unwrap(), Bucket::default());
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let location = format!("s3:http://{}/bucket/mill", listener.local_addr().unwrap());
    let server = axum::Router::new()
        .fallback(bucket)
        .layer(axum::extract::DefaultBodyLimit::disable())
        .with_state(Arc::clone(&objects));
    runtime.spawn(axum::serve(listener, server).into_future());
    Scene::new(&location, false).goes_round();
    assert!(objects.lock().unwrap().0.keys().all(|key| key.starts_with("mill/")));
}
