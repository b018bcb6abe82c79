//! Every node and field of the grammar: what the reader knows, suggests and documents.

use std::fmt::Write as _;

use self::reach::{ALLOW, LISTEN, ROUTE};
use crate::options::OPTIONS;

mod reach;
mod suggest;

pub(crate) use self::suggest::suggest;

/// A node or field of the grammar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field {
    /// As it is written.
    pub name: &'static str,
    /// Expected value of the field, in words that complete "takes …".
    pub takes: &'static str,
    /// Value that applies if the field is absent; empty if there is none.
    pub default: &'static str,
    pub doc: &'static str,
    /// A line that is right.
    pub example: &'static str,
    /// True if the field may be given more than once.
    pub repeats: bool,
    /// Fields in its block, or among its properties.
    pub fields: &'static [Self],
}

pub(crate) const fn field(
    name: &'static str,
    takes: &'static str,
    doc: &'static str,
    example: &'static str,
) -> Field {
    Field { name, takes, default: "", doc, example, repeats: false, fields: &[] }
}

impl Field {
    pub(crate) const fn default(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    pub(crate) const fn repeats(self) -> Self {
        Self { repeats: true, ..self }
    }

    pub(crate) const fn with(self, fields: &'static [Self]) -> Self {
        Self { fields, ..self }
    }

    pub fn is_required(&self) -> bool {
        self.default == REQUIRED
    }
}

const REQUIRED: &str = "required";
pub(crate) const TEXT: &str = "text";
const TEXTS: &str = "texts";
pub(crate) const COUNT: &str = "a whole number";
const DURATION: &str = "a duration";
pub(crate) const SIZE: &str = "a size";
pub(crate) const FLAG: &str = "`#true` or `#false`";

/// Fields at the top level of a file.
pub const FILE: &[Field] = &[
    field("project", TEXT, "The project's name. One file is one project.", "project \"shop\"")
        .default("the name of the directory that holds the file"),
    field(
        "service",
        "its name",
        "A long-running program, in any number of replicas.",
        "service \"web\" { image \"nginx\" }",
    )
    .repeats()
    .with(SERVICE),
    field(
        "task",
        "its name",
        "A program that runs to its end.",
        "task \"migrate\" { image \"shop/web:v1\" }",
    )
    .repeats()
    .with(TASK),
];

/// Fields of a service: its own, then the options of its container.
pub const SERVICE: &[Field] = &with_options::<{ SERVICE_OWN.len() + OPTIONS.len() }>(SERVICE_OWN);

/// The same of a task.
pub const TASK: &[Field] = &with_options::<{ TASK_OWN.len() + OPTIONS.len() }>(TASK_OWN);

const fn with_options<const N: usize>(own: &[Field]) -> [Field; N] {
    let mut all = [IMAGE; N];
    let (first, mut rest) = all.split_at_mut(own.len());
    first.copy_from_slice(own);
    let mut options = OPTIONS;
    while let ([field, fields @ ..], [option, others @ ..]) = (rest, options) {
        (*field, rest, options) = (option.field, fields, others);
    }
    all
}

const SERVICE_OWN: &[Field] = &[
    IMAGE,
    COMMAND,
    ENTRYPOINT,
    field(
        "port",
        "the number of a port, or a name and a number",
        "A port of the program. The first is *the* port, where no other is named. Other services reach every TCP port that the program binds on all addresses, and the UDP ports that its image exposes, without this.",
        "port \"metrics\" 9090",
    )
    .repeats()
    .with(PORT),
    field("replicas", "a whole number or \"per-node\"", "How many run. With `per-node`, one on each node that its `place` and its mounts allow, as nodes come and go.", "replicas 2").default("1"),
    field("restart", "\"always\" or \"on-failure\"", "With `on-failure` a replica that exits with 0 is completed: it counts as healthy in a deploy, and runs again only when it is replaced or its node is drained.", "restart \"on-failure\"").default("always"),
    field("keep-image-volumes", FLAG, "Whether each `VOLUME` of the image that has no mount becomes an `anonymous-volume`.", "keep-image-volumes #true").default("`#false`"),
    CPU,
    MEMORY,
    DISK,
    ENV,
    field(
        "health",
        "fields",
        "How its health is asked for: one of `path`, `tcp`, `exec`, `grpc`, `image`. Without it a service is healthy when its \
         first port accepts, or, without a port, when it has run for 1s.",
        "health path=\"/health\" interval=\"10s\"",
    )
    .with(HEALTH),
    field("route", "a host name", "Requests for this host come here. The longest host and path win. `*.example.com` stands for one label; `*` or no name stands for every name and address that no other route has.", "route \"shop.example.com\" path=\"/\"")
        .repeats()
        .with(ROUTE),
    field("listen", "the number of a port", "Every node opens this port, and forwards TCP or UDP to a healthy replica. A token that is held to projects can keep such a port, but not add one.", "listen 5432")
        .repeats()
        .with(LISTEN),
    field("allow", "fields", "Only these services and tasks, and its own replicas, reach it from within containers. Routes, `listen` and programs of the nodes aren't affected.", "allow from=\"web\"")
        .default("all; its own project after `mill settings isolate=on`")
        .repeats()
        .with(ALLOW),
    field("alias", "names", "Further names by which the project's containers find it: letters, digits, `-` and `_`.", "alias \"app_db\"").repeats(),
    VOLUME,
    SECRET,
    field("stop", "fields", "How its container is asked to end.", "stop signal=\"SIGQUIT\" grace=\"30s\"").with(STOP),
    field("update", "fields", "How a new version replaces an old one.", "update parallel=2 deadline=\"5m\"").with(UPDATE),
    DEPENDS_ON,
    PLACE,
];

const TASK_OWN: &[Field] = &[
    IMAGE,
    COMMAND,
    ENTRYPOINT,
    ENV,
    CPU,
    MEMORY,
    DISK,
    field("timeout", DURATION, "After this it is stopped and has failed.", "timeout \"10m\"").default("1h"),
    VOLUME,
    SECRET,
    PLACE,
    DEPENDS_ON,
    field("on-deploy", FLAG, "Whether it runs at each deploy that changes it. A task that others wait for also runs when they start anew. A rollback runs none.", "on-deploy #false")
        .default("`#true`; with a `schedule` `#false`"),
    field("schedule", "a cron expression", "When it starts by itself. Times at which the cluster had no leader are made up for by one late start. `mill ps` shows the last and the next run.", "schedule \"30 4 * * *\"").with(SCHEDULE),
];

const DEPENDS_ON: Field = field(
    "depends-on",
    "names of services and tasks",
    "Within a deploy: started after these services are healthy and these tasks have succeeded.",
    "depends-on \"db\" \"migrate\"",
)
.repeats();
const IMAGE: Field = field(
    "image",
    "the name of an image",
    "`name:tag` or `name@sha256:…`. A tag is resolved to its digest once per deploy.",
    "image \"registry.example.com/web:v1\"",
)
.default(REQUIRED);
const COMMAND: Field =
    field("command", TEXTS, "Replaces the image's command.", "command \"migrate\" \"--to\" \"latest\"")
        .default("the image's");
const ENTRYPOINT: Field =
    field("entrypoint", TEXTS, "Replaces the image's entrypoint.", "entrypoint \"/bin/app\"")
        .default("the image's");
const CPU: Field = field(
    "cpu",
    "a number of cores",
    "Processor time: its ceiling, and its reservation unless `reserve` names a smaller one. Until a container has started, it may use a whole idle core.",
    "cpu 0.5",
)
.default("no ceiling")
.with(&[field("reserve", "a number of cores", "Its room on a node, and its share of a busy processor. May stand without a ceiling.", "reserve=0.1")
    .default("the ceiling; without one 0.01")]);
const MEMORY: Field = field("memory", SIZE, "Memory: its ceiling, and its reservation unless `reserve` names a smaller one.", "memory \"512M\"")
    .default("no ceiling")
    .with(&[field("reserve", SIZE, "Its room on a node. A node that runs out of memory ends the container that is furthest over this. May stand without a ceiling.", "reserve=\"128M\"")
        .default("the ceiling; without one 16M")]);
const DISK: Field = field(
    "disk",
    SIZE,
    "What it may write outside of its volumes. Beyond it, its writes fail, and nothing else is affected. The files lie in a file system of their own, as those of an ephemeral volume.",
    "disk \"10G\"",
)
.default("the node's disk");
const ENV: Field =
    field("env", "variables", "Environment variables, over the image's.", "env { LOG_LEVEL \"info\" }");
const VOLUME: Field = field(
    "volume",
    "its name",
    "A directory that isn't the image's: persistent, `ephemeral`, or from a file server (`nfs`). A persistent one is on the node where its first user ran, or at a `cloud`.",
    "volume \"scratch\" path=\"/tmp\" ephemeral=#true",
)
.repeats()
.with(VOLUMES);
const SECRET: Field =
    field("secret", "its name", "A secret as a file, in memory only. `mill secret set` sets it; `${secret(NAME)}` in `env` is the other way.", "secret \"tls.key\" path=\"/run/secrets/tls.key\"")
        .repeats()
        .with(SECRETS);
const PLACE: Field =
    field("place", "fields", "Which nodes it may and should run on, by the labels that `mill node label` gives them. What runs stays where it is when those change.", "place label=\"zone\" is=\"a\"")
        .repeats()
        .with(PLACES);

const SCHEDULE: &[Field] = &[
    field(
        "time-zone",
        "the name of a time zone",
        "Whose clock is meant, by the rules that this version of Mill knows.",
        "time-zone=\"Europe/Berlin\"",
    )
    .default("UTC"),
    field(
        "overlap",
        "\"skip\", \"wait\" or \"allow\"",
        "If the last run goes on: this one is left out, follows it, or runs beside it.",
        "overlap=\"wait\"",
    )
    .default("skip"),
];

const PORT: &[Field] =
    &[field("protocol", "\"tcp\" or \"udp\"", "What is spoken there.", "protocol=\"udp\"").default("tcp")];

const HEALTH: &[Field] = &[
    field("path", "a path", "Ask by HTTP GET. Redirects aren't followed.", "path=\"/health\""),
    field("host", "a host name", "With `path`: the `Host` that is asked for.", "host=\"shop.example.com\"")
        .default("the address that is asked"),
    field(
        "status",
        "a status code or a range",
        "With `path`: the answers that are healthy.",
        "status=\"200-299\"",
    )
    .default("200-399"),
    field("tcp", FLAG, "Ask whether the port accepts.", "tcp=#true"),
    field(
        "exec",
        "a command",
        "Run a program in the container; 0 is healthy.",
        "exec=\"pg_isready -U postgres\"",
    ),
    field("grpc", FLAG, "Ask `grpc.health.v1.Health/Check`.", "grpc=#true"),
    field(
        "image",
        "`#true`, `#false` or \"if-any\"",
        "Ask as the image's `HEALTHCHECK` says. Its times hold as well, unless they are given here. With `if-any` an image may have none.",
        "image=#true",
    ),
    field("interval", DURATION, "From the start of a check to the next.", "interval=\"10s\"").default("10s"),
    field("timeout", DURATION, "After this a check has failed.", "timeout=\"2s\"").default("2s"),
    field("retries", COUNT, "Failed checks in a row that make it unhealthy. Until its first success it is asked more often, and one failure counts in each `interval`.", "retries=3").default("3"),
    field(
        "start-period",
        DURATION,
        "Failures this long after the start don't count.",
        "start-period=\"30s\"",
    )
    .default("30s"),
    field("on-failure", "\"restart\" or \"no-traffic\"", "With `no-traffic` an unhealthy replica keeps running, and gets its traffic back when a check succeeds.", "on-failure=\"no-traffic\"")
        .default("restart"),
    PORT_OF,
];

const PORT_OF: Field = field("port", "the name or number of a port", "Which of its ports.", "port=\"http\"")
    .default("the first; without a `port` line the image's `PORT`, else the lowest that it exposes, else 80");

const VOLUMES: &[Field] = &[
    field("path", "a path", "Where it is mounted.", "path=\"/data\"").default(REQUIRED),
    field(
        "size",
        SIZE,
        "The most that it holds. A persistent volume reserves this room at once, and can grow later.",
        "size=\"5Gi\"",
    )
    .default("a persistent volume shares the node's disk; an ephemeral one holds 1G"),
    field("ephemeral", FLAG, "Made empty for an alloc and removed with it.", "ephemeral=#true")
        .default("`#false`"),
    field("nfs", "HOST:/EXPORT", "A directory of an NFS server, which all replicas share on any nodes.", "nfs=\"10.0.0.9:/export\""),
    field("cloud", FLAG, "Whether it is a block volume of the cluster's provider (`mill provider set`), which follows its service to another node. It needs a `size`.", "cloud=#true").default("`#false`"),
    field("read-only", FLAG, "Whether it can't be written.", "read-only=#true").default("`#false`"),
    field(
        "shared",
        FLAG,
        "Whether other replicas, services and tasks of the project may have it at the same time. Each of them says so, and all run on its node.",
        "shared=#true",
    )
    .default("`#false`"),
    field("copy", FLAG, "Whether it gets the image's files at `path` while it is empty.", "copy=#false")
        .default("`#true`; with `ephemeral` `#false`"),
    field("backup", "fields", "Backs a persistent volume of a service up to the cluster's store (`mill backup store set`). Changing it restarts nothing.", "backup schedule=\"0 3 * * *\" keep=14").with(BACKUP),
];

const BACKUP: &[Field] = &[
    field("schedule", "a cron expression", "When it is backed up. Missed times are made up for by one late backup.", "schedule=\"0 3 * * *\"").default(REQUIRED),
    SCHEDULE[0],
    field("keep", COUNT, "How many backups are kept, the newest ones.", "keep=30").default("14"),
    field("before", "a command for `/bin/sh`", "Runs in the container first. If it fails, the backup fails.", "before=\"pg_dumpall -U postgres > /var/lib/postgresql/data/dump.sql\""),
    field("pause", FLAG, "Whether all files are of one instant, as a database needs them. For that they are copied on the node's disk first, and the containers are paused for the last changes. Else they are read while they change.", "pause=#false").default("`#true`"),
];

const SECRETS: &[Field] = &[
    field("path", "a path", "Where the file is.", "path=\"/run/secrets/tls.key\"").default(REQUIRED),
    field("owner", "a user, with `:` and a group if need be", "Whose it is.", "owner=\"app\"")
        .default("the user that the program runs as"),
    field("mode", "octal digits", "Who may read it.", "mode=\"0440\"").default("0400"),
];

const STOP: &[Field] = &[
    field("signal", "the name of a signal", "What it is sent.", "signal=\"SIGQUIT\"")
        .default("the image's, else SIGTERM"),
    field("grace", DURATION, "From the signal to SIGKILL.", "grace=\"10s\"").default("10s"),
    field("drain", DURATION, "Longest wait for open requests of visitors before the stop signal. WebSockets and event streams aren't waited for. An unhealthy replica has this long to recover.", "drain=\"10s\"")
        .default("10s"),
];

const UPDATE: &[Field] = &[
    field("parallel", COUNT, "Replicas replaced at a time.", "parallel=1").default("1"),
    field("order", "\"start-first\" or \"stop-first\"", "Which goes first.", "order=\"stop-first\"")
        .default("start-first; with a persistent volume or a `device` stop-first"),
    field("deadline", DURATION, "After this the deploy of the service has failed.", "deadline=\"10m\"")
        .default("10m"),
    field("canary", COUNT, "New replicas that serve beside the old ones until `mill promote`. The deadline rests meanwhile.", "canary=1").default("0"),
    field("promote-after", DURATION, "Canaries are promoted after this time, unless they fail more requests or are slower than the old replicas.", "promote-after=\"5m\"")
        .default("never"),
];

const PLACES: &[Field] = &[
    field("node", "the name of a node", "Only this node.", "node=\"node-2\""),
    field("label", TEXT, "Only nodes with this label …", "label=\"zone\""),
    field("is", TEXT, "… of this value.", "is=\"a\""),
    field(
        "spread",
        TEXT,
        "Spread over the values of this label, within each over those of the next `spread`, then over nodes.",
        "spread=\"zone\"",
    ),
];

/// The names of all of them.
pub(crate) fn names(known: &'static [Field]) -> Vec<&'static str> {
    known.iter().map(|field| field.name).collect()
}

/// The grammar as Markdown.
pub fn reference() -> String {
    let mut text = String::from("## The file\n\n");
    table(&mut text, FILE);
    let options: Vec<Field> = OPTIONS.iter().map(|option| option.field).collect();
    for (title, fields) in
        [("`service`", SERVICE_OWN), ("`task`", TASK_OWN), ("Options of services and tasks", &options)]
    {
        let _ = write!(text, "\n## {title}\n\n");
        table(&mut text, fields);
    }
    let of_tasks = TASK_OWN.iter().filter(|field| !SERVICE_OWN.contains(field));
    for field in SERVICE.iter().chain(of_tasks).filter(|field| !field.fields.is_empty()) {
        let _ = write!(text, "\n### `{}`\n\n{}\n\n", field.name, escape(field.doc));
        table(&mut text, field.fields);
    }
    text
}

fn table(text: &mut String, fields: &[Field]) {
    text.push_str("| field | takes | default | meaning | example |\n|---|---|---|---|---|\n");
    for field in fields {
        let mut meaning = field.doc.to_owned();
        if field.repeats {
            meaning.push_str(" May be repeated.");
        }
        let cells = [
            &format!("`{}`", field.name),
            field.takes,
            field.default,
            &meaning,
            &format!("`{}`", field.example),
        ];
        let cells: Vec<String> = cells.iter().map(|cell| escape(cell)).collect();
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
}

fn escape(text: &str) -> String {
    text.replace('|', "\\|")
}

#[cfg(test)]
mod tests;
