//! Implements the `mill run` command.

use std::ffi::OsString;

use clap::{Args, Command};
use mill_api::Api;
use mill_api::allocs::WorkloadKind;
use mill_api::tasks::SpawnRequest;
use mill_model::image::ImageError;
use mill_model::{ImageRef, ProjectName, WorkloadName};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::interactive::attach;
use crate::interactive::exec::task_input::InputMode;
use crate::interactive::tasks::{ChangeArgs, announce, begin, spawned};
use crate::source::run_target::{self, LocalProject};
use crate::ui::Ui;

/// Run a one-off task in a new container
///
/// Streams the container's stdout and stderr unchanged; a slow reader blocks the container instead of losing output.
/// Returns the container's exit code, or 125 if Mill itself fails. Piped or redirected stdin is forwarded, and `-it`
/// allocates a TTY.
///
/// Ctrl-C stops the task, and a second Ctrl-C exits without waiting. The task appears in `mill ps` and is never
/// restarted.
#[derive(Debug, Args)]
#[command(
    mut_arg("environment", crate::connection::long_environment),
    after_help = "Examples:\n  mill run alpine -- echo hello\n  mill run -p shop -e TOKEN='${secret(api.token)}' example.com/report:v2 > report.csv\n  mill run --detach --timeout 6h registry.example.com/import:v3"
)]
pub(crate) struct RunArgs {
    /// Image or deployed service to run. The task inherits a service's settings, except its ports and unshared volumes.
    /// If an image has the same name as a service, add a tag: `redis:latest`
    #[arg(value_name = "IMAGE", value_parser = parse_target)]
    image: (String, ImageRef),

    /// Override the image's command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    command: Vec<String>,

    /// Run in the background and print the task ID
    #[arg(short, long)]
    detach: bool,

    /// Forward stdin even if it is a terminal
    #[arg(short, long, conflicts_with = "detach")]
    interactive: bool,

    /// Allocate a TTY and forward stdin. Like `-i`, this must come before the image
    #[arg(short, long, conflicts_with = "detach")]
    tty: bool,

    /// Project to run the task in. The task uses this project's secrets, and you need permission to deploy the project
    /// [default: default]
    #[arg(short, long, value_name = "PROJECT", value_parser = crate::source::names::parse_project)]
    project: Option<ProjectName>,

    /// Task name (default: the image's name)
    #[arg(long, value_name = "NAME")]
    name: Option<WorkloadName>,

    #[command(flatten)]
    changes: ChangeArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &RunArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    if args.detach {
        let request = request(api, invocation, args).await?;
        announce(ui, &request, false)?;
        let task = begin(ui, api, &request).await?;
        return spawned(ui, &task);
    }
    let input = if args.tty {
        InputMode::Terminal
    } else if args.interactive {
        InputMode::Pipe
    } else {
        InputMode::detect()
    };
    let attached = async {
        let request = input.apply(request(api, invocation, args).await?);
        announce(ui, &request, true)?;
        let task = begin(ui, api, &request).await?;
        attach::to_the_end(ui, api, task, input).await
    };
    attached.await.map_err(attach::of_mill)
}

/// Inserts `--` before an `-i` or `-t` that follows the image, because `mill run nginx -t` means the flag of nginx.
pub(crate) fn separate_program_flags(mut words: Vec<OsString>, program: &Command) -> Vec<OsString> {
    if words.get(1).is_none_or(|command| command != "run") {
        return words;
    }
    let is_input_flag =
        |word: &str| ["-i", "-t", "--interactive", "--tty"].iter().any(|flag| word.starts_with(flag));
    let begins_command = |at: usize| {
        let matches = program.clone().try_get_matches_from(words.iter().take(at));
        matches.is_ok_and(|all| all.subcommand().is_some_and(|(_, run)| !run.contains_id("command")))
    };
    let mut options = words.iter().take_while(|word| *word != "--").enumerate();
    if let Some((at, _)) =
        options.find(|(at, word)| word.to_str().is_some_and(is_input_flag) && begins_command(*at))
    {
        words.insert(at, "--".into());
    }
    words
}

async fn request(api: &Api, invocation: &Invocation, args: &RunArgs) -> Result<SpawnRequest, CliError> {
    let (typed, image) = &args.image;
    let project = invocation.project(args.project.as_ref());
    let request = SpawnRequest {
        project: project.cloned(),
        name: args.name.clone(),
        ..args.changes.request(&args.command)
    };
    let here = LocalProject::read(invocation, typed);
    let deployed = if typed.contains(':') { vec![] } else { api.services().await? };
    let Some(service) = run_target::find_service(typed, project, &here, deployed)? else {
        return Ok(SpawnRequest { image: Some(image.clone()), ..request });
    };
    let (project, name) = (Some(service.workload.project), Some(service.workload.name));
    Ok(match service.kind {
        WorkloadKind::Service => SpawnRequest { project, service: name, ..request },
        WorkloadKind::Task => SpawnRequest { project, task: name, ..request },
    })
}

/// Keeps the text: `redis` may be a service, `redis:latest` isn't.
fn parse_target(text: &str) -> Result<(String, ImageRef), ImageError> {
    Ok((text.to_owned(), text.parse()?))
}

#[cfg(test)]
mod tests {
    use crate::{Command, parse};

    #[test]
    fn input_flags_after_the_image_belong_to_the_program() {
        for (line, tty, command) in [
            ("mill run -it db sh -i", true, "sh -i"),
            ("mill run nginx -t", false, "-t"),
            ("mill run -t ffmpeg -m 1G -i in", true, "-i in"),
            ("mill run nginx -- -t", false, "-t"),
        ] {
            let Command::Run(args) = *parse(line.split(' ')).unwrap().command else { panic!("{line}") };
            assert_eq!((args.tty, args.command.join(" ").as_str()), (tty, command), "{line}");
        }
    }
}
