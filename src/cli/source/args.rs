//! Finds the config file or the Compose files that a command means.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use mill_compose::{DockerSocket, FILE_NAMES, Model, is_compose};
use mill_model::ProjectName;
use mill_model::names::VolumeName;

use super::ComposeFiles;
use super::kdl::ConfigText;
use super::names::{parse_long_project, parse_project};
use crate::connection::invocation::{FILE, Invocation};
use crate::error::CliError;

/// Options that name a project's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct SourceArgs {
    /// KDL or Compose file; `-` reads stdin. Repeat to merge Compose files in order (default: mill.kdl, or compose.yaml
    /// in the current or a parent directory)
    #[arg(short, long = "file", value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,

    /// Project name (default: the name in the file, or its directory's name). A name in mill.kdl takes precedence
    #[arg(short, long, value_name = "NAME", alias = "project-name", value_parser = ProjectSpelling::parse)]
    pub(super) project: Option<ProjectSpelling>,

    /// Directory that paths in the Compose files are relative to (default: that of the first file)
    #[arg(long, value_name = "DIR")]
    pub(super) project_directory: Option<PathBuf>,

    /// Read Compose variables from this file instead of `.env`
    #[arg(long = "env-file", value_name = "FILE")]
    pub(super) env_files: Vec<PathBuf>,

    /// Enable a Compose profile
    #[arg(long = "profile", value_name = "NAME")]
    pub(super) profiles: Vec<String>,

    /// Give services that mount Docker's socket that of the node (`mount`), run them without it (`drop-mount`), or leave them out (`drop-service`)
    #[arg(long, value_name = "CHOICE", value_parser = |word: &str| DockerSocket::from_word(word).ok_or("expected mount, drop-mount or drop-service"))]
    pub(super) docker_socket: Option<DockerSocket>,
}

/// A project's name as it was typed, and in Mill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProjectSpelling {
    typed: String,
    name: ProjectName,
}

impl ProjectSpelling {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { typed: text.to_owned(), name: parse_project(text)? })
    }

    /// Also accepts a name that Mill has to shorten. The command must then check that it isn't another project's.
    pub(crate) fn parse_long(text: &str) -> Result<Self, String> {
        Ok(Self { typed: text.to_owned(), name: parse_long_project(text)? })
    }
}

/// The part of a project that its files define.
pub(crate) struct ProjectFiles {
    pub(crate) name: ProjectName,
    /// `None` if the project was named without a file, which means all of its volumes.
    pub(crate) volumes: Option<BTreeSet<VolumeName>>,
    pub(crate) compose: Option<Model>,
}

/// The files that a command means. A pipe among them has been read.
#[derive(Clone)]
pub(crate) enum Format {
    Config(ConfigText),
    Compose(Box<ComposeFiles>),
}

impl SourceArgs {
    /// The value of `--project`.
    pub(crate) fn project(&self) -> Option<&ProjectName> {
        self.project.as_ref().map(|project| &project.name)
    }

    /// Adds the options that stand after a subcommand to those before it.
    pub(crate) fn and(&self, later: &Self) -> Self {
        Self {
            files: [&*self.files, &later.files].concat(),
            project: later.project.clone().or_else(|| self.project.clone()),
            project_directory: later.project_directory.clone().or_else(|| self.project_directory.clone()),
            env_files: [&*self.env_files, &later.env_files].concat(),
            profiles: [&*self.profiles, &later.profiles].concat(),
            docker_socket: later.docker_socket.or(self.docker_socket),
        }
    }

    pub(crate) const fn names_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Returns true if an option is set that has no meaning for a config file.
    pub(super) fn has_compose_options(&self) -> bool {
        !self.env_files.is_empty() || !self.profiles.is_empty() || self.project_directory.is_some()
    }

    /// The project that is meant where the file isn't sent; `None`: no file was named, and none is here.
    pub(crate) fn whose(&self, invocation: &Invocation) -> Result<Option<ProjectName>, CliError> {
        match self.project() {
            Some(name) => Ok(Some(name.clone())),
            None if !self.has_file(invocation) => Ok(None),
            None => match self.format(invocation)? {
                Format::Config(config) => config.project().map(Some),
                Format::Compose(files) => Ok(files.read()?.project()),
            },
        }
    }

    /// Reads the project's name, and its volumes if they are wanted. `None`: no file was named, and none is here.
    pub(crate) async fn project_files(
        &self,
        invocation: &Invocation,
        wants_volumes: bool,
    ) -> Result<Option<ProjectFiles>, CliError> {
        let whole = |name| ProjectFiles { name, volumes: None, compose: None };
        if self.files.is_empty() && (self.project.is_some() || !self.has_file(invocation)) {
            return Ok(self.project().cloned().map(whole));
        }
        match self.format(invocation)? {
            Format::Config(config) if wants_volumes => {
                let spec = config.prepare(self.project())?.1.spec;
                let name = self.project().cloned().unwrap_or_else(|| spec.name.clone());
                let named =
                    spec.containers().flat_map(|it| it.persistent_volumes()).map(|it| it.name.clone());
                let anonymous = invocation
                    .api()?
                    .project_state(&name)
                    .await?
                    .unwrap_or_default()
                    .anonymous_volumes
                    .into_iter();
                let own = anonymous
                    .filter(|(_, service)| spec.service(service).is_some())
                    .map(|(volume, _)| volume);
                Ok(Some(ProjectFiles { volumes: Some(named.chain(own).collect()), ..whole(name) }))
            }
            Format::Config(config) => {
                Ok(Some(whole(self.project().cloned().map_or_else(|| config.project(), Ok)?)))
            }
            Format::Compose(mut files) => {
                files.look_up(invocation).await?;
                let model = files.read()?;
                let volumes = Some(model.own_volumes());
                Ok(model.project().map(|name| ProjectFiles { name, volumes, compose: Some(model) }))
            }
        }
    }

    /// The Compose files that are meant, also beside a mill.kdl.
    pub(crate) fn compose_files(&self, invocation: &Invocation) -> Result<ComposeFiles, CliError> {
        let files = self.compose(invocation);
        match (self.files.is_empty(), files.first()) {
            (true, Some(_)) => Ok(files),
            (true, None) => Err(no_file("no Compose file in this directory or its parents")),
            (false, _) => match self.format(invocation)? {
                Format::Compose(files) => Ok(*files),
                Format::Config(config) => {
                    Err(CliError::usage(format!("{} isn't a Compose file", config.file))
                        .hint("`mill plan` checks a config file"))
                }
            },
        }
    }

    pub(super) fn has_file(&self, invocation: &Invocation) -> bool {
        !self.files.is_empty() || invocation.has_config_file() || self.compose(invocation).first().is_some()
    }

    pub(crate) fn format(&self, invocation: &Invocation) -> Result<Format, CliError> {
        let is_yaml =
            |path: &Path| path.extension().is_some_and(|ending| ending == "yaml" || ending == "yml");
        let mut compose = Box::new(self.compose(invocation));
        let unknown = match self.files.as_slice() {
            [] if invocation.has_config_file() => {
                return ConfigText::read(invocation, Path::new(FILE)).map(Format::Config);
            }
            [] if compose.first().is_none() => {
                return Err(no_file(&format!("there is no {FILE} and no Compose file here")));
            }
            [only] if !is_yaml(only) => Some(only),
            several => several.iter().find(|path| *path == Path::new("-")),
        };
        let Some(path) = unknown else { return Ok(Format::Compose(compose)) };
        let config = ConfigText::read(invocation, path)?;
        if self.files.len() == 1 && !is_compose(&config.text) {
            return Ok(Format::Config(config));
        }
        // A pipe can't be read again, and its paths begin here.
        if !invocation.path(path).is_file() {
            let stdin = compose.request.working_directory.join("stdin");
            compose
                .request
                .files
                .iter_mut()
                .filter(|file| *file == path)
                .for_each(|file| file.clone_from(&stdin));
            compose.disk.piped = Some((stdin, config.text));
        }
        Ok(Format::Compose(compose))
    }

    /// The Compose files with these options, which needn't exist.
    pub(crate) fn compose(&self, invocation: &Invocation) -> ComposeFiles {
        let mut files = ComposeFiles::here(invocation);
        files.request.files.clone_from(&self.files);
        files.request.env_files.clone_from(&self.env_files);
        files.request.profiles.clone_from(&self.profiles);
        files.request.project = self.project.as_ref().map(|project| project.typed.clone());
        files.request.project_directory.clone_from(&self.project_directory);
        files.request.docker_socket = self.docker_socket;
        files
    }
}

fn no_file(message: &str) -> CliError {
    CliError::usage(message)
        .because(format!("a Compose file is called {}", FILE_NAMES.join(", ")))
        .hint("`-f FILE` names another file, `-f -` reads stdin")
}
