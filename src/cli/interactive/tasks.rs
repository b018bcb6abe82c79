//! Starts one-off tasks, for `mill run`, `mill spawn` and `mill compose run`.

use std::collections::BTreeMap;

use clap::Args;
use mill_api::Api;
use mill_api::tasks::{SpawnRequest, Task};

use crate::error::CliError;
use crate::ui::Ui;

/// Options that `spawn` and `run` share.
#[derive(Debug, Default, Args)]
pub(crate) struct ChangeArgs {
    /// Set an environment variable. `${secret(NAME)}` inserts a secret, and `$$` is a literal dollar sign
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,

    /// CPU limit and reservation, in cores
    #[arg(long, value_name = "CORES")]
    cpu: Option<f64>,

    /// Memory limit and reservation, such as 512M
    #[arg(short, long, value_name = "SIZE")]
    memory: Option<String>,

    /// Stop the task and mark it failed after this duration, such as 10m (1h if no timeout is set)
    #[arg(long, value_name = "TIME")]
    timeout: Option<String>,

    /// Override the image's entrypoint
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,

    /// User to run as: `user` or `user:group`, by name or ID
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,

    /// Working directory inside the container
    #[arg(long, value_name = "PATH")]
    workdir: Option<String>,

    /// Add a Linux capability, such as NET_RAW
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl ChangeArgs {
    /// Returns the request without its target.
    pub(crate) fn request(&self, command: &[String]) -> SpawnRequest {
        SpawnRequest {
            command: (!command.is_empty()).then(|| command.to_vec()),
            entrypoint: self.entrypoint.clone().map(|program| vec![program]),
            env: self.env.iter().cloned().collect::<BTreeMap<_, _>>(),
            cpu: self.cpu,
            memory: self.memory.clone(),
            timeout: self.timeout.clone(),
            user: self.user.clone(),
            workdir: self.workdir.clone(),
            cap_add: self.cap_add.clone(),
            ..SpawnRequest::default()
        }
    }
}

/// Prints the task's cluster and project, unless a script reads the container's stderr.
pub(crate) fn announce(ui: &mut Ui<'_>, request: &SpawnRequest, is_attached: bool) -> Result<(), CliError> {
    if is_attached && ui.talk_terminal.width.is_none() {
        return Ok(());
    }
    crate::ui::target_line::announce(ui, request.project.as_ref())
}

/// Has a task run, and passes on what its user should know.
pub(crate) async fn begin(ui: &mut Ui<'_>, api: &Api, request: &SpawnRequest) -> Result<Task, CliError> {
    let task = api.spawn(request).await?;
    for warning in &task.warnings {
        ui.say(&format!("warning: {}", crate::ui::escape::line(&warning.message)))?;
    }
    Ok(task)
}

/// Its id, alone: for scripts.
pub(crate) fn spawned(ui: &mut Ui<'_>, task: &Task) -> Result<(), CliError> {
    if let (Some(reason), false) = (&task.reason, ui.json) {
        ui.say(&format!("{} waits: {reason}", task.id))?;
    }
    ui.answer(task, |task, _| format!("{}\n", task.id))
}
