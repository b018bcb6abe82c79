//! Every node and field of the grammar: what the reader knows, suggests and documents.

use std::fmt::Write as _;

use self::place::PLACES;
use self::reach::{ALLOW, LISTEN, ROUTE};
use crate::options::OPTIONS;

mod backup;
mod place;
mod reach;
mod suggest;

pub(crate) use self::backup::VOLUME_BACKUP;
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

    /// Returns true if the field accepts `#true` and `#false`.
    pub fn takes_boolean(&self) -> bool {
        self.takes.contains(FLAG)
    }

    /// Returns true if the field accepts an unquoted number.
    pub fn takes_number(&self) -> bool {
        self.takes.contains(COUNT) || self.takes.contains("number")
    }
}

const REQUIRED: &str = "required";
pub(crate) const TEXT: &str = "a string";
pub(crate) const TEXTS: &str = "a list of strings";
pub(crate) const COUNT: &str = "an integer";
const DURATION: &str = "a duration";
pub(crate) const SIZE: &str = "a size";
pub(crate) const FLAG: &str = "a boolean";

/// Fields at the top level of a file.
pub const FILE: &[Field] = &[
    field("project", TEXT, "Project name. One file describes one project.", "project \"shop\"")
        .default("the name of the file's directory"),
    field(
        "service",
        "a name",
        "Long-running container with any number of replicas.",
        "service \"web\" { image \"nginx\" }",
    )
    .repeats()
    .with(SERVICE),
    field(
        "task",
        "a name",
        "Container that runs to completion, such as a migration or a cron job.",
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
        "a port number, or a name and a port number",
        "Port that the container listens on. The first port is the default wherever no port is named. Even without `port`, other services can reach every TCP port that the program binds on all addresses, and the UDP ports that its image exposes.",
        "port \"metrics\" 9090",
    )
    .repeats()
    .with(PORT),
    field("replicas", "an integer or \"per-node\"", "Number of replicas. `per-node` runs one on every node that `place` and the mounts allow, as nodes join and leave.", "replicas 2").default("1"),
    field("restart", "\"always\" or \"on-failure\"", "Restart policy. With `on-failure`, a replica that exits with 0 is completed: it counts as healthy in a deploy, and runs again only when it is replaced or its node is drained.", "restart \"on-failure\"").default("always"),
    field("keep-image-volumes", FLAG, "Turn each `VOLUME` of the image that has no mount into an `anonymous-volume`.", "keep-image-volumes #true").default("`#false`"),
    CPU,
    MEMORY,
    DISK,
    ENV,
    field(
        "health",
        "nested fields",
        "Health check, with exactly one of `path`, `tcp`, `exec`, `grpc` and `image`. Without `health`, a \
         replica is healthy once its first TCP port accepts a connection, or after running for 1s if it has \
         no TCP port, and isn't checked again.",
        "health path=\"/health\" interval=\"10s\"",
    )
    .with(HEALTH),
    field("route", "a host name", "HTTP ingress: the reverse proxy sends requests for this host to the service. The longest matching host and path win. `*.example.com` matches one label. `*`, or no host, matches every name and address that has no other route.", "route \"shop.example.com\" path=\"/\"")
        .repeats()
        .with(ROUTE),
    field("listen", "a port number", "Published port. Every node opens the port and forwards TCP or UDP to a healthy replica. In private mode the replica sees the client's address, and ports 80 and 443 get the connections whose host no route has. A project-scoped token can keep a published port, but can't add one.", "listen 5432")
        .repeats()
        .with(LISTEN),
    field("allow", "nested fields", "Network policy: among containers, only the listed services and tasks and the service's own replicas can connect. Routes, `listen` and processes on the nodes aren't affected.", "allow from=\"web\"")
        .default("all; only the same project after `mill settings isolate=on`")
        .repeats()
        .with(ALLOW),
    field("availability", "\"normal\", \"high\" or \"multi-zone\"", "With `high`, a deploy is refused unless the service survives the failure of any one node, and its volumes get a mirror on a second node. With `multi-zone`, it must also survive the loss of any one zone. Only an explicit `normal` removes the requirement.", "availability \"high\"").default("`\"normal\"`"),
    field("disposable", "a list of paths", "Paths in the container whose volumes may be lost, such as a cache's. If their node fails, they are deleted, and the service starts on another node with empty ones.", "disposable \"/data\"").repeats(),
    field("alias", "a list of names", "Additional DNS names of the service within its project. They may contain letters, digits, `-` and `_`.", "alias \"app_db\"").repeats(),
    VOLUME,
    SECRET,
    field("stop", "nested fields", "Graceful shutdown settings.", "stop signal=\"SIGQUIT\" grace=\"30s\"").with(STOP),
    field("update", "nested fields", "Rolling update and canary settings.", "update parallel=2 deadline=\"5m\"").with(UPDATE),
    field("auto-update", "\"notify\" or \"deploy\"", "Check the image's tag on a schedule. `notify` reports a newer image as a problem. `deploy` backs the project up and deploys it.", "auto-update \"deploy\" schedule=\"0 4 * * sun\"")
        .with(AUTO_UPDATE),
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
    field("timeout", DURATION, "Maximum run time. A task that exceeds it is stopped and fails.", "timeout \"10m\"").default("1h"),
    VOLUME,
    SECRET,
    PLACE,
    DEPENDS_ON,
    field("on-deploy", FLAG, "Run the task in each deploy that changes it. A task that others depend on also runs when the deploy starts them again. A rollback runs no tasks.", "on-deploy #false")
        .default("`#true`; `#false` with `schedule`"),
    field("schedule", "a cron expression", "Cron schedule. Runs that were missed while the cluster had no leader result in one late run. `mill ps` shows the last and the next run.", "schedule \"30 4 * * *\"").with(SCHEDULE),
];

const DEPENDS_ON: Field = field(
    "depends-on",
    "a list of service and task names",
    "Start order in a deploy and after a node's failure: wait until these services are healthy and these tasks have succeeded.",
    "depends-on \"db\" \"migrate\"",
)
.repeats()
.with(&[
    field("until", "\"healthy\" or \"started\"", "With `started`, wait only until these services have started. An update of a healthy service still waits until their updates are complete.", "until=\"started\"").default("healthy"),
    field("required", FLAG, "With `#false`, start even if these tasks fail, or these services are left running but unhealthy.", "required=#false").default("`#true`"),
    field("restart", FLAG, "Restart the service in each deploy that changes the containers of these dependencies. It has no effect on a task.", "restart=#true").default("`#false`"),
]);
const IMAGE: Field = field(
    "image",
    "an image reference",
    "Container image, as `name:tag` or `name@sha256:…`. A tag is resolved to a digest once per deploy.",
    "image \"registry.example.com/web:v1\"",
)
.default(REQUIRED);
const COMMAND: Field = field(
    "command",
    TEXTS,
    "Command and arguments. Overrides the image's `CMD`.",
    "command \"migrate\" \"--to\" \"latest\"",
)
.default("from the image");
const ENTRYPOINT: Field =
    field("entrypoint", TEXTS, "Entrypoint. Overrides the image's `ENTRYPOINT`.", "entrypoint \"/bin/app\"")
        .default("from the image");
const CPU: Field = field(
    "cpu",
    "a number of cores",
    "CPU limit in cores. Also the reservation, unless `reserve` is set. During startup, a container may use a whole idle core.",
    "cpu 0.5",
)
.default("no limit")
.with(&[field("reserve", "a number of cores", "CPU reservation, at most the limit. It is used for placement, and sets the container's CPU share on a busy node. Can be set without a limit.", "reserve=0.1")
    .default("the limit; 0.01 without a limit")]);
const MEMORY: Field = field("memory", SIZE, "Memory limit. Also the reservation, unless `reserve` is set.", "memory \"512M\"")
    .default("no limit")
    .with(&[field("reserve", SIZE, "Memory reservation, at most the limit. It is used for placement. A node that runs out of memory kills the container that is furthest over its reservation. Can be set without a limit.", "reserve=\"128M\"")
        .default("the limit; 16M without a limit")]);
const DISK: Field = field(
    "disk",
    SIZE,
    "Size limit of the writable layer, which excludes volumes. Writes beyond the limit fail without affecting other containers. The layer gets its own file system, like an ephemeral volume.",
    "disk \"10G\"",
)
.default("shares the node's disk");
const ENV: Field = field(
    "env",
    "a map of names to strings",
    "Environment variables. They override those of the image.",
    "env { LOG_LEVEL \"info\" }",
);
const VOLUME: Field = field(
    "volume",
    "a name",
    "Volume to mount: persistent, `ephemeral` or `nfs`. A persistent volume is stored on the node where it was first used, or at the cloud provider with `cloud`.",
    "volume \"scratch\" path=\"/tmp\" ephemeral=#true",
)
.repeats()
.with(VOLUMES);
const SECRET: Field =
    field("secret", "a name", "Secret to mount as an in-memory file. Create it with `mill secret set`. For an environment variable, use `${secret(NAME)}` in `env` instead.", "secret \"tls.key\" path=\"/run/secrets/tls.key\"")
        .repeats()
        .with(SECRETS);
const PLACE: Field =
    field("place", "nested fields", "Placement constraint or preference. Set node labels with `mill node label`. Changing labels doesn't move running containers.", "place label=\"zone\" is=\"a\"")
        .repeats()
        .with(PLACES);

const SCHEDULE: &[Field] = &[
    field(
        "time-zone",
        "a time zone name",
        "IANA time zone of the schedule. The time zone rules are built into Mill.",
        "time-zone=\"Europe/Berlin\"",
    )
    .default("UTC"),
    field(
        "overlap",
        "\"skip\", \"wait\" or \"allow\"",
        "Policy if the previous run hasn't finished: skip the new run, wait for the previous one, or run both.",
        "overlap=\"wait\"",
    )
    .default("skip"),
];

const PORT: &[Field] =
    &[field("protocol", "\"tcp\" or \"udp\"", "Transport protocol.", "protocol=\"udp\"").default("tcp")];

const HEALTH: &[Field] = &[
    field("path", "a path", "HTTP check: send a GET request for this path. Redirects aren't followed.", "path=\"/health\""),
    field("host", "a host name", "`Host` header of an HTTP check.", "host=\"shop.example.com\"")
        .default("the checked address"),
    field(
        "status",
        "a status code or a range",
        "Status codes that pass an HTTP check.",
        "status=\"200-299\"",
    )
    .default("200-399"),
    field("tcp", FLAG, "TCP check: passes if the port accepts a connection.", "tcp=#true"),
    field(
        "exec",
        "a command",
        "Command check: runs in the container, and passes on exit code 0.",
        "exec=\"pg_isready -U postgres\"",
    ),
    field("grpc", FLAG, "gRPC check: call `grpc.health.v1.Health/Check`.", "grpc=#true"),
    field(
        "image",
        "a boolean or \"if-any\"",
        "Use the image's `HEALTHCHECK`, including its timings unless they are set here. `if-any` also accepts an image without one.",
        "image=#true",
    ),
    field("interval", DURATION, "Time from the start of one check to the start of the next.", "interval=\"10s\"").default("10s"),
    field("timeout", DURATION, "Time after which a check fails.", "timeout=\"2s\"").default("2s"),
    field("retries", COUNT, "Consecutive failures that make a replica unhealthy. Until the first success, checks run more often, but only one failure counts per `interval`.", "retries=3").default("3"),
    field(
        "start-period",
        DURATION,
        "Time after the container starts during which failures don't count.",
        "start-period=\"30s\"",
    )
    .default("30s"),
    field("on-failure", "\"restart\" or \"no-traffic\"", "Action for an unhealthy replica. With `no-traffic`, the replica keeps running, and receives traffic again once a check passes.", "on-failure=\"no-traffic\"")
        .default("restart"),
    PORT_OF,
];

const PORT_OF: Field =
    field("port", "a port name or number", "Container port to connect to.", "port=\"http\"").default(
        "the first port; without `port` lines, the image's `PORT`, then its lowest exposed port, then 80",
    );

const VOLUMES: &[Field] = &[
    field("path", "a path", "Mount point in the container.", "path=\"/data\"").default(REQUIRED),
    field(
        "size",
        SIZE,
        "Size limit. A persistent volume reserves the disk space immediately, and can grow later.",
        "size=\"5Gi\"",
    )
    .default("persistent: shares the node's disk; ephemeral: 1G"),
    field("ephemeral", FLAG, "Create an empty volume for each alloc, and delete it with the alloc.", "ephemeral=#true")
        .default("`#false`"),
    field("nfs", "HOST:/EXPORT", "NFS export to mount. All replicas share it, on any node.", "nfs=\"10.0.0.9:/export\""),
    field("cloud", FLAG, "Use a block volume of the cluster's cloud provider (`mill provider set`), which follows its service to another node. Requires `size`.", "cloud=#true").default("`#false`"),
    field("read-only", FLAG, "Mount the volume read-only.", "read-only=#true").default("`#false`"),
    field(
        "shared",
        FLAG,
        "Let other replicas, services and tasks of the project mount the volume at the same time. All of them must set `shared`, and all run on the volume's node.",
        "shared=#true",
    )
    .default("`#false`"),
    field("copy", FLAG, "Copy the image's files at `path` into the volume while it is empty.", "copy=#false")
        .default("`#true`; `#false` with `ephemeral`"),
    field("subpath", "a relative path", "Mount only this file or directory of the volume. A missing one is created as a directory, without the image's files. The path can't contain symbolic links.", "subpath=\"uploads\"").default("the whole volume"),
    VOLUME_BACKUP,
    field("standby", "nested fields", "Keep a copy of a service's volume on a second node, for `mill volume failover`. The service's other volumes are copied at the same instant. Changing these settings restarts nothing.", "standby every=\"5m\"").with(STANDBY),
];

const STANDBY: &[Field] = &[
    field("every", DURATION, "Interval between two syncs, at least 10s. Each sync pauses the volume's containers while it reads the last changes.", "every=\"5m\"").default(REQUIRED),
    field("node", "a node name", "Node for the copy. While the volume itself is on this node, Mill chooses another.", "node=\"node-3\"").default("the eligible node with the most free memory"),
];

const SECRETS: &[Field] = &[
    field("path", "a path", "Path of the file in the container.", "path=\"/run/secrets/tls.key\"")
        .default(REQUIRED),
    field("owner", "a user, or `USER:GROUP`", "Owner of the file.", "owner=\"app\"")
        .default("the container's user"),
    field("mode", "an octal string", "File permissions.", "mode=\"0440\"").default("0400"),
];

const STOP: &[Field] = &[
    field("signal", "a signal name", "Signal that stops the container.", "signal=\"SIGQUIT\"")
        .default("from the image, otherwise SIGTERM"),
    field("grace", DURATION, "Time between the stop signal and SIGKILL.", "grace=\"10s\"").default("10s"),
    field("drain", DURATION, "Maximum wait for in-flight HTTP requests before the stop signal. Mill doesn't wait for WebSockets and event streams. An unhealthy replica also has this long to recover.", "drain=\"10s\"")
        .default("10s"),
];

const UPDATE: &[Field] = &[
    field("parallel", COUNT, "Number of replicas to replace at a time.", "parallel=1").default("1"),
    field("order", "\"start-first\" or \"stop-first\"", "Start the new replica first, or stop the old replica first.", "order=\"stop-first\"")
        .default("start-first; stop-first with a persistent volume, a writable bind mount or a `device`, or in host mode"),
    field("deadline", DURATION, "Time after which an unfinished update of the service fails.", "deadline=\"10m\"")
        .default("10m"),
    field("monitor", DURATION, "Time after an update in which a crash of a new replica rolls the deploy back.", "monitor=\"30s\"")
        .default("5s without a health check, else 0s"),
    field("canary", COUNT, "Number of new replicas that serve beside the old ones until `mill promote`. The deadline is paused meanwhile.", "canary=1").default("0"),
    field("promote-after", DURATION, "Promote the canaries automatically after this time, unless they fail more requests or are slower than the old replicas.", "promote-after=\"5m\"")
        .default("never"),
];

const AUTO_UPDATE: &[Field] = &[
    field(
        "schedule",
        "a cron expression",
        "Cron schedule. A check that is over an hour late is skipped.",
        "schedule=\"0 4 * * sun\"",
    )
    .default("0 4 * * *"),
    SCHEDULE[0],
    field(
        "rehearse",
        FLAG,
        "With `deploy`: deploy a newer image only after it has passed a rehearsal on the latest backups.",
        "rehearse=#true",
    )
    .default("`#false`"),
];

/// The names of all of them.
pub(crate) fn names(known: &'static [Field]) -> Vec<&'static str> {
    known.iter().map(|field| field.name).collect()
}

/// The grammar as Markdown.
pub fn reference() -> String {
    let mut text = String::from("## Top-level fields\n\n");
    table(&mut text, FILE);
    let options: Vec<Field> = OPTIONS.iter().map(|option| option.field).collect();
    for (title, fields) in [
        ("`service`", SERVICE_OWN),
        ("`task`", TASK_OWN),
        ("Container options of services and tasks", &options),
    ] {
        let _ = write!(text, "\n## {title}\n\n");
        table(&mut text, fields);
    }
    let of_tasks = TASK_OWN.iter().filter(|field| !SERVICE_OWN.contains(field));
    text.push_str("\n## Nested fields\n");
    for field in SERVICE.iter().chain(of_tasks) {
        write_nested(&mut text, field, "");
    }
    text
}

/// Writes a section for the nested fields of `field`, and for theirs at any depth.
fn write_nested(text: &mut String, field: &Field, location: &str) {
    if field.fields.is_empty() {
        return;
    }
    let _ = write!(text, "\n### `{}`\n\n{}{location}\n\n", field.name, field.doc);
    table(text, field.fields);
    let inside = format!(" Write it in the block of a `{}`.", field.name);
    for nested in field.fields {
        write_nested(text, nested, &inside);
    }
}

fn table(text: &mut String, fields: &[Field]) {
    text.push_str("| Field | Type | Default | Description | Example |\n|---|---|---|---|---|\n");
    for field in fields {
        let mut meaning = field.doc.to_owned();
        if field.repeats {
            meaning.push_str(" May be repeated.");
        }
        let name = if field.fields.is_empty() {
            format!("`{}`", field.name)
        } else {
            format!("[`{0}`](#{0})", field.name)
        };
        let cells = [
            name.as_str(),
            without_article(field.takes),
            field.default,
            meaning.as_str(),
            &format!("`{}`", field.example),
        ];
        let cells: Vec<String> = cells.iter().map(|cell| escape(cell)).collect();
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
}

fn without_article(takes: &str) -> &str {
    takes.strip_prefix("a ").or_else(|| takes.strip_prefix("an ")).unwrap_or(takes)
}

fn escape(text: &str) -> String {
    text.replace('|', "\\|")
}

#[cfg(test)]
mod tests;
