//! Lists the options of a container. One row gives an option's documentation, its reader, its printer and its line in a
//! plan.

mod anonymous_volumes;
mod devices;
pub(crate) mod files;
mod hooks;
mod mounts;
mod network;
mod settings;
mod tmpfs;

use std::collections::BTreeMap;

use mill_model::ContainerOptions;
use mill_model::limits::PIDS_LIMIT_MAX;
use mill_model::spec::{ConfigFile, Lifecycle, NetworkMode};

use crate::check::lists::without_duplicates;
use crate::draft::Directory;
use crate::print;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed};
use crate::read::values::{self, Read};
use crate::read::{self, Fields};
use crate::reference::{COUNT, FLAG, Field, SIZE, TEXT, TEXTS, field};
use crate::span::Spanned;
use crate::value::{capability, device, path, user};

pub(crate) const OPTIONS: &[OptionRow] = &[
    OptionRow {
        field: field("user", TEXT, "User that the container runs as: a name or UID, optionally followed by `:` and a group.", "user \"app:app\"")
        .default("from the image"),
        read: |reader, options| options.user = reader.one(user::read),
        value: |options| Value::Text(options.user.clone()),
    },
    OptionRow {
        field: field("workdir", "a path", "Working directory.", "workdir \"/srv\"").default("from the image"),
        read: |reader, options| options.workdir = reader.one(|field, out| Ok(path::read(values::text(field, out)?, out)?.value)),
        value: |options| Value::Text(options.workdir.clone()),
    },
    OptionRow {
        field: field("read-only-root", FLAG, "Mount the root file system read-only.", "read-only-root #true")
        .default("`#false`"),
        read: |reader, options| options.read_only_root = reader.flag() == Some(true),
        value: |options| Value::Flag(options.read_only_root),
    },
    OptionRow {
        field: field("no-new-privileges", FLAG, "Prevent processes from gaining privileges, for example through setuid programs. `sudo` and `su` need `#false`. Has no effect with `privileged`. Compose services default to `#false`.", "no-new-privileges #false")
        .default("`#true`"),
        read: |reader, options| options.new_privileges = reader.flag() == Some(false),
        value: |options| Value::Flag(!options.new_privileges),
    },
    OptionRow {
        field: field("cap-add", "a list of capabilities", "Linux capabilities to add. The default set is Docker's, in mapped mode without NET_RAW. An admin must deploy them first, or each node must allow them with `allow-capabilities`.", "cap-add \"NET_ADMIN\"")
        .repeats(),
        read: |reader, options| options.cap_add = reader.list(|text, out| capability::read(&text, false, out)),
        value: |options| Value::Texts(options.cap_add.clone()),
    },
    OptionRow {
        field: field("cap-drop", "a list of capabilities", "Linux capabilities to drop. `ALL` drops every capability.", "cap-drop \"ALL\"").repeats(),
        read: |reader, options| options.cap_drop = reader.list(|text, out| capability::read(&text, true, out)),
        value: |options| Value::Texts(options.cap_drop.clone()),
    },
    OptionRow {
        field: field("devices", "a list of paths", "Node devices that the container may use. An admin must deploy them first, or each node must allow them with `allow-devices`.", "devices \"/dev/fuse\"").repeats(),
        read: |reader, options| options.devices = reader.list(device::read),
        value: |options| Value::Texts(options.devices.clone()),
    },
    OptionRow {
        field: field("device", "a CDI kind and an integer", "CDI devices, such as GPUs, for the container's exclusive use. The container is placed on a node that has this many free. Updates are stop-first.", "device \"nvidia.com/gpu\" 1").repeats(),
        read: |reader, options| options.cdi_devices = reader.each(devices::read),
        value: |options| Value::Lines(options.cdi_devices.iter().map(devices::print).collect()),
    },
    OptionRow {
        field: field("file", "a path, then a string or `from`", "Read-only file or directory that is uploaded with the deploy. A change replaces the replicas. Files aren't secret. A `from` above 1 MiB or 1,000 files is uploaded as an image, up to 2 GiB; the others share that 1 MiB.", "file \"/etc/nginx/nginx.conf\" from=\"nginx.conf\"")
            .repeats()
            .with(files::FIELDS),
        read: |reader, options| options.files = reader.each(files::read),
        value: |options| Value::Files(options.files.clone()),
    },
    OptionRow {
        field: field("mount", "a path on the node", "Bind mount of a file or directory on the node. The path must be within the node's `allow-mounts`, or be granted with `--allow-mount`. The service stays on the node where it is first placed, unless `place node` names another.", "mount \"/srv/data\" path=\"/data\"")
            .repeats()
            .with(mounts::FIELDS),
        read: |reader, options| (options.mounts, reader.directories) = reader.each(mounts::read).into_iter().unzip(),
        value: |options| Value::Lines(options.mounts.iter().map(mounts::print).collect()),
    },
    OptionRow {
        field: field("tmpfs", "a path", "File system in memory. It is empty at each start, and its content counts towards `memory`.", "tmpfs \"/run\"")
            .repeats()
            .with(tmpfs::FIELDS),
        read: |reader, options| options.tmpfs = reader.each(tmpfs::read).into_iter().collect(),
        value: |options| Value::Lines(options.tmpfs.iter().map(tmpfs::print).collect()),
    },
    OptionRow {
        field: field("shm-size", SIZE, "Size of `/dev/shm`. Its content counts towards `memory`.", "shm-size \"256M\"").default("64M"),
        read: |reader, options| options.shm_size = reader.one(|field, out| Ok(values::size(field, 1, out)?.value)),
        value: |options| Value::Text(options.shm_size.map(|size| size.to_string())),
    },
    OptionRow {
        field: field("network", "`mapped`, `private`, `none`, `host` or `service:NAME`", "Network mode. `mapped` shares the node's network. `private` gives the container its own address, loopback interface and ports. `none` gives it only a loopback interface. `host` lets it bind the node's ports; an admin must deploy it first. `service:NAME` runs it beside each replica of that service, in that replica's network.", "network \"private\"")
            .default("`mapped`"),
        read: |reader, options| (options.network.mode, options.network.owner) = reader.spanned(network::mode).unwrap_or_default(),
        value: |options| Value::Text((options.network.mode != NetworkMode::Mapped).then(|| options.network.mode_text())),
    },
    OptionRow {
        field: field("join", "a network name", "Network that the container is a member of. A service in private mode is reached only by members of its networks, unless it has `allow`.", "join \"backend\"")
            .default("the project's network `default`")
            .repeats()
            .with(network::JOIN_FIELDS),
        read: |reader, options| options.network.joins = reader.each(network::join),
        value: |options| Value::Lines(options.network.joins.iter().map(network::print_join).collect()),
    },
    OptionRow {
        field: field("dns-round-robin", FLAG, "Resolve the service's names to the addresses of its replicas, instead of the service address. Clients must then resolve them again after an update. Needs private mode.", "dns-round-robin #true")
            .default("`#false`"),
        read: |reader, options| options.network.dns_round_robin = reader.spanned(values::flag) == Some(true),
        value: |options| Value::Flag(options.network.dns_round_robin),
    },
    OptionRow {
        field: field("dns", "a list of addresses", "DNS servers for names outside the cluster. Needs private mode.", "dns \"1.1.1.1\"").default("the node's").repeats(),
        read: |reader, options| {
            options.network.dns_servers = reader.list(network::dns_server).iter().filter_map(|text| text.parse().ok()).collect();
        },
        value: |options| Value::Texts(options.network.dns_servers.iter().map(ToString::to_string).collect()),
    },
    OptionRow {
        field: field("dns-search", "a list of domains", "DNS search domains; `.` for none. Needs private mode.", "dns-search \"example.com\"").default("the node's").repeats(),
        read: |reader, options| options.network.dns_search = reader.list(network::dns_domain),
        value: |options| Value::Texts(options.network.dns_search.clone()),
    },
    OptionRow {
        field: field("dns-options", TEXTS, "Resolver options, as in resolv.conf(5). Needs private mode.", "dns-options \"timeout:2\"").default("the node's").repeats(),
        read: |reader, options| options.network.dns_options = reader.list(network::dns_option),
        value: |options| Value::Texts(options.network.dns_options.clone()),
    },
    OptionRow {
        field: field("mtu", COUNT, "Upper limit for the MTU of the container's interface. Needs private mode.", "mtu 1300").default("the node's, at most 1420"),
        read: |reader, options| options.network.mtu = reader.spanned(network::mtu),
        value: |options| Value::Lines(options.network.mtu.iter().map(u32::to_string).collect()),
    },
    OptionRow {
        field: field("hostname", "a host name", "Host name inside the container. In private mode, the members of its networks can resolve it; otherwise use `alias`.", "hostname \"rabbit\"")
            .default("the service name with a persistent volume, otherwise the alloc ID"),
        read: |reader, options| options.hostname = reader.one(|field, out| settings::host_name(&values::text(field, out)?, out)),
        value: |options| Value::Text(options.hostname.clone()),
    },
    OptionRow {
        field: field("extra-hosts", "a map of names to addresses", "Additional `/etc/hosts` entries. `host-gateway` means the node's address.", "extra-hosts { legacy \"10.0.0.9\" }"),
        read: |reader, options| options.extra_hosts = reader.pairs(settings::extra_host),
        value: |options| Value::pairs(&options.extra_hosts),
    },
    OptionRow {
        field: field("ulimits", "a map of names to limits", "Resource limits, named as in getrlimit(2). Each is an integer, `unlimited` or `SOFT:HARD`. `nice` and `rtprio` need the same permission as the capability SYS_NICE.", "ulimits nofile=\"4096:8192\" memlock=\"unlimited\"")
            .default("`nofile=\"65536:1048576\"`"),
        read: |reader, options| options.ulimits = reader.pairs(settings::ulimit),
        value: |options| Value::pairs(&options.ulimits),
    },
    OptionRow {
        field: field("sysctls", "a map of names to values", "Namespaced kernel parameters: `kernel.shm…`, `kernel.msg…`, `kernel.sem` and `fs.mqueue.…`. A container with its own network can also set `net.…`.", "sysctls kernel.shmmax=1073741824"),
        read: |reader, options| {
            let has_own = options.network.mode.has_own_namespace();
            options.sysctls = reader.pairs(if has_own { settings::sysctl_with_network } else { settings::sysctl });
        },
        value: |options| Value::pairs(&options.sysctls),
    },
    OptionRow {
        field: field("groups", TEXTS, "Supplementary groups, by name or GID.", "groups \"video\" \"999\"").repeats(),
        read: |reader, options| options.groups = reader.list(settings::group),
        value: |options| Value::Texts(options.groups.clone()),
    },
    OptionRow {
        field: field("pids", COUNT, "Maximum number of processes and threads.", "pids 20000").default("4096"),
        read: |reader, options| options.pids = reader.one(|field, out| Ok(values::count(field, 1..=PIDS_LIMIT_MAX, out)?.value)),
        value: |options| Value::Lines(options.pids.iter().map(u32::to_string).collect()),
    },
    OptionRow {
        field: field("tty", FLAG, "Allocate a terminal. This merges stderr into stdout.", "tty #true").default("`#false`"),
        read: |reader, options| options.tty = reader.flag() == Some(true),
        value: |options| Value::Flag(options.tty),
    },
    OptionRow {
        field: field("stdin-open", FLAG, "Keep standard input open, so that a shell or an interpreter doesn't exit.", "stdin-open #true").default("`#false`"),
        read: |reader, options| options.stdin = reader.flag() == Some(true),
        value: |options| Value::Flag(options.stdin),
    },
    OptionRow {
        field: field("init", FLAG, "Run a small init process that forwards signals and reaps orphaned processes.", "init #true").default("`#false`"),
        read: |reader, options| options.init = reader.flag() == Some(true),
        value: |options| Value::Flag(options.init),
    },
    OptionRow {
        field: field("keep-writes", FLAG, "Keep the writable layer across crashes, `mill restart` and `mill stop`, until the service changes or the replica leaves its node. Restarts are then stop-first. With `disk`, a reboot empties the layer.", "keep-writes #true").default("`#false`"),
        read: |reader, options| options.keep_writes = reader.flag() == Some(true),
        value: |options| Value::Flag(options.keep_writes),
    },
    OptionRow {
        field: field("lifecycle", "\"strict\" or \"docker\"", "With `docker`, a deploy isn't rolled back for its health unless the service had a healthy replica, unhealthy replicas get traffic if no other is healthy, any port makes a replica without `health` healthy, and `PORT` is set only for a single port. Compose services default to `docker`.", "lifecycle \"docker\"").default("strict"),
        read: |reader, options| {
            options.lifecycle = reader.one(|field, out| Ok(read::choice(field, &Lifecycle::WORDS, out)?.value)).unwrap_or_default();
        },
        value: |options| Value::Text((options.lifecycle != Lifecycle::Strict).then(|| options.lifecycle.word().to_owned())),
    },
    OptionRow {
        field: field("max-restarts", COUNT, "Consecutive crashes after which a replica is restarted. After one more it stays stopped until it is replaced. Tasks are never restarted.", "max-restarts 3").default("no limit"),
        read: |reader, options| options.max_restarts = reader.one(|field, out| Ok(values::count(field, 0..=u32::MAX, out)?.value)),
        value: |options| Value::Lines(options.max_restarts.iter().map(u32::to_string).collect()),
    },
    OptionRow {
        field: field("post-start", "a program and its arguments", "Command that runs in the container after each start, before its health is checked. If it fails or takes more than 10 minutes, the start fails.", "post-start \"chown\" \"app\" \"/data\" user=\"root\"")
            .repeats()
            .with(hooks::FIELDS),
        read: |reader, options| options.post_start = reader.each(hooks::read),
        value: |options| Value::Lines(options.post_start.iter().map(hooks::print).collect()),
    },
    OptionRow {
        field: field("pre-stop", "a program and its arguments", "Command that runs in the container before its stop signal. The commands have the `grace` of `stop`, in addition to the program's. A failure doesn't prevent the stop.", "pre-stop \"/app/flush\"")
            .repeats()
            .with(hooks::FIELDS),
        read: |reader, options| options.pre_stop = reader.each(hooks::read),
        value: |options| Value::Lines(options.pre_stop.iter().map(hooks::print).collect()),
    },
    OptionRow {
        field: field("anonymous-volume", "a path", "Persistent volume for each replica. A replica's replacement inherits the volume, so updates are stop-first. A task gets a temporary directory instead.", "anonymous-volume \"/cache\"")
            .repeats()
            .with(anonymous_volumes::FIELDS),
        read: |reader, options| options.anonymous_volumes = reader.each(anonymous_volumes::read),
        value: |options| Value::Lines(options.anonymous_volumes.iter().map(anonymous_volumes::print).collect()),
    },
    OptionRow {
        field: field("privileged", FLAG, "Grant all capabilities and all devices of the node, and disable the seccomp filter. An admin must deploy it first.", "privileged #true").default("`#false`"),
        read: |reader, options| options.privileged = reader.flag() == Some(true),
        value: |options| Value::Flag(options.privileged),
    },
    OptionRow {
        field: field("apparmor", "a profile name", "AppArmor profile, which must be loaded on the node, or `unconfined`. It has no effect on a node without AppArmor.", "apparmor \"unconfined\"").default("`mill-default`"),
        read: |reader, options| options.apparmor = reader.one(|field, out| Ok(values::text(field, out)?.value)),
        value: |options| Value::Text(options.apparmor.clone()),
    },
    OptionRow {
        field: field("log-size", "a size, or `none`", "Size of a replica's log, for each of stdout and stderr. `none` discards a service's output.", "log-size \"30M\"").default("the cluster's `log-size`, which is also the maximum"),
        read: |reader, options| options.log_size = reader.one(settings::log_size),
        value: |options| Value::Text(options.log_size.map(|size| if size.0 == 0 { "none".to_owned() } else { size.to_string() })),
    },
    OptionRow {
        field: field("host-pid", FLAG, "Use the node's PID namespace. The container can then see and signal the node's processes. An admin must deploy it first.", "host-pid #true").default("`#false`"),
        read: |reader, options| options.host_pid = reader.flag() == Some(true),
        value: |options| Value::Flag(options.host_pid),
    },
    OptionRow {
        field: field("host-ipc", FLAG, "Use the node's IPC namespace and its `/dev/shm`. An admin must deploy it first.", "host-ipc #true").default("`#false`"),
        read: |reader, options| options.host_ipc = reader.flag() == Some(true),
        value: |options| Value::Flag(options.host_ipc),
    },
    OptionRow {
        field: field("metadata", FLAG, "Allow access to the cloud's metadata service. An admin must deploy it first. The node's kernel must support port mapping.", "metadata #true").default("`#false`"),
        read: |reader, options| options.metadata = reader.flag() == Some(true),
        value: |options| Value::Flag(options.metadata),
    },
];

pub(crate) struct OptionRow {
    pub(crate) field: Field,
    read: fn(&mut Reader<'_>, &mut ContainerOptions),
    value: fn(&ContainerOptions) -> Value,
}

#[derive(PartialEq)]
enum Value {
    Flag(bool),
    Text(Option<String>),
    Texts(Vec<String>),
    /// One line of KDL for each, without the option's name.
    Lines(Vec<String>),
    Files(Vec<ConfigFile>),
}

impl Value {
    fn pairs(all: &BTreeMap<String, impl ToString>) -> Self {
        let pair = |(name, value): (&String, &_)| {
            format!("{}={}", print::word(name), print::text(&ToString::to_string(value)))
        };
        let all: Vec<String> = all.iter().map(pair).collect();
        Self::Lines((!all.is_empty()).then(|| all.join(" ")).into_iter().collect())
    }
}

/// The items of each option that is a list, with their places in the file. Those of `file` and `mount` are paths in the container.
pub(crate) type Lists = BTreeMap<&'static str, Vec<Spanned<String>>>;

type Item<T> = Result<(Spanned<String>, T), ErrorGuaranteed>;

/// Reads the option of one row.
struct Reader<'a> {
    name: &'static str,
    fields: &'a Fields<'a>,
    lists: Lists,
    /// One for each `mount`.
    directories: Vec<Option<Directory>>,
    out: &'a mut DiagnosticSink,
}

impl Reader<'_> {
    fn one<T>(
        &mut self,
        read: fn(&read::Field<'_>, &mut DiagnosticSink) -> Result<T, ErrorGuaranteed>,
    ) -> Option<T> {
        read(self.fields.one(self.name)?, self.out).ok()
    }

    /// Reads an option whose place a rule over the whole container needs.
    fn spanned<T>(&mut self, read: fn(&read::Field<'_>, &mut DiagnosticSink) -> Read<T>) -> Option<T> {
        let Spanned { value, span } = self.one(read)?;
        self.lists.insert(self.name, vec![Spanned::new(self.name.to_owned(), span)]);
        Some(value)
    }

    /// Reads an option that is repeated for each item. `read` returns the item with the text by which it is known.
    fn each<T>(&mut self, read: fn(&read::Field<'_>, &str, &mut DiagnosticSink) -> Item<T>) -> Vec<T> {
        let items =
            self.fields.all(self.name).filter_map(|field| read(field, &self.fields.owner, self.out).ok());
        let (names, items) = items.unzip();
        self.lists.insert(self.name, names);
        items
    }

    fn pairs<T>(&mut self, read: settings::ReadPair<T>) -> BTreeMap<String, T> {
        self.fields.one(self.name).map(|field| settings::pairs(field, read, self.out)).unwrap_or_default()
    }

    fn flag(&mut self) -> Option<bool> {
        self.one(values::flag).map(|flag| flag.value)
    }

    fn list(&mut self, read: fn(Spanned<String>, &mut DiagnosticSink) -> Read<String>) -> Vec<String> {
        let written: Vec<_> =
            self.fields.all(self.name).flat_map(|field| values::texts(field, self.out)).collect();
        let items = written.into_iter().filter_map(|text| read(text, self.out).ok()).collect();
        let items = without_duplicates(self.name, items, self.out);
        self.lists.entry(self.name).or_insert(items).iter().map(|item| item.value.clone()).collect()
    }
}

pub(crate) fn read(
    fields: &Fields<'_>,
    out: &mut DiagnosticSink,
) -> (ContainerOptions, Lists, Vec<Directory>) {
    let (mut options, mut reader) = (
        ContainerOptions::default(),
        Reader { name: "", fields, lists: Lists::new(), directories: vec![], out },
    );
    for row in OPTIONS {
        reader.name = row.field.name;
        (row.read)(&mut reader, &mut options);
    }
    if let Some(kinds) = reader.lists.get("device") {
        devices::refuse_repeats(kinds, reader.out);
    }
    (options, reader.lists, reader.directories.into_iter().flatten().collect())
}

/// Returns the name and the KDL value of each option that isn't as by default.
pub(crate) fn lines(options: &ContainerOptions) -> impl Iterator<Item = (&'static str, String)> {
    let changed =
        OPTIONS.iter().filter(|row| (row.value)(options) != (row.value)(&ContainerOptions::default()));
    changed.flat_map(|row| {
        let lines = match (row.value)(options) {
            Value::Flag(flag) => vec![format!("#{flag}")],
            Value::Text(text) => text.as_deref().map(print::text).into_iter().collect(),
            Value::Texts(texts) => vec![print::texts(&texts)],
            Value::Lines(lines) => lines,
            Value::Files(all) => all.iter().map(files::print).collect(),
        };
        lines.into_iter().map(|line| (row.field.name, line))
    })
}

/// Returns the name and the value of each option that has one, as a plan shows them.
pub fn describe_options(options: &ContainerOptions) -> impl Iterator<Item = (String, String)> {
    OPTIONS.iter().flat_map(|row| {
        let value = match (row.value)(options) {
            Value::Flag(flag) => Some(flag.to_string()),
            Value::Text(text) => text,
            Value::Texts(texts) => (!texts.is_empty()).then(|| texts.join(" ")),
            Value::Lines(lines) => (!lines.is_empty()).then(|| lines.join("; ")),
            Value::Files(all) => return all.iter().flat_map(files::describe).collect(),
        };
        Vec::from_iter(value.map(|value| (row.field.name.to_owned(), value)))
    })
}
