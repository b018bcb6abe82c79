//! Tests of the whole crate, on files in memory.

mod complaints;
mod converting;
mod deployed;
mod document;
mod domains;
mod environments;
mod imports;
mod isolation;
mod like_docker;
mod mount_kinds;
mod networks;
mod properties;
mod proxies;
mod reading;
mod schema;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use mill_model::Timestamp;
use serde_json::Value;

use crate::{Conversion, ConvertOptions, Files, Findings, Model, PathKind, Request, ScannedFile};

const HOME: &str = "/srv/shop";

/// The time at which all files were last changed.
const MODIFIED: Timestamp = Timestamp(1000);

#[derive(Default)]
struct Project {
    files: BTreeMap<PathBuf, Vec<u8>>,
    request: Request,
}

impl Files for Project {
    fn read(&self, path: &Path, most: usize) -> io::Result<Vec<u8>> {
        Ok(self.files.get(path).ok_or(io::ErrorKind::NotFound)?.iter().copied().take(most).collect())
    }

    fn kind(&self, path: &Path) -> PathKind {
        match self.files.keys().find(|file| file.starts_with(path)) {
            Some(file) if file == path => PathKind::File,
            Some(_) => PathKind::Directory,
            None => PathKind::Missing,
        }
    }

    fn list(&self, path: &Path) -> Vec<crate::LocalFile> {
        let file = |(file, content): (&PathBuf, &Vec<u8>)| {
            let mode = if file.ends_with("private") { 0o600 } else { 0o644 };
            let name = file.strip_prefix(path).ok()?.display().to_string();
            Some(crate::LocalFile {
                name,
                content: content.clone(),
                mode,
                uid: 0,
                gid: 0,
                is_from_node: false,
            })
        };
        self.files.iter().filter_map(file).collect()
    }

    fn scan(&self, path: &Path, _: &Path) -> Vec<ScannedFile> {
        let below = self.files.iter().filter(|(file, content)| file.starts_with(path) && !content.is_empty());
        let describe = |(file, _): (&PathBuf, _)| ScannedFile {
            path: file.clone(),
            modified: MODIFIED,
            is_ignored: file.iter().any(|name| name == "ignored"),
        };
        below.map(describe).collect()
    }

    fn is_within(&self, path: &Path, directory: &Path) -> bool {
        path.starts_with(directory) && self.kind(path) != PathKind::Missing
    }

    fn fits_in_image(&self, path: &Path) -> bool {
        !path.ends_with("huge") && self.kind(path) != PathKind::Missing
    }

    fn portable_size(&self, path: &Path) -> Option<usize> {
        let below = self.files.iter().filter(|(file, _)| file.starts_with(path));
        below.map(|(_, bytes)| bytes.len()).reduce(|a, b| a + b)
    }
}

impl Project {
    fn new(compose: &str) -> Self {
        let request = Request { working_directory: HOME.into(), ..Request::default() };
        Self { request, ..Self::default() }.file("compose.yaml", compose)
    }

    /// A project with one service `web`, which has an image and these keys.
    fn web(keys: &str) -> Self {
        Self::new(&format!("services:\n  web:\n    image: nginx\n    {}\n", keys.replace('\n', "\n    ")))
    }

    fn file(mut self, name: &str, content: impl AsRef<[u8]>) -> Self {
        self.files.insert(crate::paths::absolute(name, Path::new(HOME)), content.as_ref().to_vec());
        self
    }

    fn variable(mut self, name: &str, value: &str) -> Self {
        self.request.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Sets fields of the project's state in the cluster.
    fn deployed(mut self, fields: &Value) -> Self {
        let mut state = serde_json::to_value(&self.request.deployed).unwrap();
        state.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        self.request.deployed = serde_json::from_value(state).unwrap();
        self
    }

    fn model(&self) -> Model {
        crate::read(&self.request, self).unwrap()
    }

    /// The value at a JSON pointer in its model, which has no errors.
    fn at(&self, pointer: &str) -> Value {
        let model = self.model();
        assert!(!model.findings().has_errors(), "{}", model.findings().diagnostics);
        model.to_json().pointer(pointer).cloned().unwrap_or_default()
    }

    fn convert(&self, is_on_node: bool) -> Result<Conversion, Findings> {
        let options = ConvertOptions { files: self, directory: Path::new(HOME), is_on_node };
        Ok(crate::read(&self.request, self)?.convert(options))
    }

    /// Its conversion, which has no errors.
    fn config(&self) -> Conversion {
        let conversion = self.convert(true).unwrap();
        assert!(
            !conversion.findings().has_errors(),
            "{}\n{}",
            conversion.findings().diagnostics,
            conversion.source
        );
        conversion
    }

    /// Its errors and warnings on a machine that is no node.
    fn findings(&self) -> Findings {
        self.convert(false).map_or_else(|findings| findings, |conversion| conversion.findings())
    }
}

/// Compares a text with a file of the repository. `UPDATE_GOLDEN=1` writes the file.
#[expect(clippy::disallowed_methods, reason = "the test's own setting")]
fn golden(path: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if std::env::var("UPDATE_GOLDEN").is_ok() {
        std::fs::write(&path, text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text, "UPDATE_GOLDEN=1 writes {}", path.display());
}
