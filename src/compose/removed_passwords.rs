//! Tells a password whose line was removed from `.env` from one that this machine never had.
//!
//! # Why
//! An unset password keeps its stored secret, so that a fresh clone changes nothing. But people remove `ADMIN_TOKEN` to turn a
//! feature off. So each deploy records the path of its file, and the passwords in it.

use std::collections::BTreeSet;
use std::path::Path;

use mill_model::compose::EnvFileRecord;

use crate::{Conversion, Files, Model, PathKind, Request, paths};

impl Request {
    /// Returns the files that variables are read from.
    pub(crate) fn present_env_files(&self, directory: &Path, files: &dyn Files) -> Vec<String> {
        let mut named = self.env_files();
        if named.is_empty() && !self.lacks_env_file() && !self.choices().skips_env_file {
            named.push(directory.join(".env"));
        }
        named
            .iter()
            .filter(|path| files.kind(path) == PathKind::File)
            .map(|path| paths::to_text(path))
            .collect()
    }
}

impl Model {
    /// Returns the record for a deploy of this conversion. One without passwords in a file keeps the earlier file's.
    pub fn env_file_record(&self, conversion: &Conversion) -> Option<EnvFileRecord> {
        let is_secret = |name: &&String| {
            self.deployed.has_secret(name) || conversion.secrets.keys().any(|it| it.as_str() == *name)
        };
        let defined: BTreeSet<String> = self.env_file.values.keys().filter(is_secret).cloned().collect();

        let mut record = EnvFileRecord { removed: self.removed(), ..self.last_record() };
        if !self.env_paths.is_empty() && (!defined.is_empty() || record.paths == self.env_paths) {
            record.paths.clone_from(&self.env_paths);
            record.defined = defined;
        }
        (record != EnvFileRecord::default()).then_some(record)
    }

    /// Lists the passwords whose lines were removed since the last deploy.
    pub fn removed_passwords(&self) -> BTreeSet<String> {
        &self.removed() - &self.last_record().removed
    }

    /// Lists the passwords that an earlier deploy had in its env file, wherever that was, and that this machine lacks.
    pub fn absent_passwords(&self) -> BTreeSet<String> {
        self.last_record().defined.into_iter().filter(|name| !self.variables.contains_key(name)).collect()
    }

    fn removed(&self) -> BTreeSet<String> {
        let is_unset = |name: &&String| !self.variables.contains_key(*name) && self.deployed.has_secret(name);
        self.notes.without_fallback.iter().filter(is_unset).cloned().collect()
    }

    fn last_record(&self) -> EnvFileRecord {
        self.deployed.origin.as_ref().and_then(|origin| origin.env_file.clone()).unwrap_or_default()
    }
}
