//! Implements the `mill compose run` command.

use std::path::Path;

use clap::Args;
use mill_api::Api;
use mill_api::names::in_mill;
use mill_api::tasks::{RUN, RunRequest, Task};
use mill_compose::{ServiceSummary, volume_parts};
use serde_json::{Map, Value, json};

use super::inside::service_and_command;
use super::{Target, find_service, on_stderr, up};
use crate::adopt::{server_files, twin};
use crate::config_file::{ComposeChanges, FileArgs, Pull, PullPolicy};
use crate::error::CliError;
use crate::exec::task_input::InputMode;
use crate::exec::{terminal, variables};
use crate::image::{BuildArgs, PendingBuilds};
use crate::project::{UpOptions, links, mounts};
use crate::readiness::{self, Patience};
use crate::ui::Ui;
use crate::up::connect;
use crate::{attach, follow, spawn};

/// Run a one-off command in a new container of a service
///
/// Uses the service as the file defines it now, with its volumes and without its ports, and starts its dependencies
/// first. The service needn't be deployed. Returns the command's exit code.
#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// Service name, then the command and its arguments (default: the service's command)
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_name = "SERVICE")]
    words: Vec<String>,

    /// Run in the background and print the task ID
    #[arg(short, long)]
    detach: bool,

    /// Don't allocate a TTY
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,

    /// Don't start the service's dependencies
    #[arg(long)]
    no_deps: bool,

    /// Task name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// Policy for resolving the image's tag again
    #[arg(long, value_name = "POLICY")]
    pull: Option<PullPolicy>,

    #[command(flatten)]
    build: BuildArgs,

    #[command(flatten)]
    changes: ServiceChanges,

    /// Ignored: the container is always removed, and gets stdin and a TTY if this command has them
    #[arg(long, hide = true, short = 'i', short_aliases = ['t', 'q'], action = clap::ArgAction::Count,
        aliases = ["interactive", "tty", "quiet", "quiet-pull", "remove-orphans"])]
    rm: u8,
}

/// Options that change the service.
#[derive(Debug, Args)]
struct ServiceChanges {
    /// Set an environment variable. Without a value, pass on this shell's
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,

    /// User to run as: `user` or `user:group`, by name or ID
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,

    /// Working directory inside the container
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,

    /// Mount a volume or a path, written as in `volumes`
    #[arg(short, long, value_name = "SOURCE:TARGET[:ro]")]
    volume: Vec<String>,

    /// Override the entrypoint
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,

    /// Add a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
}

pub(super) async fn run(ui: &mut Ui<'_>, target: &Target<'_>, args: &RunArgs) -> Result<(), CliError> {
    let input = match terminal::is_one() {
        _ if args.detach => InputMode::Closed,
        true if args.no_tty => InputMode::Pipe,
        true => InputMode::Terminal,
        false => InputMode::detect(),
    };
    let (api, task) = on_stderr(ui, async |ui| Box::pin(begin(ui, target, args, input)).await).await?;
    match args.detach {
        true => spawn::spawned(ui, &task),
        false => attach::to_the_end(ui, &api, task, input).await,
    }
}

async fn begin(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    args: &RunArgs,
    input: InputMode,
) -> Result<(Api, Task), CliError> {
    let files = target.files()?;
    let (service, command) = service_and_command(&args.words);
    let service = find_service(&target.services, service)?;
    let name = args.name.as_deref().map(|name| in_mill(name).parse()).transpose();
    let name = name.map_err(|error| CliError::usage("`--name` isn't a valid name").source(&error))?;
    let volumes = args.changes.volumes(&files.request.working_directory, files.read()?.directory());
    if !target.invocation.connection().is_on_node() {
        refuse_writable_paths(&volumes)?;
    }
    let changes = ComposeChanges {
        skips_dependencies: true,
        overrides: Some(args.changes.file(service, command, &volumes)),
    };
    // A path on the command line is as deliberate as `--allow-mount`.
    let paths = volumes
        .iter()
        .filter_map(|volume| Some(volume.split_once(':')?.0))
        .filter(|source| source.starts_with('/'));
    let granted = paths
        .filter(|_| target.invocation.connection().is_on_node())
        .map(|source| format!("{}={source}", service.name));
    let mut deployment = target
        .deployment(&FileArgs::granting(granted.collect()), std::slice::from_ref(&service.key), &changes)
        .await?;
    deployment.choose_images(Pull { option: args.pull, keeps_by_default: true });
    let api = connect(ui, target.invocation, false).await?;
    deployment.require_state()?;
    target.confirm_identity(ui, false).await?;
    twin::confirm(ui, &api, &deployment, false).await?;
    // A run stores the secrets of its files.
    server_files::confirm(ui, &api, &deployment, &target.invocation.shell().directory, false).await?;
    links::confirm(ui, &api, &deployment, false).await?;
    mounts::warn_of_undeployed(ui, &deployment)?;
    let builds = PendingBuilds::find(
        ui,
        &api,
        target.invocation.shell(),
        &mut deployment,
        &args.build.reusing_latest(),
    )
    .await?;
    builds.run(ui, &api, &mut deployment).await?;
    if !args.no_deps {
        start_dependencies(ui, target, service, args).await?;
    }
    mounts::prepare(ui, &api, &deployment).await?;
    let request = RunRequest {
        kept: false,
        config: deployment.request.clone(),
        service: service.name.clone(),
        name,
        stdin: input != InputMode::Closed,
        tty: input == InputMode::Terminal,
    };
    let task = api.call(RUN, &(), &request).await.map_err(|error| deployment.refused(error))?;
    follow::say_warnings(ui, &task.warnings)?;
    Ok((api, task))
}

/// From a remote client such a path would become a volume, and a script would find no output in its directory.
fn refuse_writable_paths(volumes: &[String]) -> Result<(), CliError> {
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

async fn start_dependencies(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    service: &ServiceSummary,
    args: &RunArgs,
) -> Result<(), CliError> {
    let is_active = |key: &String| {
        let shares_profile =
            |other: &ServiceSummary| other.profiles.iter().any(|it| service.profiles.contains(it));
        find_service(&target.services, key).is_ok_and(|other| other.is_selected || shares_profile(other))
    };
    let services: Vec<String> =
        service.dependencies.iter().map(|needed| needed.key.clone()).filter(is_active).collect();
    if services.is_empty() {
        return Ok(());
    }
    let options = UpOptions::of(services, args.pull, args.build);
    let (api, _) = up::start(ui, target, &FileArgs::default(), &options, false).await?;
    wait_for_dependencies(ui, &api, target, &service.key).await
}

/// Waits for the dependencies of a service that have `condition: service_healthy`.
async fn wait_for_dependencies(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    service: &str,
) -> Result<(), CliError> {
    let dependencies =
        target.summary(&target.workload(service)?.name).into_iter().flat_map(|it| &it.dependencies);
    let healthy: Vec<_> =
        dependencies.filter(|it| it.must_be_healthy).filter_map(|it| target.workload(&it.key).ok()).collect();
    readiness::wait(ui, api, &healthy, Patience { timeout: None, fails_if_unhealthy: true }).await
}

impl ServiceChanges {
    /// Returns the mounts as a Compose file would have them. There, relative paths begin at the project's directory.
    fn volumes(&self, here: &Path, project: &Path) -> Vec<String> {
        let in_file = |volume: &String| {
            // On Windows, a path that begins with `/` is the node's.
            let is_path = |source: &str| is_local(source) || (source.starts_with('/') && !cfg!(windows));
            let Some((source, rest)) = split_source(volume).filter(|(source, _)| is_path(source)) else {
                return volume.clone();
            };
            let source: std::path::PathBuf = here.join(source).components().collect();
            match source.strip_prefix(project) {
                Ok(relative) => format!("./{}:{rest}", relative.display()),
                Err(_) => format!("{}:{rest}", source.display()),
            }
        };
        self.volume.iter().map(in_file).collect()
    }

    /// Returns an override file with these changes.
    fn file(&self, service: &ServiceSummary, command: &[String], volumes: &[String]) -> Value {
        // Another entrypoint doesn't get the arguments of the service's own.
        let has_command = !command.is_empty() || self.entrypoint.is_some();
        let keys = [
            ("command", has_command.then(|| json!(command))),
            ("entrypoint", self.entrypoint.as_ref().map(|words| json!(words))),
            ("environment", Some(json!(variables(&self.env)))),
            ("user", self.user.as_ref().map(|user| json!(user))),
            ("working_dir", self.workdir.as_ref().map(|path| json!(path))),
            ("volumes", Some(json!(volumes))),
            ("cap_add", Some(json!(self.cap_add))),
        ];
        let keys: Map<_, _> =
            keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
        let sources = volumes.iter().filter_map(|volume| Some(split_source(volume)?.0));
        let named: Map<_, _> = sources
            .filter(|source| !is_local(source) && !source.starts_with(['/', '~']))
            .map(|name| (name.to_owned(), json!({})))
            .collect();
        json!({"services": {&service.key: keys}, "volumes": named})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_client_may_mount_its_own_paths_only_read_only() {
        for (volume, is_allowed) in
            [("./out:/out", false), ("./out:/out:z", false), ("./in:/in:z,ro", true), ("data:/data", true)]
        {
            assert_eq!(refuse_writable_paths(&[volume.to_owned()]).is_ok(), is_allowed, "{volume}");
        }
    }
}
