//! Adds the current command's cluster and project options to the commands that its output suggests.
//!
//! # Why
//! After `mill up -p staging`, a pasted `mill down` would remove production (docs/reference/guarantees.md P16). Most hints are written
//! by the cluster, which doesn't know the client's options. So they are added here, to each command between backticks.

use clap::{ArgMatches, Command};

/// The ids and flags of the options that choose a cluster.
const CLUSTER_OPTIONS: [(&str, &str); 3] =
    [("context", "--context"), ("addr", "--addr"), ("socket", "--socket")];

/// The same for the options that choose a project's files.
const FILE_OPTIONS: [(&str, &str); 6] = [
    ("files", "-f"),
    ("project_directory", "--project-directory"),
    ("project", "-p"),
    ("env_files", "--env-file"),
    ("profiles", "--profile"),
    ("docker_socket", "--docker-socket"),
];

/// The same for the options that choose an environment.
const ENVIRONMENT_OPTIONS: [(&str, &str); 2] = [("environment", "--env"), ("like", "--like")];

/// Commands that act on one machine. Their hints say on which to run them.
pub(crate) const MACHINE_COMMANDS: [&str; 9] =
    ["clean", "daemon", "dev", "doctor", "init", "join", "leave", "recover", "unseal"];

/// Commands that take a project as their argument, and mean the one of the working directory without it.
const PROJECT_COMMANDS: [&str; 5] = ["history", "logs", "promote", "rollback", "undeploy"];

/// The options of a command line that select its cluster and project.
#[derive(Debug, Default, Clone)]
pub struct Scope {
    cluster: Vec<GivenOption>,
    files: Vec<GivenOption>,
    environment: Vec<GivenOption>,
    /// The context of that environment, for commands that name their project themselves.
    pin: Option<GivenOption>,
    /// Returns the definition of all commands, which says what options each takes.
    program: Option<fn() -> Command>,
}

#[derive(Debug, Clone)]
struct GivenOption {
    id: &'static str,
    flag: &'static str,
    /// Quoted for a shell.
    value: String,
}

impl Scope {
    /// The scope of a command without such options.
    pub const NONE: Self =
        Self { cluster: vec![], files: vec![], environment: vec![], pin: None, program: None };

    pub(crate) fn of(matches: &ArgMatches, program: fn() -> Command) -> Self {
        let given = |(id, flag): (&'static str, &'static str)| {
            let values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
            values.filter_map(move |value| {
                Some(GivenOption {
                    id,
                    flag,
                    value: shlex::try_quote(&value.to_string_lossy()).ok()?.into_owned(),
                })
            })
        };
        Self {
            cluster: CLUSTER_OPTIONS.into_iter().flat_map(given).collect(),
            files: FILE_OPTIONS.into_iter().flat_map(given).collect(),
            environment: ENVIRONMENT_OPTIONS.into_iter().flat_map(given).collect(),
            pin: None,
            program: Some(program),
        }
    }

    /// Adds the pinned context, if another command might select a different one.
    pub(crate) fn with_pin(&self, context: Option<&str>) -> Self {
        let is_needed = self.cluster.is_empty() && !(self.environment.is_empty() && self.files.is_empty());
        let value = context.filter(|_| is_needed).and_then(|name| shlex::try_quote(name).ok());
        let pin =
            value.map(|value| GivenOption { id: "context", flag: "--context", value: value.into_owned() });
        Self { pin, ..self.clone() }
    }

    /// Adds the file options that stand before a subcommand.
    pub(crate) fn add_files(&mut self, outer: Self) {
        self.files.splice(0..0, outer.files);
    }

    /// Returns a text whose commands act on the same cluster and project.
    pub(crate) fn qualify(&self, text: &str) -> String {
        if self.cluster.is_empty() && self.files.is_empty() && self.environment.is_empty()
            || !text.contains("`mill ")
        {
            return text.to_owned();
        }
        let Some(program) = self.program.map(|define| define()) else { return text.to_owned() };
        let mut parts = text.split("`mill ");
        let mut qualified = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            qualified.push_str("`mill ");
            match part.split_once('`') {
                Some((line, rest)) => {
                    qualified.push_str(&format!("{}`{rest}", self.complete(&program, line)));
                }
                None => qualified.push_str(part),
            }
        }
        qualified
    }

    /// Inserts the options after the command's name, since its last arguments may be those of a container.
    fn complete(&self, program: &Command, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let (command, length) = find_command(program, &words);
        let (name, arguments) = words.split_at(length);
        let is_one_of = |names: &[&str]| name.first().is_some_and(|first| names.contains(first));
        let takes = |id: &str| command.get_arguments().any(|argument| argument.get_id() == id);
        let lacks_project =
            is_one_of(&PROJECT_COMMANDS) && arguments.iter().all(|word| word.starts_with('-'));
        let files = if takes("env_files") { self.files.as_slice() } else { &[] };
        let finds_project =
            lacks_project || takes("env_files") && takes("environment") && !arguments.contains(&"-p");
        let environment = if finds_project { self.environment.as_slice() } else { &[] };
        let pin = self.pin.iter().filter(|_| environment.is_empty() && files.is_empty());
        let cluster =
            self.cluster.iter().chain(pin).filter(|option| takes(option.id) && !is_one_of(&MACHINE_COMMANDS));
        let mut completed = name.to_vec();
        for option in
            files.iter().chain(environment).chain(cluster).filter(|option| !arguments.contains(&option.flag))
        {
            completed.extend([option.flag, &option.value]);
        }
        if lacks_project {
            completed.extend(
                self.files.iter().filter(|option| option.id == "project").map(|option| option.value.as_str()),
            );
        }
        completed.extend(arguments);
        completed.join(" ")
    }
}

/// Returns the command that the words begin with, and the number of words in its name.
fn find_command<'a>(program: &'a Command, words: &[&str]) -> (&'a Command, usize) {
    let mut command = program;
    let mut length = 0;
    while let Some(inner) = words.get(length).and_then(|word| command.find_subcommand(word)) {
        command = inner;
        length += 1;
    }
    (command, length)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use clap::CommandFactory as _;

    use super::*;
    use crate::{Cli, parse};

    #[test]
    fn suggested_command_repeats_the_project_the_files_and_the_context() {
        let scope =
            parse(["mill", "up", "-p", "staging", "-f", "a b.yaml", "--context", "prod"]).unwrap().scope;
        for (hint, expected) in [
            ("mill down --volumes", "mill down -f 'a b.yaml' -p staging --context prod --volumes"),
            ("mill logs -f", "mill logs --context prod staging -f"),
            ("mill volume delete shop/data", "mill volume delete --context prod shop/data"),
            ("mill exec web -- sh", "mill exec --context prod web -- sh"),
            ("mill compose convert", "mill compose convert -f 'a b.yaml' -p staging"),
            ("mill leave", "mill leave"),
        ] {
            assert_eq!(scope.qualify(&format!("try `{hint}` now")), format!("try `{expected}` now"));
            assert!(parse(shlex::split(expected).unwrap()).is_ok(), "{expected}");
        }
    }

    #[test]
    fn suggested_command_repeats_the_environment_or_its_context() {
        let scope =
            parse(["mill", "up", "--env", "pr-1", "--like", "staging"]).unwrap().scope.with_pin(Some("test"));
        for (hint, expected) in [
            ("mill down", "mill down --env pr-1 --like staging"),
            ("mill logs -f", "mill logs --env pr-1 --like staging -f"),
            ("mill rollback notes-pr-1", "mill rollback --context test notes-pr-1"),
            ("mill down -p other --purge", "mill down --context test -p other --purge"),
        ] {
            assert_eq!(scope.qualify(&format!("`{hint}`")), format!("`{expected}`"));
        }
    }

    /// Collects the lines of code below a directory, without comments and tests.
    fn collect_code(path: &Path, lines: &mut Vec<String>) {
        if path.file_stem().is_some_and(|name| name == "tests") {
            return;
        }
        for entry in fs::read_dir(path).into_iter().flatten() {
            collect_code(&entry.unwrap().path(), lines);
        }
        if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(path).unwrap();
            let code = text.lines().take_while(|line| *line != "mod tests {");
            lines.extend(code.filter(|line| !line.trim().starts_with("//")).map(str::to_owned));
        }
    }

    #[test]
    fn every_suggested_command_and_flag_exists() {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut lines = vec![];
        collect_code(&source.join(".."), &mut lines);
        collect_code(&source.join("../../actors"), &mut lines);
        let mut program = Cli::command();
        program.build();
        let hints: Vec<&str> = lines
            .iter()
            .flat_map(|line| line.split("`mill ").skip(1))
            .filter_map(|rest| Some(rest.split_once('`')?.0))
            .collect();
        assert!(hints.len() > 100, "the sources weren't found");
        for hint in
            hints.into_iter().filter(|hint| hint.starts_with(char::is_lowercase) && !hint.starts_with("help"))
        {
            let words: Vec<&str> = hint.split([' ', '{']).take_while(|word| *word != "--").collect();
            let (command, length) = find_command(&program, &words);
            assert!(!command.is_subcommand_required_set() || length == words.len(), "`mill {hint}`");
            for flag in words.iter().filter(|word| word.starts_with('-') && word.len() > 1) {
                let name = flag.trim_start_matches('-').split('=').next();
                let has_short = |short: char| command.get_arguments().any(|it| it.get_short() == Some(short));
                let exists = command.get_arguments().any(|it| it.get_long() == name)
                    || flag.chars().skip(1).all(has_short);
                assert!(exists, "`mill {hint}` has no {flag}");
            }
        }
    }

    /// `up`, `down`, `restart` and others share this output, and have different flags.
    #[test]
    fn progress_of_a_deploy_suggests_no_flag_without_its_command() {
        let mut lines = vec![];
        collect_code(&Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/follow"), &mut lines);
        assert!(!lines.is_empty());
        assert_eq!(lines.iter().find(|line| line.contains("`--")), None);
    }
}
