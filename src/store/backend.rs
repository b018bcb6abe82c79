//! Lays a repository out on anything that keeps files, as restic does, and repeats requests that fail for a moment.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::Watch;

/// Files below the root of a repository. An error of the kind `Interrupted` is worth another attempt.
pub(crate) trait Files: Send + Sync + 'static {
    /// The names and sizes of all files below a directory. One that is missing has none.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>>;

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;

    /// The file has its name only once it is complete and durable. Its directories are created, but not the root.
    fn write(&self, path: &str, content: Bytes) -> io::Result<()>;

    fn remove(&self, path: &str) -> io::Result<()>;

    /// Prepares the root for a new repository.
    fn create(&self) -> io::Result<()>;
}

/// The directories that restic expects.
pub(crate) const DIRECTORIES: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];

pub(crate) struct Backend {
    pub(crate) files: Box<dyn Files>,
    pub(crate) watch: Arc<Watch>,
    pub(crate) retries: [Duration; 3],
}

impl Backend {
    fn attempt<T>(&self, doing: &str, path: &str, work: impl Fn() -> io::Result<T>) -> RusticResult<T> {
        let mut pauses = self.retries.into_iter();
        loop {
            let result = work();
            self.watch.advance(0);
            match (result, pauses.next()) {
                (Ok(done), _) => return Ok(done),
                (Err(error), Some(pause)) if error.kind() == io::ErrorKind::Interrupted => {
                    std::thread::sleep(pause);
                }
                (Err(error), _) => {
                    return Err(failure(
                        self.watch.fail(io::Error::other(format!("the store can't {doing} {path}: {error}"))),
                    ));
                }
            }
        }
    }
}

pub(crate) fn failure(error: io::Error) -> Box<RusticError> {
    RusticError::with_source(ErrorKind::InputOutput, "A file can't be used.", error)
}

fn path(kind: FileType, id: &Id) -> String {
    let name = id.to_hex();
    match kind {
        FileType::Config => "config".to_owned(),
        FileType::Pack => format!("data/{:.2}/{}", name.as_str(), name.as_str()),
        _ => format!("{}/{}", kind.dirname(), name.as_str()),
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the store".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let size = |size: u64| u32::try_from(size).unwrap_or(u32::MAX);
        if kind == FileType::Config {
            return self.attempt("read", "config", || match self.files.read("config", None) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(vec![]),
                read => Ok(vec![(Id::default(), size(read?.len() as u64))]),
            });
        }
        let all = self.attempt("list", kind.dirname(), || self.files.list(kind.dirname()))?;
        Ok(all.into_iter().filter_map(|(name, bytes)| Some((name.parse().ok()?, size(bytes)))).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let path = path(kind, id);
        self.attempt("read", &path, || self.files.read(&path, None))
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let (path, start) = (path(kind, id), u64::from(offset));
        self.attempt("read", &path, || {
            let bytes = self.files.read(&path, Some(start..start + u64::from(length)))?;
            if bytes.len() as u64 == u64::from(length) {
                Ok(bytes)
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
        })
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn create(&self) -> RusticResult<()> {
        self.attempt("create", "a repository", || self.files.create())
    }

    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        if let Some(reason) = self.watch.failure.get().filter(|_| kind == FileType::Snapshot) {
            return Err(failure(io::Error::other(reason.clone())));
        }
        let (path, content) = (path(kind, id), Bytes::from(content.into_vec().concat()));
        self.attempt("write", &path, || self.files.write(&path, content.clone()))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        let path = path(kind, id);
        self.attempt("remove", &path, || match self.files.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }
}
