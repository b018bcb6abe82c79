//! Provides a usage example of each command.

/// A line, and what it does.
type Example = (&'static str, &'static str);

/// The examples of a command, `["mill", "logs"]`.
pub(super) fn of(path: &[&str]) -> &'static [Example] {
    let path = path.get(1..).unwrap_or_default().join(" ");
    EXAMPLES.iter().find(|(command, _)| *command == path).map_or(&[], |(_, examples)| examples)
}

const EXAMPLES: [(&str, &[Example]); 125] = [
    (
        "",
        &[
            ("mill dev", "A daemon and a cluster of one machine, for trying out."),
            ("mill deploy -f shop.kdl", "Brings what runs to what the file says."),
            ("mill status", "The cluster on one page."),
        ],
    ),
    (
        "up",
        &[
            ("mill up", "Runs compose.yaml of this directory."),
            (
                "mill up web --profile debug",
                "Deploys one service with its dependencies, and leaves the others.",
            ),
        ],
    ),
    ("down", &[("mill down", "Stops the project of this directory, and keeps its data.")]),
    ("stop", &[("mill stop worker", "Stops it until `mill start` or the next deploy.")]),
    ("start", &[("mill start worker", "Brings it back.")]),
    ("compose", &[("mill compose convert", "Prints the config file that the Compose file here becomes.")]),
    (
        "compose convert",
        &[("mill compose convert -o mill.kdl", "From now on the project needs no Compose file.")],
    ),
    ("compose config", &[("mill compose config", "Prints the merged files with their variables replaced.")]),
    ("image", &[("mill image list", "The images that the cluster keeps itself.")]),
    (
        "image push",
        &[(
            "mill image push web:v2 shop/web:v2",
            "Sends an image of the Docker here; configs name it mill.local/shop/web:v2.",
        )],
    ),
    ("image list", &[("mill image list", "Each version with its nodes and its users.")]),
    ("image delete", &[("mill image delete shop/web:v1", "Deletes one version.")]),
    ("plan", &[("mill plan -f shop.kdl", "Shows what a deploy would change, and where it would be placed.")]),
    (
        "deploy",
        &[
            ("mill deploy", "Deploys mill.kdl of this directory."),
            (
                "mill deploy --image web=registry.example.com/web:v2",
                "Deploys a new image, with the file as it is.",
            ),
            ("mill deploy --attach 14", "Goes back to a deploy that was left."),
            ("mill deploy --cancel 14", "Calls it off: what it changed is brought back."),
        ],
    ),
    ("promote", &[("mill promote shop", "Replaces the old replicas, once the canaries have convinced you.")]),
    ("debug", &[("mill debug web", "A shell with ps, netstat, wget and vi in a container that has none.")]),
    (
        "port-forward",
        &[("mill port-forward db 15432:5432", "The database at 127.0.0.1:15432, until Ctrl-C.")],
    ),
    ("rollback", &[("mill rollback shop --to 12", "Brings the config of deploy 12 back, with its images.")]),
    ("history", &[("mill history shop", "The project's last deploys.")]),
    ("scale", &[("mill scale web 3", "Three replicas, until the next deploy says otherwise.")]),
    ("restart", &[("mill restart web", "New replicas of the same version, one after the other.")]),
    ("undeploy", &[("mill undeploy shop --yes", "Stops everything of the project, and forgets it.")]),
    ("secret", &[("mill secret list", "The secrets and who uses them; no values.")]),
    (
        "secret set",
        &[
            ("mill secret set db.password", "Asks for the value, and shows none of it."),
            (
                "pwgen 32 1 | tr -d '[:space:]' | mill secret set db.password - --roll",
                "Sets it, and brings it to what uses it.",
            ),
        ],
    ),
    ("secret get", &[("mill secret get db.password", "Prints the value and nothing else.")]),
    ("secret list", &[("mill secret list", "The secrets and who uses them.")]),
    ("secret history", &[("mill secret history db.password", "Its versions, and what runs with each.")]),
    ("secret roll", &[("mill secret roll db.password", "Brings the newest version to what uses it.")]),
    ("secret delete", &[("mill secret delete db.password", "Deletes it, if nothing uses it.")]),
    (
        "run",
        &[
            ("mill run alpine -- echo hello", "Runs a program once, with its output here."),
            ("mill run --detach --timeout 6h registry.example.com/import:v3", "Leaves it running."),
        ],
    ),
    (
        "spawn",
        &[
            ("mill spawn migrate", "Runs a task of the config once."),
            ("mill spawn shop/migrate --wait -- --to v2", "With other arguments, and waits for its end."),
        ],
    ),
    ("ps", &[("mill ps --all", "All tasks that are kept, with their exit codes.")]),
    ("kill", &[("mill kill migrate-7k2f", "Its stop signal, and SIGKILL after its grace.")]),
    ("status", &[("mill status", "The cluster on one page.")]),
    ("services", &[("mill services --json | jq -r '.[].name'", "The services' names.")]),
    (
        "allocs",
        &[
            ("mill allocs web", "The replicas of a service."),
            ("mill allocs --all", "Those that have ended too, with the reason."),
        ],
    ),
    (
        "rebalance",
        &[
            ("mill rebalance --plan", "The replicas that would be better placed on another node."),
            ("mill rebalance", "Moves them, one after the other."),
        ],
    ),
    ("settings", &[("mill settings placement=pack", "Fills a node before it uses the next.")]),
    ("nodes", &[("mill nodes", "The machines, what they have and what is reserved.")]),
    (
        "drain",
        &[
            ("mill drain node-2", "Returns when nothing runs there any more: then it can be switched off."),
            ("mill drain node-2 --deadline 10m", "Fails when that takes longer."),
        ],
    ),
    ("resume", &[("mill resume node-2", "It is back, and takes work again.")]),
    ("remove", &[("mill remove node-2", "It won't come back.")]),
    ("leave", &[("mill leave", "Empties this machine, and takes it out of its cluster.")]),
    (
        "backup",
        &[("mill backup create /backups/", "Asks for a passphrase, and saves all that the cluster knows.")],
    ),
    (
        "backup create",
        &[(
            "mill backup create /backups/ --keep 14 --passphrase-file /etc/mill/passphrase",
            "For cron: a file for each run, and the last 14 stay.",
        )],
    ),
    (
        "backup restore",
        &[(
            "mill backup restore /backups/mill-c0ffee12-2026-11-21T03-00-00.backup",
            "On a new machine, after all nodes were lost.",
        )],
    ),
    (
        "recover",
        &[("mill recover", "On the node that is left of three: it leads alone, with all that it knows.")],
    ),
    ("node", &[("mill node label node-2 zone=b", "Says where it stands, for `place` in configs.")]),
    (
        "node label",
        &[
            ("mill node label node-2 zone=b disk=ssd", "Gives it two labels, whatever they were."),
            ("mill node label node-2 zone=c disk-", "Changes one, and takes the other away."),
        ],
    ),
    (
        "inspect",
        &[
            ("mill inspect web", "A service, with its config and its replicas."),
            ("mill inspect #14", "A deploy. In a shell: '#14'."),
            ("mill inspect secret:web", "What is called as something else, by its kind."),
        ],
    ),
    ("why", &[("mill why web", "What keeps it from being as wanted, and what to do.")]),
    (
        "logs",
        &[
            ("mill logs web -f", "What all its replicas write, as they do."),
            ("mill logs web-7k2f --previous", "What the run before the current one wrote."),
            ("mill logs web --since 10m --stream stderr", "The errors of the last ten minutes."),
        ],
    ),
    (
        "events",
        &[("mill events -f", "What happens in the cluster."), ("mill events --audit", "Who did what.")],
    ),
    (
        "exec",
        &[
            ("mill exec web-7k2f -- sh", "A shell in a container."),
            ("mill exec db -- pg_dump -U postgres shop > shop.sql", "A program whose output is kept here."),
        ],
    ),
    (
        "top",
        &[
            ("mill top", "What uses the processors, live; q ends it."),
            ("mill top --sort memory --once", "One table, for scripts."),
        ],
    ),
    ("actors", &[("mill actors --observed", "Both trees of the node, and what each actor tells.")]),
    ("mesh", &[("mill mesh --node node-2", "Which nodes node-2 hears, and since when.")]),
    ("actors restart", &[("mill actors restart daemon/agent/images", "Starts it again, as after a crash.")]),
    ("login", &[("mill login https://10.0.0.1:4400 --name prod", "Asks for the token, and remembers both.")]),
    ("logout", &[("mill logout prod", "Forgets a cluster and its token.")]),
    ("context", &[("mill context use prod", "Talks to that cluster from now on.")]),
    ("context list", &[("mill context list", "The clusters that were logged in to.")]),
    ("context use", &[("mill context use prod", "Talks to that cluster from now on.")]),
    ("context show", &[("mill context show prod", "Shows its address and the CA that it trusts.")]),
    ("context remove", &[("mill context remove prod", "Forgets it and its token.")]),
    ("token", &[("mill token list", "Who may do what.")]),
    (
        "token create",
        &[
            (
                "mill token create --role deployer --project shop --expires 90d --name ci",
                "For a pipeline that deploys one project.",
            ),
            ("mill token create --join --uses 1 --expires 1h", "A join token for one machine, for an hour."),
        ],
    ),
    ("token list", &[("mill token list", "Who may do what.")]),
    ("token revoke", &[("mill token revoke ci", "From now on it is good for nothing.")]),
    ("volume", &[("mill volume list", "The persistent volumes, with the nodes that have their data.")]),
    ("volume list", &[("mill volume list", "The persistent volumes, with the nodes that have their data.")]),
    (
        "volume reset",
        &[("mill volume reset shop/db-data", "Lets the database begin anew after its node was lost.")],
    ),
    (
        "volume move",
        &[(
            "mill volume move shop/db-data node-2",
            "Copies it while the database runs, then starts that on node-2.",
        )],
    ),
    (
        "volume import",
        &[(
            "mill volume import shop/db-data --docker shop_db-data",
            "Takes the data of a Compose project over, before the first `mill up`.",
        )],
    ),
    (
        "volume release",
        &[(
            "mill volume release shop/db-data",
            "Takes it from its node, which is down, without the usual wait.",
        )],
    ),
    (
        "console",
        &[
            ("mill console", "Problems first; `?` lists the keys."),
            ("mill console actors --node node-2", "Begins with the actors of another node."),
        ],
    ),
    (
        "notify",
        &[("mill notify add https://hooks.slack.com/services/…", "Problems go to a channel of Slack.")],
    ),
    (
        "notify add",
        &[
            ("mill notify add -", "Reads the URL from stdin, which keeps it out of the shell's history."),
            (
                "mill notify add mailto:ops@example.com --smtp smtp://mail.example.com --smtp-user mill",
                "Asks for the password.",
            ),
        ],
    ),
    ("ship", &[("mill ship set syslog+tls://logs.example.com", "The output of all containers goes there.")]),
    (
        "ship set",
        &[(
            "mill ship set https://otel.example.com:4318 --headers auth.txt --traces 1%",
            "Logs and traces by OTLP.",
        )],
    ),
    ("ship show", &[("mill ship show", "Each node's lines and spans, and why the collector takes none.")]),
    ("ship remove", &[("mill ship remove", "The cluster forgets the address.")]),
    ("notify list", &[("mill notify list", "Each receiver, without the secret part of its address.")]),
    ("notify test", &[("mill notify test", "Fails if any receiver doesn't take the message.")]),
    ("notify remove", &[("mill notify remove slack", "The cluster forgets its address.")]),
    ("provider", &[("mill provider set hetzner", "Asks for the token of a project at Hetzner Cloud.")]),
    (
        "provider set",
        &[(
            "mill provider set digitalocean --token-file token.txt",
            "Volumes with `cloud=#true` are DigitalOcean's from now on.",
        )],
    ),
    ("provider show", &[("mill provider show", "The server that each node is.")]),
    ("provider remove", &[("mill provider remove", "The cluster forgets the token.")]),
    ("unseal", &[("mill unseal", "Asks for shares until the node has enough.")]),
    ("volume backup", &[("mill volume backup shop/db-data", "Saves it in the store now.")]),
    ("volume backups", &[("mill volume backups shop/db-data", "Its backups, the oldest first.")]),
    ("volume restore", &[("mill volume restore shop/db-data", "Brings its latest backup back.")]),
    ("volume revert", &[("mill volume revert shop/db-data", "Undoes the last import or restore.")]),
    ("volume replaced", &[("mill volume replaced shop/db-data", "Lists the data that can be brought back.")]),
    ("volume cancel", &[("mill volume cancel shop/db-data", "Leaves it where and as it is.")]),
    (
        "backup store",
        &[("mill backup store set /mnt/backups", "Asks for a passphrase, and creates a repository there.")],
    ),
    (
        "backup store set",
        &[
            (
                "mill backup store set s3:https://s3.example.com/bucket/mill",
                "Uses a bucket, with the access key of the environment.",
            ),
            (
                "mill backup store set sftp:backup@nas.example.com:/srv/mill",
                "Uses a machine that root reaches by ssh from every node.",
            ),
        ],
    ),
    (
        "backup store show",
        &[("mill backup store show", "The store, and when the cluster's state was last saved.")],
    ),
    ("backup store remove", &[("mill backup store remove", "Ends all backups to the store.")]),
    ("backup list", &[("mill backup list", "The backups of all volumes and of the cluster's state.")]),
    (
        "backup verify",
        &[("mill backup verify shop/db-data", "Reads its latest backup, and says how long that took.")],
    ),
    (
        "cp",
        &[
            ("mill cp db:/tmp/dump.sql .", "Copies a file out of the only replica of db."),
            ("mill cp ./site/. web:/srv/www", "Copies the contents of a directory in."),
        ],
    ),
    ("halt", &[("mill halt", "Ends the containers of a machine without systemd, after its daemon.")]),
    ("volume delete", &[("mill volume delete shop/db-data", "Removes the volume and all data in it.")]),
    ("registry", &[("mill registry list", "The registries with credentials.")]),
    (
        "registry login",
        &[(
            "mill registry login registry.example.com --user puller",
            "Asks for the password, which is kept sealed.",
        )],
    ),
    ("registry logout", &[("mill registry logout registry.example.com", "Forgets the credentials for it.")]),
    ("registry list", &[("mill registry list", "The registries with credentials.")]),
    ("routes", &[("mill routes", "Which service answers at which host name.")]),
    ("dns", &[("mill dns db.shop", "The address that containers get for the service, and who may connect.")]),
    (
        "cert add",
        &[(
            "mill cert add fullchain.pem --key privkey.pem",
            "A certificate of your own, for the hosts that it names.",
        )],
    ),
    (
        "cert remove",
        &[("mill cert remove shop.example.com", "The host gets one from the ACME server again.")],
    ),
    ("cert", &[("mill cert list", "The certificates, with their ends.")]),
    ("cert list", &[("mill cert list", "The certificates, with their ends.")]),
    (
        "cert issuer",
        &[
            ("mill cert issuer", "Who issues certificates for hosts."),
            (
                "mill cert issuer https://ca.internal/acme/directory --ca root.pem",
                "A CA of your own, which also issues for names that only you know.",
            ),
        ],
    ),
    (
        "cert rotate-ca",
        &[("mill cert rotate-ca --keep 7d", "Another CA; the one before is trusted for a week.")],
    ),
    (
        "join",
        &[
            (
                "mill join 10.0.0.1:4400",
                "Asks for the join token, and makes this machine a node of that cluster.",
            ),
            (
                "mill join 10.0.0.1 --role secondary --label zone=b",
                "It runs containers, and stands in zone b.",
            ),
        ],
    ),
    ("init", &[("mill init --advertise 10.0.0.1", "Makes a cluster of this machine, and prints its token.")]),
    ("dev", &[("mill dev", "Daemon and cluster in one, in the foreground.")]),
    ("daemon", &[("mill daemon --log debug", "As mill.service runs it, but saying more.")]),
    ("plane", &[("mill plane", "As mill-plane.service runs it.")]),
    ("doctor", &[("mill doctor", "What is wrong with this machine, and what to do about it.")]),
    ("clean", &[("mill clean --data", "Removes what a daemon that is gone has left here, its data too.")]),
    (
        "completions",
        &[("mill completions bash > /etc/bash_completion.d/mill", "For every bash of this machine.")],
    ),
];

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory as _, Parser as _};

    use super::*;
    use crate::cli::Cli;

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
            let found = EXAMPLES.iter().find(|(known, _)| known == command);
            let (_, examples) = found.unwrap_or_else(|| panic!("`{command}` has no example"));
            for (line, does) in *examples {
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
