//! Finds the Compose files of a directory.

use std::path::{Path, PathBuf};

use mill_model::choices::DeployChoices;

use crate::load::Loader;
use crate::normalize::flag;
use crate::report::Report;
use crate::{Environment, Files, PathKind, Request, Variables, paths};

/// The names of a Compose file. The first that exists is taken.
pub const FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];

impl Request {
    /// Returns the files that were named, else those of `COMPOSE_FILE`, else those of the nearest directory that has any.
    pub fn find_files(&self, files: &dyn Files) -> Vec<PathBuf> {
        let here = &self.working_directory;
        if !self.files.is_empty() {
            return self.files.iter().map(|file| paths::absolute(file, here)).collect();
        }
        // Errors in the variables are reported when the project is read.
        let variables = if self.lacks_env_file() {
            Ok(self.variables.clone())
        } else {
            Loader::new(files, &mut Report::new(here)).variables(&self.variables, &self.env_files(), here)
        };
        let variables = variables.as_ref().unwrap_or(&self.variables);
        if let Some(named) = variables.get("COMPOSE_FILE").filter(|named| !named.is_empty()) {
            let separator = variables.get("COMPOSE_PATH_SEPARATOR").filter(|text| !text.is_empty());
            return named
                .split(separator.map_or(if cfg!(windows) { ";" } else { ":" }, String::as_str))
                .map(|file| paths::absolute(file, here))
                .collect();
        }
        let first = |directory: &Path, names: [&str; 4]| {
            names
                .into_iter()
                .map(|name| directory.join(name))
                .find(|path| files.kind(path) != PathKind::Missing)
        };
        let start = self
            .project_directory
            .as_ref()
            .map_or_else(|| here.clone(), |named| paths::absolute(named, here));
        let found = start.ancestors().find_map(|directory| Some((directory, first(directory, FILE_NAMES)?)));
        found.map_or(vec![], |(directory, file)| {
            [file].into_iter().chain(first(directory, OVERRIDE_NAMES)).collect()
        })
    }

    /// Returns the override file that is read though the command line doesn't name it, unless an environment is selected.
    pub fn automatic_override(&self, files: &dyn Files) -> Option<PathBuf> {
        self.find_files(files)
            .into_iter()
            .skip(1)
            .find(|file| is_override(file))
            .filter(|_| self.files.is_empty())
    }

    /// Returns the request with the files of an environment, and with further variables below the shell's.
    pub(crate) fn refined(
        &self,
        files: &dyn Files,
        environment: Option<&Environment>,
        overlay: &Variables,
    ) -> Self {
        let choices = self.choices();
        let mut refined = Self {
            variables: Variables::new(),
            skips_env_file: choices.skips_env_file && self.env_files().is_empty(),
            ..self.clone()
        };
        if let Some(environment) = environment {
            let skipped = self.automatic_override(files);
            refined.files = self.find_files(files);
            refined.files.retain(|file| Some(file) != skipped.as_ref() && !environment.files.contains(file));
            refined.files.extend(environment.files.iter().cloned());
            let domain = self.domains.as_ref().unwrap_or(&environment.domains).first();
            refined.variables.insert("MILL_ENV".to_owned(), environment.name.clone());
            refined.variables.extend(domain.map(|domain| ("MILL_DOMAIN".to_owned(), domain.host.clone())));
        }
        refined.variables.extend(overlay.clone().into_iter().chain(self.variables.clone()));
        if choices.skips_override
            && let Some(skipped) = refined.automatic_override(files)
        {
            refined.files = refined.find_files(files);
            refined.files.retain(|file| *file != skipped);
        }
        refined
    }

    pub(crate) fn choices(&self) -> DeployChoices {
        self.deployed.choices.clone().unwrap_or_default()
    }

    /// Returns true if the command line names an override file.
    pub fn names_override(&self) -> bool {
        self.files.iter().any(|file| is_override(file))
    }

    /// Returns the files of `--env-file`, else those of `COMPOSE_ENV_FILES`.
    pub fn env_files(&self) -> Vec<PathBuf> {
        let mut named: Vec<&Path> = self.env_files.iter().map(PathBuf::as_path).collect();
        if named.is_empty()
            && let Some(list) = self.variables.get("COMPOSE_ENV_FILES")
        {
            named.extend(list.split(',').filter(|name| !name.is_empty()).map(Path::new));
        }
        named.into_iter().map(|file| paths::absolute(file, &self.working_directory)).collect()
    }

    /// Returns true if no variables are read from a file.
    pub(crate) fn lacks_env_file(&self) -> bool {
        let is_disabled = self
            .variables
            .get("COMPOSE_DISABLE_ENV_FILE")
            .is_some_and(|value| value == "1" || flag(value) == Some(true));
        self.skips_env_file || is_disabled && self.env_files().is_empty()
    }
}

/// Returns true if a text is a Compose file rather than a config of Mill, in which no line begins like this.
pub fn is_compose(text: &str) -> bool {
    let text = text.trim_start_matches('\u{FEFF}');
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_key = |line: &str| line.split([' ', '\t']).next().is_some_and(|word| word.ends_with(':'));
    lines
        .next()
        .is_some_and(|first| first.starts_with(['#', '{', '%']) || first.starts_with("---") || is_key(first))
}

fn is_override(path: &Path) -> bool {
    OVERRIDE_NAMES.iter().any(|name| path.ends_with(name))
}
