//! Opens or creates a repository, and runs a task on it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mill_drivers_storage::store::{
    Damage, StoreAccess, StoreAnswer, StoreError, StoreRequest, StoreTask, WorkerInput,
};
use pariter::IteratorExt as _;
use rustic_core::repofile::RepoFile;
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, KeyOptions, OpenStatus, ReadBackend as _, Repository,
    RepositoryBackends, RepositoryOptions, RusticError, RusticResult,
};

use crate::backend::{Backend, CONFIG, CONFIG_COPY, failure, path};
use crate::cache::Cache;
use crate::files::{Files, RetryingFiles, unless_gone};
use crate::format::Cipher;
use crate::{Watch, prune, restore, save, snapshots};

/// An open repository.
pub(crate) struct Store {
    pub(crate) repository: Repository<OpenStatus>,
    pub(crate) backend: Arc<Backend>,
    pub(crate) cipher: Cipher,
}

/// The result of reading a snapshot file or an index file.
pub(crate) enum ReadOutcome<F> {
    Intact(F),
    Damaged,
    /// Another node has removed it since it was listed.
    Vanished,
}

pub(crate) fn run(
    files: Box<dyn Files>,
    WorkerInput { request, cache }: WorkerInput,
    watch: &Arc<Watch>,
) -> Result<StoreAnswer, StoreError> {
    let StoreRequest { access, task, retry_time } = request;
    // A verification and the daily prune are the tasks that find damage behind the cache.
    let trusts_cache = !matches!(task, StoreTask::Restore { directory: None, .. } | StoreTask::Prune { .. });
    let files =
        RetryingFiles { files, retry_time, is_read_only: access.is_read_only, watch: Arc::clone(watch) };
    let backend =
        Arc::new(Backend::new(files, Cache::new(cache, trusts_cache), matches!(task, StoreTask::List)));
    let explain = |error: Box<RusticError>| explain(&error, watch);
    let open = || {
        let config = read_config(&backend, &access)?;
        Store::open(&backend, &master_key(&access)?, config)
    };
    let snapshots = match task {
        StoreTask::Open { passphrase, may_create } => {
            return open_with_passphrase(&backend, &access, &passphrase, may_create);
        }
        StoreTask::List => snapshots::list(&open()?).map_err(explain)?,
        StoreTask::Save { series, at, written_by, sources } => {
            let store = open()?;
            let key_files = key_files(&backend)?;
            if key_files.is_empty() {
                return Err(StoreError::NoKeyFile);
            }
            let label = snapshots::Label { series, at, written_by };
            return Ok(StoreAnswer {
                snapshots: save::run(&store, &label, &sources).map_err(explain)?,
                has_other_passphrase: access.key_file.as_ref().is_some_and(|id| !key_files.contains(id)),
                damage: backend.damage(),
                ..StoreAnswer::default()
            });
        }
        StoreTask::Forget { ids } => snapshots::forget(&open()?, &ids).map(|()| vec![])?,
        StoreTask::Restore { id, directory, size } => {
            let data_bytes = restore::run(&open()?, &id, directory.as_deref(), size).map_err(explain)?;
            return Ok(StoreAnswer { data_bytes, damage: backend.damage(), ..StoreAnswer::default() });
        }
        StoreTask::Prune { grace } => {
            let store = open()?;
            prune::check_removal(&store)?;
            prune::run(&store, grace).map(|()| vec![]).map_err(explain)?
        }
    };
    Ok(StoreAnswer { snapshots, damage: backend.damage(), ..StoreAnswer::default() })
}

impl Store {
    /// Falls back on the copy of the config.
    fn open(backend: &Arc<Backend>, credentials: &Credentials, config: Bytes) -> Result<Self, StoreError> {
        backend.use_config(config);
        let open = || closed(backend)?.open(credentials);
        let mut opened = open();
        if opened.as_ref().is_err_and(|_| backend.watch.failure.get().is_none())
            && let Some(copy) = read(backend, CONFIG_COPY)?
        {
            backend.use_config(copy);
            opened = open();
            backend.note(Damage::Corrupt { path: CONFIG.to_owned() });
        }
        Self::new(backend, opened.map_err(|error| explain(&error, &backend.watch))?)
    }

    fn new(backend: &Arc<Backend>, repository: Repository<OpenStatus>) -> Result<Self, StoreError> {
        let cipher = Cipher::new(&repository.key()).map_err(StoreError::failed)?;
        Ok(Self { repository, backend: Arc::clone(backend), cipher })
    }

    /// Returns a handle that the library may consume to load an index. It makes no request.
    pub(crate) fn reopen(&self) -> RusticResult<Repository<OpenStatus>> {
        closed(&self.backend)?.open(&Credentials::Masterkey(self.repository.key()))
    }

    /// Reads files with several requests at a time. Damaged ones are noted.
    pub(crate) fn read_each<F: RepoFile>(
        &self,
        ids: Vec<Id>,
        requests: usize,
        mut take: impl FnMut(Id, ReadOutcome<F>) -> RusticResult<()>,
    ) -> RusticResult<()> {
        let read = |id: Id| match self.repository.get_file::<F>(&id.into()) {
            Ok(file) => Ok((id, ReadOutcome::Intact(file))),
            Err(error) if self.backend.watch.failure.get().is_some() => Err(error),
            Err(_) if self.backend.has_vanished(&id) => Ok((id, ReadOutcome::Vanished)),
            Err(_) => {
                self.backend.note(Damage::Corrupt { path: path(F::TYPE, &id) });
                Ok((id, ReadOutcome::Damaged))
            }
        };
        let threads = requests.min(ids.len()).max(1);
        std::thread::scope(|scope| {
            ids.into_iter()
                .parallel_map_scoped_custom(scope, |options| options.threads(threads), read)
                .try_for_each(|found| found.and_then(|(id, file)| take(id, file)))
        })
    }

    pub(crate) fn encrypt<F: RepoFile>(&self, file: &F) -> RusticResult<Bytes> {
        let json = serde_json::to_vec(file).map_err(io::Error::from);
        json.and_then(|json| self.cipher.encrypt(&json)).map_err(failure)
    }

    /// Writes a snapshot file or an index file, and returns its id.
    pub(crate) fn write<F: RepoFile>(&self, file: &F) -> RusticResult<Id> {
        self.backend.put(F::TYPE, &self.encrypt(file)?).map_err(|error| self.backend.fatal(error))
    }

    /// Fails if the repository has gone since it was opened. Files may then have been written to a bare mount point.
    pub(crate) fn require_config(&self) -> RusticResult<()> {
        for name in [CONFIG, CONFIG_COPY] {
            if unless_gone(self.backend.files.read(name, None))
                .map_err(|error| self.backend.fatal(error))?
                .is_some()
            {
                return Ok(());
            }
        }
        Err(self
            .backend
            .fatal(io::Error::other("the repository has disappeared; is its disk still mounted?")))
    }

    /// Makes the config and its copy equal to the one that has opened the repository.
    pub(crate) fn repair_config(&self) -> RusticResult<()> {
        let config = self.backend.read_full(FileType::Config, &Id::default())?;
        let repair = |name: &str| match unless_gone(self.backend.files.read(name, None))? {
            Some(stored) if stored == config => Ok(()),
            _ => self.backend.files.write(name, config.clone()),
        };
        [CONFIG, CONFIG_COPY].into_iter().try_for_each(repair).map_err(|error| self.backend.fatal(error))
    }
}

fn open_with_passphrase(
    backend: &Arc<Backend>,
    access: &StoreAccess,
    passphrase: &str,
    may_create: bool,
) -> Result<StoreAnswer, StoreError> {
    let explain = |error: Box<RusticError>| explain(&error, &backend.watch);
    let credentials = Credentials::password(passphrase);
    let config = read_config(backend, access);
    let is_new = may_create && matches!(config, Err(StoreError::Missing { .. }));
    let has_key_file = !key_files(backend)?.is_empty();
    let mut added_key = None;
    let store = if is_new {
        if has_key_file {
            return Err(StoreError::failed(
                "the location has a repository's keys, but not its `config` file",
            ));
        }
        let created = closed(backend).map_err(explain)?.init(
            &credentials,
            &KeyOptions::default(),
            &ConfigOptions::default(),
        );
        Store::new(backend, created.map_err(explain)?)?
    } else if has_key_file {
        Store::open(backend, &credentials, config?)?
    } else {
        let config = config?;
        let store = master_key(access).and_then(|key| Store::open(backend, &key, config));
        let store = store.map_err(|_| StoreError::NoKeyFile)?;
        added_key = Some(store.repository.add_key(passphrase, &KeyOptions::default()).map_err(explain)?);
        store
    };
    if may_create {
        store.repair_config().map_err(explain)?;
    }
    let key = serde_json::to_string(&store.repository.key()).map_err(StoreError::failed)?;
    let key_file = added_key.or(*store.repository.key_id()).map(|id| id.to_hex().as_str().to_owned());
    Ok(StoreAnswer { key, key_file, is_new, ..StoreAnswer::default() })
}

fn read_config(backend: &Backend, access: &StoreAccess) -> Result<Bytes, StoreError> {
    if let Some(config) = read(backend, CONFIG)? {
        return Ok(config);
    }
    let copy = read(backend, CONFIG_COPY)?
        .ok_or_else(|| StoreError::Missing { location: access.location.clone() })?;
    backend.note(Damage::Missing { path: CONFIG.to_owned() });
    Ok(copy)
}

fn read(backend: &Backend, name: &str) -> Result<Option<Bytes>, StoreError> {
    unless_gone(backend.files.read(name, None)).map_err(StoreError::failed)
}

/// Lists the ids of the intact key files.
fn key_files(backend: &Backend) -> Result<Vec<String>, StoreError> {
    let ids = backend.list(FileType::Key).map_err(|error| explain(&error, &backend.watch))?;
    Ok(ids.iter().map(|id| id.to_hex().as_str().to_owned()).collect())
}

fn master_key(access: &StoreAccess) -> Result<Credentials, StoreError> {
    let key =
        serde_json::from_str(&access.key).map_err(|_| StoreError::failed("the store's key is damaged"))?;
    Ok(Credentials::Masterkey(key))
}

fn closed(backend: &Arc<Backend>) -> RusticResult<Repository<()>> {
    let backends = RepositoryBackends::new(Arc::<Backend>::clone(backend), None);
    Repository::new(&RepositoryOptions::default().no_cache(true), &backends)
}

fn explain(error: &RusticError, watch: &Watch) -> StoreError {
    match watch.failure.get() {
        Some(failure) => failure.clone(),
        None if error.is_incorrect_password() => StoreError::Passphrase,
        None => StoreError::failed(error.display_log().split_whitespace().collect::<Vec<_>>().join(" ")),
    }
}
