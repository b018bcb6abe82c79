//! Provides a usage example of each command.

use super::Example;

/// The examples of a command, `["mill", "logs"]`.
pub(super) fn of(path: &[&str]) -> &'static [Example] {
    let path = path.get(1..).unwrap_or_default().join(" ");
    let mut all = EXAMPLES
        .iter()
        .chain(super::compose_examples::EXAMPLES)
        .chain(super::env_examples::EXAMPLES)
        .chain(super::volume_examples::EXAMPLES);
    all.find(|(command, _)| *command == path).map_or(&[], |(_, examples)| examples)
}

const EXAMPLES: [(&str, &[Example]); 132] = [
    (
        "",
        &[
            ("mill dev", "Run a single-node development cluster in the foreground."),
            ("mill deploy -f shop.kdl", "Deploy the project defined in shop.kdl."),
            ("mill status", "Show a cluster overview."),
        ],
    ),
    (
        "up",
        &[
            ("mill up", "Deploy compose.yaml from the current directory."),
            ("mill up --domain shop.example.com", "Also serve its web service at this name, with HTTPS."),
            ("mill up --env pr-42 --like staging --expires 7d", "Deploy a temporary copy of staging."),
            ("mill up --rehearse", "Try the deploy on the latest backups, in a sealed copy."),
            (
                "mill up web --profile debug",
                "Deploy only web and its dependencies, with the debug profile enabled.",
            ),
        ],
    ),
    ("down", &[("mill down", "Remove the current directory's project and keep its volumes.")]),
    ("stop", &[("mill stop worker", "Stop worker until `mill start` or the next deploy.")]),
    ("start", &[("mill start worker", "Start the stopped service.")]),
    ("compose", &[("mill compose -f prod.yaml up -d", "Deploy prod.yaml, as `docker compose` would.")]),
    (
        "compose convert",
        &[("mill compose convert -o mill.kdl", "Write a mill.kdl that replaces the Compose file.")],
    ),
    ("compose config", &[("mill compose config", "Print the merged files with variables interpolated.")]),
    ("image", &[("mill image list", "List the images stored in the cluster.")]),
    (
        "image push",
        &[("mill image push web:v2 shop/web:v2", "Upload a local Docker image as mill.local/shop/web:v2.")],
    ),
    ("image list", &[("mill image list", "List each version, its nodes and the services that use it.")]),
    ("image delete", &[("mill image delete shop/web:v1", "Delete one version.")]),
    ("plan", &[("mill plan -f shop.kdl", "Preview the changes and placement of a deploy.")]),
    (
        "deploy",
        &[
            ("mill deploy", "Deploy mill.kdl from the current directory."),
            (
                "mill deploy --image web=registry.example.com/web:v2",
                "Deploy a new image without editing the file.",
            ),
            ("mill deploy --attach 14", "Follow the progress of deploy 14."),
            ("mill deploy --cancel 14", "Cancel deploy 14 and roll back its changes."),
        ],
    ),
    ("promote", &[("mill promote shop", "Promote the canaries and replace the old replicas.")]),
    ("debug", &[("mill debug web", "Open a shell with ps, netstat, wget and vi in a replica of web.")]),
    ("port-forward", &[("mill port-forward db 15432:5432", "Forward 127.0.0.1:15432 to the database.")]),
    ("rollback", &[("mill rollback shop --to 12", "Roll back to the config and images of deploy 12.")]),
    (
        "history",
        &[
            ("mill history shop", "List the project's recent deploys."),
            ("mill history --diff 14", "Show the commit of deploy 14 and its changes."),
        ],
    ),
    (
        "maintenance",
        &[("mill maintenance on", "Serve the default page for the current directory's project.")],
    ),
    (
        "maintenance on",
        &[(
            "mill maintenance on shop --page closed.html --allow 192.0.2.7",
            "Serve a page to all but one address.",
        )],
    ),
    ("maintenance off", &[("mill maintenance off shop", "Let requests reach the project again.")]),
    ("scale", &[("mill scale web 3", "Run three replicas until the next deploy.")]),
    ("restart", &[("mill restart web", "Restart the replicas one at a time.")]),
    ("undeploy", &[("mill undeploy shop --yes", "Remove the project without a confirmation prompt.")]),
    ("secret", &[("mill secret list", "List secrets and the services that use them.")]),
    (
        "secret set",
        &[
            ("mill secret set db.password", "Enter the value at a hidden prompt."),
            (
                "pwgen 32 1 | tr -d '[:space:]' | mill secret set db.password - --roll",
                "Set a random value and roll it out.",
            ),
        ],
    ),
    ("secret get", &[("mill secret get db.password", "Print the value.")]),
    ("secret list", &[("mill secret list", "List secrets and the services that use them.")]),
    ("secret history", &[("mill secret history db.password", "List the versions and where each is used.")]),
    ("secret roll", &[("mill secret roll db.password", "Roll out the latest version.")]),
    ("secret erase", &[("mill secret erase shop/db.password", "Erase what is kept of it for backups.")]),
    ("secret delete", &[("mill secret delete db.password", "Delete the secret if it is unused.")]),
    (
        "run",
        &[
            ("mill run alpine -- echo hello", "Run a command and show its output."),
            (
                "mill run --detach --timeout 6h registry.example.com/import:v3",
                "Run a task in the background.",
            ),
        ],
    ),
    (
        "spawn",
        &[
            ("mill spawn migrate", "Run the deployed task migrate once."),
            ("mill spawn shop/migrate --wait -- --to v2", "Override the arguments and wait for the task."),
        ],
    ),
    ("ps", &[("mill ps --all", "List all retained tasks with their exit codes.")]),
    ("kill", &[("mill kill migrate-7k2f", "Send the stop signal, then SIGKILL after the grace period.")]),
    ("status", &[("mill status", "Show a cluster overview.")]),
    ("services", &[("mill services --json | jq -r '.[].name'", "Print only the service names.")]),
    (
        "allocs",
        &[
            ("mill allocs web", "List the replicas of a service."),
            ("mill allocs --all", "Include allocs that have ended, with the reason."),
        ],
    ),
    (
        "rebalance",
        &[
            ("mill rebalance --plan", "Preview which replicas would move."),
            ("mill rebalance", "Move the replicas one at a time."),
        ],
    ),
    ("settings", &[("mill settings placement=pack", "Fill each node before using the next.")]),
    ("nodes", &[("mill nodes", "List nodes with their capacity and reservations.")]),
    (
        "drain",
        &[
            ("mill drain node-2", "Drain a node before shutting it down."),
            ("mill drain node-2 --deadline 10m", "Fail if the drain takes more than ten minutes."),
        ],
    ),
    ("resume", &[("mill resume node-2", "Allow scheduling on the node again.")]),
    ("remove", &[("mill remove node-2", "Remove the node permanently.")]),
    (
        "adopt",
        &[
            ("mill adopt shop --dry-run", "Show what an adoption of Docker's project shop would do."),
            ("mill adopt shop", "Take it over, with its images and data."),
            ("mill adopt edge shop blog", "Take over a proxy and the projects behind it, in one switch."),
            ("mill adopt --undo shop", "Return the project to Docker, with its present data."),
        ],
    ),
    ("reboot", &[("mill reboot --all", "Reboot every node, one at a time.")]),
    ("upgrade", &[("mill upgrade", "Bring all nodes to this client's release.")]),
    ("node add", &[("mill node add root@203.0.113.4", "Install Mill on a machine and join it.")]),
    ("leave", &[("mill leave", "Drain this node and leave the cluster.")]),
    ("backup", &[("mill backup create /backups/", "Prompt for a passphrase and back up the cluster state.")]),
    (
        "backup create",
        &[(
            "mill backup create /backups/ --keep 14 --passphrase-file /etc/mill/passphrase",
            "Back up without a prompt, as from cron, and keep the last 14 files.",
        )],
    ),
    (
        "backup restore",
        &[
            ("mill backup restore --store /mnt/backups --all", "Restore everything after losing all nodes."),
            ("mill backup restore --store /mnt/backups --rehearse", "Test that on a spare machine."),
            (
                "mill backup restore /backups/mill-c0ffee12-2026-11-21T03-00-00.backup",
                "Restore the cluster state from a file.",
            ),
        ],
    ),
    ("backup dismiss", &[("mill backup dismiss shop/queue", "Accept that the volume has become small.")]),
    ("backup schedule", &[("mill backup schedule nightly --keep 30", "Keep a month of nightly backups.")]),
    ("recover", &[("mill recover", "Restore quorum on the only surviving node.")]),
    ("node", &[("mill node label node-2 zone=b", "Set a label for use in `place` constraints.")]),
    ("node list", &[("mill node list", "The same as `mill nodes`.")]),
    ("node remove", &[("mill node remove node-3", "The same as `mill remove node-3`.")]),
    (
        "node label",
        &[
            ("mill node label node-2 zone=b disk=ssd", "Set or overwrite two labels."),
            ("mill node label node-2 zone=c disk-", "Change one label and remove another."),
        ],
    ),
    (
        "inspect",
        &[
            ("mill inspect web", "Show a service with its config and replicas."),
            ("mill inspect '#14'", "Show a deploy. The quotes keep the shell from reading a comment."),
            ("mill inspect secret:web", "Specify the kind when a name is ambiguous."),
        ],
    ),
    ("why", &[("mill why web", "Explain why web isn't healthy and suggest a fix.")]),
    (
        "logs",
        &[
            ("mill logs web -f", "Follow the logs of all replicas."),
            ("mill logs web-7k2f --previous", "Show the logs of the previous run."),
            ("mill logs web --since 10m --stream stderr", "Show stderr from the last ten minutes."),
            (
                "mill logs web --since 3d --until 2d --grep 'timeout|refused'",
                "Search the logs of an earlier day.",
            ),
        ],
    ),
    (
        "events",
        &[("mill events -f", "Follow cluster events."), ("mill events --audit", "Show the audit log.")],
    ),
    (
        "exec",
        &[
            ("mill exec web-7k2f -- sh", "Open a shell in a container."),
            ("mill exec db -- pg_dump -U postgres shop > shop.sql", "Dump a database to a local file."),
        ],
    ),
    (
        "top",
        &[
            ("mill top", "Show live resource usage. Press q to quit."),
            ("mill top --sort memory --once", "Print one table, sorted by memory."),
        ],
    ),
    ("actors", &[("mill actors --observed", "Print the actor trees with each actor's reported state.")]),
    ("mesh", &[("mill mesh --node node-2", "Show the peers of node-2 and their last handshakes.")]),
    ("actors restart", &[("mill actors restart daemon/agent/images", "Restart one actor.")]),
    (
        "login",
        &[("mill login https://10.0.0.1:4400 --name prod", "Enter a token and save the context prod.")],
    ),
    ("logout", &[("mill logout prod", "Remove the context and its saved token.")]),
    ("context", &[("mill context use prod", "Make prod the current context.")]),
    ("context list", &[("mill context list", "List saved contexts.")]),
    ("context use", &[("mill context use prod", "Make prod the current context.")]),
    ("context show", &[("mill context show prod", "Show the context's address and trusted CA.")]),
    ("context remove", &[("mill context remove prod", "Remove the context and its saved token.")]),
    ("token", &[("mill token list", "List tokens and their roles.")]),
    (
        "token create",
        &[
            (
                "mill token create --role deployer --project shop --expires 90d --name ci",
                "Create a project-scoped token for CI.",
            ),
            (
                "mill token create --join --uses 1 --expires 1h",
                "Create a single-use join token, valid for an hour.",
            ),
        ],
    ),
    ("token list", &[("mill token list", "List tokens and their roles.")]),
    ("token revoke", &[("mill token revoke ci", "Revoke the token immediately.")]),
    (
        "ui",
        &[
            ("mill ui", "Open the dashboard of the current cluster."),
            ("mill ui --no-open --port 8440", "Print a link, for example for a tunnel with `ssh -L`."),
        ],
    ),
    (
        "console",
        &[
            ("mill console", "Open the problems page. Press `?` to list the keys."),
            ("mill console actors --node node-2", "Open the actors page for node-2."),
        ],
    ),
    ("notify", &[("mill notify add https://hooks.slack.com/services/…", "Send alerts to a Slack channel.")]),
    (
        "notify add",
        &[
            ("mill notify add -", "Read the URL from stdin to keep it out of the shell history."),
            (
                "mill notify add mailto:ops@example.com --smtp smtp://mail.example.com --smtp-user mill",
                "Send alerts by email. Prompts for the SMTP password.",
            ),
        ],
    ),
    (
        "ship",
        &[("mill ship set syslog+tls://logs.example.com", "Send all container logs to a syslog server.")],
    ),
    (
        "ship set",
        &[(
            "mill ship set https://otel.example.com:4318 --headers auth.txt --traces 1%",
            "Send logs and traces over OTLP.",
        )],
    ),
    ("ship show", &[("mill ship show", "Show each node's shipped lines, spans and delivery errors.")]),
    ("ship remove", &[("mill ship remove", "Stop shipping and remove the collector's address.")]),
    ("notify list", &[("mill notify list", "List receivers with their addresses redacted.")]),
    ("notify test", &[("mill notify test", "Test all receivers, and fail if any delivery fails.")]),
    ("notify remove", &[("mill notify remove slack", "Remove the receiver named slack.")]),
    ("provider", &[("mill provider set hetzner", "Use Hetzner Cloud. Prompts for a project API token.")]),
    (
        "provider set",
        &[(
            "mill provider set digitalocean --token-file token.txt",
            "Use DigitalOcean for volumes with `cloud=#true`.",
        )],
    ),
    ("provider show", &[("mill provider show", "Show the cloud server of each node.")]),
    ("provider remove", &[("mill provider remove", "Remove the provider and its token.")]),
    ("unseal", &[("mill unseal", "Enter shares until the node is unsealed.")]),
    (
        "backup store",
        &[("mill backup store set /mnt/backups", "Prompt for a passphrase and create a repository.")],
    ),
    (
        "backup store set",
        &[
            (
                "mill backup store set s3:https://s3.example.com/bucket/mill",
                "Use an S3 bucket, with credentials from the environment.",
            ),
            (
                "mill backup store set sftp:backup@nas.example.com:/srv/mill",
                "Use an SFTP server. Root on every node needs SSH access to it.",
            ),
        ],
    ),
    (
        "backup store show",
        &[("mill backup store show", "Show the store and the last backup of the cluster state.")],
    ),
    ("backup store remove", &[("mill backup store remove", "Stop all backups to the store.")]),
    ("backup list", &[("mill backup list", "List the backups of all volumes and of the cluster state.")]),
    ("backup now", &[("mill backup now", "Back up every volume, for example before an upgrade.")]),
    (
        "backup verify",
        &[("mill backup verify shop/db-data", "Read the latest backup and report the time taken.")],
    ),
    (
        "cp",
        &[
            ("mill cp db:/tmp/dump.sql .", "Copy a file from the only replica of db."),
            ("mill cp ./site/. web:/srv/www", "Copy a directory's contents into a container."),
        ],
    ),
    (
        "halt",
        &[("mill halt", "Stop all containers after stopping the daemon, on a machine without systemd.")],
    ),
    ("registry", &[("mill registry list", "List registries with stored credentials.")]),
    (
        "registry login",
        &[(
            "mill registry login registry.example.com --user puller",
            "Prompt for the password and store it encrypted.",
        )],
    ),
    ("registry logout", &[("mill registry logout registry.example.com", "Remove the stored credentials.")]),
    ("registry list", &[("mill registry list", "List registries with stored credentials.")]),
    ("domain", &[("mill domain add shop.example.com", "Point the name at all nodes that are up.")]),
    ("domain add", &[("mill domain add '*.example.com' --ttl 2m", "Manage a wildcard, with a longer TTL.")]),
    ("domain list", &[("mill domain list", "Show the addresses that each name has now.")]),
    ("domain remove", &[("mill domain remove shop.example.com", "Manage the records yourself again.")]),
    ("routes", &[("mill routes", "List hostnames and the services behind them.")]),
    ("dns", &[("mill dns db.shop", "Show the service's address and which clients may connect.")]),
    (
        "cert add",
        &[(
            "mill cert add fullchain.pem --key privkey.pem",
            "Use a custom certificate for the hosts that it covers.",
        )],
    ),
    ("cert remove", &[("mill cert remove shop.example.com", "Switch the host back to an ACME certificate.")]),
    ("cert", &[("mill cert list", "List certificates and their expiry dates.")]),
    ("cert list", &[("mill cert list", "List certificates and their expiry dates.")]),
    (
        "cert issuer",
        &[
            ("mill cert issuer", "Show the current ACME server."),
            (
                "mill cert issuer https://ca.internal/acme/directory --ca root.pem",
                "Use a private ACME server, for example for internal hostnames.",
            ),
        ],
    ),
    (
        "cert rotate-ca",
        &[("mill cert rotate-ca --keep 7d", "Rotate the CA and trust the old one for a week.")],
    ),
    (
        "join",
        &[
            ("mill join 10.0.0.1:4400", "Join the cluster. Prompts for the join token."),
            (
                "mill join 10.0.0.1 --role secondary --label zone=b",
                "Join as a node that only runs containers, in zone b.",
            ),
        ],
    ),
    (
        "init",
        &[
            (
                "mill init root@203.0.113.1 root@203.0.113.2 root@203.0.113.3",
                "Set up three machines over SSH.",
            ),
            ("mill init --advertise 10.0.0.1", "Create a cluster here and print its admin token."),
        ],
    ),
    ("dev", &[("mill dev", "Run a single-node development cluster in the foreground.")]),
    ("daemon", &[("mill daemon --log debug", "Run the daemon with debug logging.")]),
    ("plane", &[("mill plane", "Run the data plane, as mill-plane.service does.")]),
    ("doctor", &[("mill doctor", "Check this machine for problems.")]),
    ("clean", &[("mill clean --data", "Remove Mill's containers and data after stopping the node.")]),
    ("package", &[("mill package mill.deb", "Write a package for `apt-get install ./mill.deb`.")]),
    ("version", &[("mill version", "Show the versions of the client and the server.")]),
    (
        "completions",
        &[("mill completions bash > /etc/bash_completion.d/mill", "Install Bash completions for all users.")],
    ),
];

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory as _, Parser as _};

    use super::*;
    use crate::Cli;

    fn commands(command: &Command, path: &str, into: &mut Vec<String>) {
        into.push(path.to_owned());
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            commands(sub, format!("{path} {}", sub.get_name()).trim_start(), into);
        }
    }

    #[test]
    fn every_command_has_examples_that_are_read_as_it() {
        let mut all = vec![];
        commands(&Cli::command(), "", &mut all);
        for command in &all {
            let examples = of(&["mill", command]);
            assert!(!examples.is_empty(), "`{command}` has no example");
            for (line, does) in examples {
                let line = line.split(" | mill").last().map_or((*line).to_owned(), |last| {
                    match line.contains(" | mill") {
                        true => format!("mill{last}"),
                        false => last.to_owned(),
                    }
                });
                let words = line.split(['|', '>']).next().unwrap().split_whitespace();
                let read = Cli::try_parse_from(words);
                assert!(read.is_ok(), "{line}: {}", read.unwrap_err());
                assert!(line.starts_with(&format!("mill {command}")), "{line} isn't {command}");
                assert!(does.ends_with('.'), "{does}");
            }
        }
    }
}
