//! Runs a command of a node's own `mill` over SSH, and shows its output.

use mill_local::ssh::Input;
use mill_model::NodeName;

use super::selection::{SshArgs, Target, connect_to_cluster, log_in, select};
use crate::connection::invocation::Invocation;
use crate::connection::shell::SOCKET;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, printable};

pub(crate) struct RemoteMill(Target);

impl RemoteMill {
    pub(crate) async fn connect(
        ui: &mut Ui<'_>,
        invocation: &Invocation,
        args: &SshArgs,
        node: &NodeName,
    ) -> Result<Self, CliError> {
        let (_, status) = connect_to_cluster(invocation).await?;
        let nodes = select(&status, std::slice::from_ref(node))?;
        Ok(Self(log_in(ui, invocation, args, &nodes).await?.remove(0)))
    }

    /// The output is collected on the node, so that the command outlives the connection. It fails with the command's exit code.
    pub(crate) async fn run(&self, ui: &mut Ui<'_>, words: &[&str]) -> Result<(), CliError> {
        let script = format!(
            r#"cd /; output=$(MILL_SOCKET={SOCKET} mill "$@" 2>&1 </dev/null); printf '%s\n%s\n' $? "$output""#
        );
        let output = self.0.machine.run("run `mill`", &script, words, Input::Nothing).await?;
        let mut lines = output.lines();
        let code = lines.next().and_then(|code| code.parse().ok()).unwrap_or(1);
        lines.try_for_each(|line| ui.say(&printable(line)))?;
        if code == 0 { Ok(()) } else { Err(CliError::new(Exit::Program(code), "")) }
    }
}
