//! Selects the environment and the pinned context of a command, before it runs.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command, CommandFactory as _};
use mill_api::names::in_mill;
use mill_compose::{EnvironmentRequest, Environments, Findings};
use mill_config::Code;
use mill_model::names::check_label;

use crate::Cli;
use crate::connection::invocation::{Invocation, Selection};
use crate::connection::shell::Shell;
use crate::error::CliError;
use crate::source::ComposeFiles;
use crate::ui::hints::MACHINE_COMMANDS;

/// A command line that was parsed.
pub(crate) struct CommandLine {
    pub(crate) words: Vec<OsString>,
    pub(crate) matches: ArgMatches,
}

impl CommandLine {
    /// Returns the words that name the command, such as `volume list`.
    pub(crate) fn path(&self) -> Vec<&str> {
        self.levels().filter_map(ArgMatches::subcommand_name).collect()
    }

    fn levels(&self) -> impl Iterator<Item = &ArgMatches> {
        std::iter::successors(Some(&self.matches), |outer| Some(outer.subcommand()?.1))
    }

    fn values(&self, id: &str) -> Vec<OsString> {
        let given = self.levels().filter_map(|matches| matches.try_get_raw(id).ok().flatten());
        given.flatten().map(OsString::from).collect()
    }

    pub(crate) fn value(&self, id: &str) -> Option<String> {
        Some(self.values(id).pop()?.to_string_lossy().into_owned())
    }

    /// Returns true if the command, or one above it, has an argument that `is_meant` selects.
    fn takes(&self, is_meant: impl Fn(&clap::Arg) -> bool) -> bool {
        let program = Cli::command();
        let mut command: &Command = &program;
        self.path().iter().any(|name| {
            command = command.find_subcommand(name).unwrap_or(command);
            command.get_arguments().any(&is_meant)
        })
    }

    fn reads_files(&self) -> bool {
        self.takes(|argument| argument.get_id() == "env_files")
    }

    fn named_project(&self) -> Option<String> {
        self.value("project").or_else(|| self.value("project_option"))
    }

    /// `bare` has no selection yet.
    pub(crate) fn select(&self, bare: &Invocation) -> Result<Selection, CliError> {
        let environment =
            self.value("environment").map(|name| EnvironmentRequest { name, like: self.value("like") });
        let path = self.path();
        let is_for_machine = path.first().is_some_and(|first| MACHINE_COMMANDS.contains(first))
            || path == ["backup", "restore"];
        if is_for_machine || !self.takes(|argument| argument.get_id() == "environment") {
            return match environment {
                Some(_) => Err(CliError::usage(format!("`mill {}` has no environment", path.join(" ")))
                    .hint("remove `--env`")),
                None => Ok(Selection::default()),
            };
        }
        let environments = self.read_environments(bare, environment.clone())?;
        if !environments.projects.is_empty() {
            self.refuse_misplaced_environment(bare.shell())?;
        }
        let project = environment.as_ref().and(environments.selected.as_ref()).map(|it| it.project.clone());
        if let Some((project, named)) = project.as_ref().zip(self.named_project())
            && in_mill(&named) != project.as_str()
        {
            return Err(CliError::usage(format!("`--env` selects the project `{project}`, not `{named}`"))
                .hint("remove one of the two"));
        }
        Ok(Selection { environment, project, environments })
    }

    /// `mill exec --env staging web` would pass on an unset variable, and run in production.
    fn refuse_misplaced_environment(&self, shell: &Shell) -> Result<(), CliError> {
        let looks_like_name = |text: &&str| check_label(text).is_ok() && !shell.variables.contains_key(*text);
        let variables = self.values("env");
        let Some(name) = variables.iter().filter_map(|text| text.to_str()).find(looks_like_name) else {
            return Ok(());
        };
        let command = self.path().join(" ");
        Err(CliError::usage(format!(
            "`--env {name}` sets a container's variable here, which this shell doesn't have"
        ))
        .hint(format!("for the environment, write `mill --env {name} {command} …`")))
    }

    fn read_environments(
        &self,
        bare: &Invocation,
        asked: Option<EnvironmentRequest>,
    ) -> Result<Environments, CliError> {
        let mut files = ComposeFiles::here(bare);
        let request = &mut files.request;
        if self.reads_files() {
            request.files = self.values("files").into_iter().map(PathBuf::from).collect();
            request.env_files = self.values("env_files").into_iter().map(PathBuf::from).collect();
            request.project_directory = self.values("project_directory").pop().map(PathBuf::from);
        }
        request.project = self.named_project();
        request.environment = asked;
        let here = &request.working_directory;
        let has_config = self.path().first() != Some(&"compose") && bare.has_config_file();
        let is_compose = match request.files.as_slice() {
            [] => !has_config,
            named => named.iter().all(|file| is_compose_file(&here.join(file))),
        };
        let is_asked = request.environment.is_some();
        if !is_compose || files.first().is_none() {
            return match is_asked {
                true => Err(CliError::usage("`--env` needs a Compose file")
                    .because(
                        "environments are defined in the top-level `x-mill` of a Compose file on disk, and this command has none",
                    )
                    .hint(
                        "run the command in the project's directory, or leave out `--env` and name the environment's project, such as `shop-staging`",
                    )),
                false => Ok(Environments::default()),
            };
        }
        match mill_compose::read_environments(&files.request, &files.disk) {
            Ok(environments) => Ok(environments),
            // A file that is being edited stops no command, unless it may pin another cluster.
            Err(findings) if !is_asked && !may_select_cluster(&findings) => Ok(Environments::default()),
            Err(_) if !is_asked && bare.connection().is_explicit() => Ok(Environments::default()),
            Err(findings) => Err(CliError::usage("the cluster and the project can't be selected")
                .findings(findings)
                .hint("fix the errors above; nothing was changed")),
        }
    }
}

/// Returns false for a config file, and for a pipe, which can be read only once.
fn is_compose_file(path: &Path) -> bool {
    let is_yaml = path.extension().is_some_and(|ending| ending == "yaml" || ending == "yml");
    path.is_file()
        && (is_yaml
            || crate::connection::text_file::read_text(path)
                .is_ok_and(|text| mill_compose::is_compose(&text)))
}

fn may_select_cluster(findings: &Findings) -> bool {
    let has_misspelled_key =
        findings.diagnostics.list.iter().any(|finding| finding.code == Code::UnknownField);
    has_misspelled_key || findings.texts.values().any(|text| may_pin_context(text))
}

fn may_pin_context(text: &str) -> bool {
    let mut settings = text.lines().skip_while(|line| !line.starts_with("x-mill"));
    let first = settings.next();
    let block = settings.take_while(|line| !line.starts_with(char::is_alphabetic));
    first.into_iter().chain(block).any(|line| line.contains("context"))
}

#[cfg(test)]
mod tests {
    use mill_model::ProjectName;

    use super::*;
    use crate::app::leading_options;
    use crate::parse;

    const COMPOSE: &str =
        "name: notes\nx-mill:\n  context: prod\n  environments: {staging: {context: test}}\nservices: {}";

    /// Returns the pinned context and the environment's project, or the error.
    fn selected(file: (&str, &str), typed: &str) -> String {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(file.0), file.1).unwrap();
        let shell = Invocation::in_directory(directory.path()).shell().clone();
        let words = format!("mill {typed}").split(' ').map(OsString::from).collect();
        match parse(leading_options::move_behind_command(words, &Cli::command())).unwrap().resolve(shell) {
            Ok(invocation) => {
                let context = invocation.environments().context.as_deref().unwrap_or("-");
                format!("{context} {}", invocation.project(None).map_or("-", ProjectName::as_str))
            }
            Err(error) => error.message,
        }
    }

    #[test]
    fn environment_gives_each_command_its_context_and_its_project() {
        for (typed, expected) in [
            ("nodes", "prod -"),
            ("up --env staging", "test notes-staging"),
            ("down -p notes-staging", "test -"),
            ("rollback notes-staging", "test -"),
            ("restart web --env staging", "test notes-staging"),
            ("secret set --env pr-1 KEY", "prod notes-pr-1"),
            ("--env staging run web --env A=1", "test notes-staging"),
            ("--env staging compose ps", "test notes-staging"),
            ("exec --env A=1 web -- sh", "prod -"),
            ("token create --role admin --env staging", "test notes-staging"),
            (
                "exec --env staging web -- sh",
                "`--env staging` sets a container's variable here, which this shell doesn't have",
            ),
            ("init root@host", "- -"),
            ("down --env staging -p notes", "`--env` selects the project `notes-staging`, not `notes`"),
            ("leave --env staging", "`mill leave` has no environment"),
        ] {
            assert_eq!(selected(("compose.yaml", COMPOSE), typed), expected);
        }
    }

    #[test]
    fn broken_file_stops_a_command_only_if_it_may_pin_its_cluster() {
        let pinning = format!("{COMPOSE}\n[");
        for (file, typed, expected) in [
            (("compose.yaml", "x-mill: {}\nservices: {web: {build: {context: ["), "nodes", "- -"),
            (("compose.yaml", &pinning), "nodes", "the cluster and the project can't be selected"),
            (("compose.yaml", &pinning), "nodes --context a", "- -"),
            (
                ("compose.yaml", "x-mill:\n  context:prod\nservices: {}"),
                "down",
                "the cluster and the project can't be selected",
            ),
            (("mill.kdl", ""), "deploy --env staging", "`--env` needs a Compose file"),
        ] {
            assert_eq!(selected(file, typed), expected);
        }
    }
}
