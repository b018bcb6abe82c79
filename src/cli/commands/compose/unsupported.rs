//! Explains the commands of Docker Compose that Mill doesn't have.

use crate::error::CliError;

/// Names, the reason, and what to do instead.
const COMMANDS: [(&[&str], &str, &str); 6] = [
    (
        &["pause", "unpause"],
        "Mill resumes every frozen container, so that a failed backup can't leave a service stopped",
        "use `stop` and `start`; for a consistent copy of volumes, use `mill backup`",
    ),
    (
        &["commit", "export"],
        "a container's files are on its node, and this machine has no store for them",
        "`mill compose cp SERVICE:PATH -` writes a directory as a tar archive",
    ),
    (&["attach"], "Mill can't attach to a service's stdin", "use `logs -f` or `exec`"),
    (&["stats"], "Mill reports resource usage for the whole cluster", "use `mill top`"),
    (&["volumes"], "volumes belong to the cluster", "use `mill volume list`"),
    (&["watch", "publish", "bridge"], "it doesn't act on a cluster", "run it with Docker Compose"),
];

pub(crate) fn explain(command: &str) -> Option<CliError> {
    let (_, reason, hint) = COMMANDS.iter().find(|(names, ..)| names.contains(&command))?;
    Some(
        CliError::usage(format!("Compose's `{command}` command isn't supported"))
            .because(*reason)
            .hint(*hint),
    )
}
