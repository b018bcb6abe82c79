//! Turns the options of `mill compose run` into an override file.

use std::path::{Path, PathBuf};

use clap::Args;
use mill_api::Api;
use mill_api::names::in_mill;
use mill_compose::{Model, ServiceSummary, volume_parts};
use serde_json::{Map, Value, json};

use crate::error::CliError;
use crate::exit::Exit;
use crate::source::ComposeFiles;

/// Options that change the service.
#[derive(Debug, Args)]
pub(super) struct ServiceChanges {
    /// Set an environment variable. Without a value, take it from the shell or `.env`
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,

    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    env_from_file: Vec<PathBuf>,

    /// User to run as: `user` or `user:group`, by name or ID
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,

    /// Working directory inside the container
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,

    /// Mount a volume or a path, written as in `volumes`
    #[arg(short, long, alias = "volumes", value_name = "SOURCE:TARGET[:ro]")]
    volume: Vec<String>,

    /// Override the entrypoint
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,

    /// Add a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
}

impl ServiceChanges {
    /// Returns the mounts as a Compose file would have them. There, relative paths begin at the project's directory.
    pub(super) fn volumes(&self, here: &Path, model: &Model) -> Vec<String> {
        let in_file = |volume: &String| {
            // On Windows, a path that begins with `/` is the node's.
            let is_path = |source: &str| is_local(source) || (source.starts_with('/') && !cfg!(windows));
            let Some((source, rest)) = split_source(volume) else { return volume.clone() };
            if !is_path(source) {
                return format!("{}:{rest}", model.volume_key(source).unwrap_or(source));
            }
            let source: PathBuf = here.join(source).components().collect();
            match source.strip_prefix(model.directory()) {
                Ok(relative) => format!("./{}:{rest}", relative.display()),
                Err(_) => format!("{}:{rest}", source.display()),
            }
        };
        self.volume.iter().map(in_file).collect()
    }

    /// Returns an override file with these changes.
    pub(super) fn file(
        &self,
        files: &ComposeFiles,
        model: &Model,
        service: &ServiceSummary,
        command: &[String],
    ) -> Result<Value, CliError> {
        let volumes = self.volumes(&files.request.working_directory, model);
        // Another entrypoint doesn't get the arguments of the service's own.
        let has_command = !command.is_empty() || self.entrypoint.is_some();
        let keys = [
            ("command", has_command.then(|| json!(command))),
            ("entrypoint", self.entrypoint.as_ref().map(|words| json!(words))),
            ("environment", Some(self.environment(files, model)?.into())),
            ("user", self.user.as_ref().map(|user| json!(user))),
            ("working_dir", self.workdir.as_ref().map(|path| json!(path))),
            ("volumes", Some(json!(volumes))),
            ("cap_add", Some(json!(self.cap_add))),
        ];
        let keys: Map<_, _> =
            keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
        let named: Map<_, _> = undeclared(model, &volumes)
            .into_iter()
            .map(|name| (name.to_owned(), json!({"name": name})))
            .collect();
        Ok(json!({"services": {&service.key: keys}, "volumes": named}))
    }

    fn environment(&self, files: &ComposeFiles, model: &Model) -> Result<Map<String, Value>, CliError> {
        let mut all = Map::new();
        for path in &self.env_from_file {
            let (variables, _) = mill_compose::read_variables(&files.request, path, &files.disk)
                .map_err(|findings| files.wrong(findings))?;
            all.extend(variables.into_iter().map(|(name, value)| (name, value.into())));
        }
        for text in &self.env {
            if let Some((name, value)) = text.split_once('=') {
                all.insert(name.to_owned(), value.into());
            } else if let Some(value) = files.request.variables.get(text) {
                all.insert(text.clone(), value.as_str().into());
            } else if model.variables().contains_key(text) {
                // The conversion fills it in, and keeps a password secret.
                all.insert(text.clone(), Value::Null);
            }
        }
        Ok(all)
    }
}

/// From a remote client such a path would become a volume, and a script would find no output in its directory.
pub(super) fn refuse_writable_paths(volumes: &[String]) -> Result<(), CliError> {
    let is_written_here = |volume: &&String| {
        let parts = volume_parts(volume);
        let is_read_only = parts.get(2).is_some_and(|flags| flags.split(',').any(|flag| flag == "ro"));
        parts.first().is_some_and(|source| is_local(source)) && !is_read_only
    };
    match volumes.iter().find(is_written_here) {
        Some(volume) => Err(CliError::usage(format!("`-v {volume}` can't be written from here"))
            .because("the container runs on a node, and can't write to this machine")
            .hint("add `:ro` to upload it, or write the result to stdout")),
        None => Ok(()),
    }
}

/// Returns true for a relative path, and for one with a drive of Windows.
fn is_local(source: &str) -> bool {
    source.starts_with('.') || source.contains(':')
}

/// Splits a volume into its source and the rest. `None` if it has no source.
fn split_source(volume: &str) -> Option<(&str, &str)> {
    let source = *volume_parts(volume).first()?;
    Some((source, volume.strip_prefix(source)?.strip_prefix(':')?))
}

/// Under Docker, such a name would be that project's data. Here it would be a new volume, and a backup of it would be empty.
pub(super) async fn refuse_foreign_volumes(
    api: &Api,
    model: &Model,
    volumes: &[String],
) -> Result<(), CliError> {
    for name in undeclared(model, volumes) {
        let (own, others): (Vec<_>, Vec<_>) = api
            .volumes()
            .await?
            .into_iter()
            .filter(|it| {
                !it.deleted
                    && [it.name.to_string(), format!("{}-{}", it.project, it.name)].contains(&in_mill(name))
            })
            .partition(|it| Some(&it.project) == model.project().as_ref());
        if let ([], [other, ..]) = (own.as_slice(), others.as_slice()) {
            return Err(CliError::new(
                Exit::Refused,
                format!("`{name}` is the volume {} of another project", other.id()),
            )
            .because("projects don't share volumes")
            .hint(format!(
                "run the command in the project {}, or declare a volume of this name in the file",
                other.project
            )));
        }
    }
    Ok(())
}

/// Lists the named volumes that the file doesn't have.
fn undeclared<'a>(model: &Model, volumes: &'a [String]) -> Vec<&'a str> {
    let sources = volumes.iter().filter_map(|volume| Some(split_source(volume)?.0));
    sources
        .filter(|source| {
            !is_local(source) && !source.starts_with(['/', '~']) && model.volume_key(source).is_none()
        })
        .collect()
}
