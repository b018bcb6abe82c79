//! Finds the writable directories whose backups lack a change of their code.
//!
//! # Why
//! A rehearsal gets such a directory from its backup, and a deploy gets it as it is. With `./migrations` the rehearsal would pass on
//! the old migrations.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use mill_api::Api;
use mill_model::{ContainerSpec, ProjectSpec, Timestamp, VolumeId};

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// Entries that are read of one directory, in about a second. A larger one holds data.
const ENTRIES_MAX: usize = 200_000;

const CODE_EXTENSIONS: [&str; 17] = [
    "cjs", "conf", "dll", "ex", "exs", "go", "jar", "js", "lua", "mjs", "php", "pl", "py", "rb", "sh", "sql",
    "ts",
];

/// Refuses changed code, and warns of other changes. It must run on the node that has the directories.
pub(super) async fn check(ui: &mut Ui<'_>, api: &Api, spec: &ProjectSpec) -> Result<(), CliError> {
    let volumes = api.volumes().await?;
    let mut checked = BTreeSet::new();
    for mount in spec.containers().flat_map(ContainerSpec::writable_mounts) {
        let Some(name) = &mount.volume else { continue };
        let id = VolumeId::new(&spec.name, name);
        let volume = volumes.iter().find(|volume| volume.id() == id);
        let saved_at = volume.and_then(|volume| volume.backup.as_ref()?.last_at);
        if !checked.insert(name) {
            continue;
        }
        let directory = Path::new(&mount.source);
        let changed = changed_files(directory, saved_at.unwrap_or_default());
        let Some(first) = changed.first() else { continue };

        let committed = mill_local::git::committed_files(directory).await.unwrap_or_default();
        let is_code = |file: &&PathBuf| {
            let extension = file.extension().and_then(|it| it.to_str());
            let is_committed = committed.iter().any(|it| directory.join(it) == **file);
            let mut mounts = spec.containers().flat_map(|container| &container.options.mounts);
            mounts.any(|it| it.read_only && Path::new(&it.source) == *file)
                || extension.is_some_and(|it| CODE_EXTENSIONS.contains(&it) || is_committed)
        };
        if let Some(code) = changed.iter().find(is_code) {
            return Err(CliError::new(
                Exit::Refused,
                format!("the copy wouldn't have the present {}", code.display()),
            )
            .because(format!("{} is writable, so the copy gets it from its backup", mount.source))
            .hint(format!("add `:ro` to the mount, or run `mill volume backup {id}` first")));
        }
        ui.say(&format!(
            "warning: the copy gets {} from its backup, without changes such as {}",
            mount.source,
            first.display()
        ))?;
    }
    Ok(())
}

/// Names the directories, for a client that can't look at them.
pub(super) fn warn(ui: &mut Ui<'_>, spec: &ProjectSpec) -> Result<(), CliError> {
    let mut named = BTreeSet::new();
    let mounts = spec.containers().flat_map(ContainerSpec::writable_mounts);
    for mount in mounts.filter(|it| it.volume.is_some() && named.insert(&it.source)) {
        ui.say(&format!(
            "warning: the copy gets {} from its backup; if it holds code, mount it with `:ro` to rehearse its changes",
            mount.source
        ))?;
    }
    Ok(())
}

/// A file that was copied with its old time of modification still has a new time of creation.
fn changed_files(directory: &Path, since: Timestamp) -> Vec<PathBuf> {
    let mut changed = vec![];
    let mut open = vec![directory.to_owned()];
    let mut seen = 0;
    while let Some(directory) = open.pop() {
        for entry in
            fs::read_dir(directory).into_iter().flatten().flatten().take(ENTRIES_MAX.saturating_sub(seen))
        {
            seen += 1;
            let Ok(metadata) = entry.metadata() else { continue };
            let mut times = metadata.modified().into_iter().chain(metadata.created());
            if metadata.is_dir() {
                open.push(entry.path());
            } else if times.any(|time| Timestamp::from(time) > since) {
                changed.push(entry.path());
            }
        }
    }
    changed
}
