//! Converts `volumes`, `volumes_from` and `tmpfs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::path::Path;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, quote, text};
use mill_model::Bytes;
use mill_model::limits::{NAME_LENGTH_MAX, SCRATCH_BYTES_MIN};

use super::page::{FALSE, Line, TRUE};
use super::secrets::is_external;
use super::{Converter, MountKind, Workload, differs, lifecycle, names, service, unsupported};
use crate::normalize::RELATIVE;
use crate::tree::Node;
use crate::{Model, paths, units};

#[derive(Clone, Copy)]
pub(super) struct Mount<'a> {
    pub(super) source: &'a str,
    pub(super) target: &'a str,
    pub(super) is_read_only: bool,
    /// True if a missing source of a bind mount isn't created.
    pub(super) must_exist: bool,
    /// True if the volume stays without the image's files.
    pub(super) is_left_empty: bool,
    /// The part of a named volume that is mounted. Empty for all of it.
    pub(super) subpath: &'a str,
    pub(super) origin: Span,
}

impl<'a> Mount<'a> {
    fn of(node: &'a Node, is_read_only: bool) -> Self {
        Self {
            source: node.text_at("source"),
            target: node.text_at("target"),
            is_read_only: is_read_only || node.is_set("read_only"),
            must_exist: node.text_at("bind.create_host_path") == "false",
            is_left_empty: node.is_set("volume.nocopy"),
            subpath: node.text_at("volume.subpath"),
            origin: node.span,
        }
    }

    fn quoted_subpath(self) -> Option<String> {
        (!matches!(self.subpath, "" | ".")).then(|| text(self.subpath))
    }
}

impl<'a> Converter<'a> {
    pub(super) fn mounts(&mut self, workload: &mut Workload<'a>) {
        let service = workload.service;
        let mut all: Vec<(&Node, bool)> = service.items("volumes").iter().map(|node| (node, false)).collect();
        for from in service.items("volumes_from") {
            if self.report.spend(all.len() * size_of::<Line>(), from.span).is_err() {
                return;
            }
            let (name, options) = from.text().split_once(':').unwrap_or((from.text(), ""));
            if name == "container" {
                self.error(
                    unsupported(from.span, "there is no such container")
                        .because("Mill refers to services, not to container names")
                        .hint("name a service"),
                );
            }
            let other = self.model.all_services().find(|(key, _)| *key == name).map(|(_, other)| other);
            all.extend(
                other
                    .into_iter()
                    .flat_map(|other| other.items("volumes"))
                    .map(|node| (node, options == "ro")),
            );
        }
        let mut targets = BTreeSet::new();
        all.retain(|(node, _)| targets.insert(Path::new(node.text_at("target"))));
        for (node, is_read_only) in all {
            let mount = Mount::of(node, is_read_only);
            let Mount { source, target, .. } = mount;
            self.check_declared_kind(node);
            let is_covered = Path::new(target).ancestors().skip(1).any(|above| targets.contains(above));
            let line = match node.get("type").map_or("volume", Node::text) {
                "bind" => self.bind(workload, mount, node.is_set(RELATIVE)),
                "tmpfs" => Some(long_tmpfs(mount, node, workload)),
                "volume" if source.is_empty() => {
                    self.anonymous(mount, is_covered || service.is_set("read_only"), workload)
                }
                "volume" => self.named(mount, workload),
                other => {
                    let problem = unsupported(node.span, format!("a volume can't be of the type `{other}`"));
                    self.error(
                        problem
                            .because("Mill mounts volumes, paths and files")
                            .hint("use `volume` or `bind`"),
                    );
                    None
                }
            };
            let line = line.map(|line| self.name_directory(workload, node, line));
            let line = line.map(|line| self.with_propagation(line, node));
            let kind = match line.as_ref().map(|line| line.name.as_str()) {
                Some("file") => Some(MountKind::Content),
                Some("mount") => Some(MountKind::Host),
                Some("volume") => Some(MountKind::Data),
                _ => None,
            };
            workload.lines.extend(line);
            if node.is_set(RELATIVE)
                && let Some(kind) = kind
            {
                self.bind_written_below(workload, mount, kind, &targets);
            }
        }
        for node in service.items("tmpfs") {
            workload.add(short_tmpfs(node, workload));
        }
    }

    /// A container that can't pass the volume on uses its own directory instead, unless that can't be written.
    fn anonymous(&mut self, mount: Mount<'_>, needs_volume: bool, workload: &Workload<'_>) -> Option<Line> {
        if service::passes_volumes_on(workload) {
            let line = Line::new("anonymous-volume", mount.origin).text(mount.target);
            return Some(line.maybe("copy", mount.is_left_empty.then_some(FALSE)));
        }
        let message = match needs_volume {
            true => "this anonymous volume holds 1G, and is lost when its container is replaced",
            false => "this anonymous volume is lost when its container is replaced",
        };
        let problem = differs(mount.origin, message)
            .because("a task, a canary and a start-first update have no stopped predecessor to take it from");
        self.warning(problem.hint(format!("name it to keep it: `data:{}`", mount.target)));
        needs_volume
            .then(|| ephemeral(mount, "", workload).maybe("copy", (!mount.is_left_empty).then_some(TRUE)))
    }

    fn named(&mut self, mount: Mount<'a>, workload: &Workload<'a>) -> Option<Line> {
        let definition = self.definition("volumes", mount.source, mount.origin)?;
        self.apply_rules(definition, "volumes", workload.network);
        if let Some(directory) =
            self.model.shared_volumes.get(&docker_name(self.model, mount.source, definition))
        {
            let source = paths::to_text(&paths::absolute(mount.subpath, Path::new(directory)));
            return self.bind(workload, Mount { source: &source, ..mount }, false);
        }
        let is_filled =
            |options: &&Node| options.map().into_iter().flatten().any(|(_, value)| !value.text().is_empty());
        if let Some(options) = definition.get("driver_opts").filter(is_filled) {
            for (name, policy) in policies(definition) {
                let problem =
                    unsupported(policy.key, format!("a volume with `driver_opts` can't have a `{name}`"))
                        .because("Mill copies only its own persistent volumes");
                self.error(problem.hint("remove one of them"));
            }
            return self.with_driver_options(mount, options, workload);
        }
        let name =
            self.volume_names.get(mount.source).map_or_else(|| mount.source.to_owned(), ToString::to_string);
        let identity = identity(self.model, mount.source);
        let spelling = *self.volume_spellings.entry(name.clone()).or_insert(identity);
        if spelling != identity {
            let message =
                format!("the volumes {} and {} have conflicting names", quote(spelling), quote(identity));
            self.error(
                RawDiagnostic::new(Code::DuplicateName, mount.origin, message)
                    .because(format!("both are `{name}` in Mill"))
                    .hint("rename one of them"),
            );
        }
        let volume = self.volume_names.get(mount.source).filter(|_| is_external(definition));
        if let Some(volume) = volume.filter(|volume| !self.model.deployed.volumes.contains(*volume)) {
            let in_docker = definition.get("external.name").map_or(identity, Node::text);
            self.missing_volumes.insert(in_docker.to_owned(), volume.clone());
        }
        let size = units::bytes(definition.text_at("x-mill.size")).map(|size| text(&Bytes(size).to_string()));
        let mut line = Line::new("volume", mount.origin)
            .text(&name)
            .field("path", text(mount.target))
            .maybe("subpath", mount.quoted_subpath())
            .maybe("size", size)
            .maybe("cloud", definition.is_set("x-mill.cloud").then_some(TRUE))
            .maybe("read-only", mount.is_read_only.then_some(TRUE))
            .maybe("shared", self.shared_volumes.contains(identity).then_some(TRUE))
            .maybe("copy", mount.is_left_empty.then_some(FALSE));
        let is_first =
            workload.lines.iter().all(|other| other.name != "volume" || other.values != line.values);
        for (name, policy) in policies(definition) {
            if is_first && policy_owner(self.model, mount.source) == Some(workload.name) {
                line.fields.extend(self.volume_policy(workload, name, policy));
            }
        }
        Some(line)
    }

    fn with_driver_options(
        &mut self,
        mount: Mount<'_>,
        options: &Node,
        workload: &Workload<'_>,
    ) -> Option<Line> {
        let mut flags = options.text_at("o").split(',');
        if options.text_at("type") == "tmpfs" && workload.follows_docker() {
            let own = flags.filter(|flag| !flag.is_empty());
            let all: Vec<&str> = ["exec"].into_iter().chain(own).collect();
            return Some(
                Line::new("tmpfs", mount.origin).text(mount.target).field("options", text(&all.join(","))),
            );
        }
        if options.text_at("type") == "tmpfs" {
            return Some(ephemeral(
                mount,
                flags.find_map(|flag| flag.strip_prefix("size=")).unwrap_or_default(),
                workload,
            ));
        }
        if matches!(options.text_at("type"), "nfs" | "nfs4") {
            return Some(self.file_server(mount, options));
        }
        if flags.any(|flag| flag == "bind") {
            let source = paths::absolute(options.text_at("device"), &self.model.directory);
            let source = paths::to_text(&paths::absolute(mount.subpath, &source));
            return self.bind(
                workload,
                Mount { source: &source, ..mount },
                !options.text_at("device").starts_with('/'),
            );
        }
        let problem = unsupported(options.key, "these `driver_opts` aren't supported")
            .because("Mill doesn't mount block devices, or network file systems other than NFS");
        self.error(problem.hint("mount it on the node, and name that path: `/mnt/share:/path`"));
        None
    }

    fn file_server(&mut self, mount: Mount<'_>, options: &Node) -> Line {
        let flags: Vec<&str> = options.text_at("o").split(',').map(str::trim).collect();
        let device = options.text_at("device");
        let (named, export) = device.split_once(":/").unwrap_or(("", device.trim_start_matches('/')));
        let server = match flags.iter().find_map(|flag| flag.strip_prefix("addr=")).unwrap_or(named) {
            address if address.parse::<Ipv6Addr>().is_ok() => format!("[{address}]"),
            server => server.to_owned(),
        };
        let is_kept = |flag: &&str| flag.starts_with("addr=") || ["", "rw", "ro", "hard"].contains(flag);
        let unused: Vec<&str> = flags.iter().copied().filter(|flag| !is_kept(flag)).collect();
        if !unused.is_empty() {
            self.warning(
                differs(options.key, format!("the options {} aren't used", quote(&unused.join(","))))
                    .because("Mill mounts with `hard`, and the newest version that the server has")
                    .hint("if you need them, write them into /etc/nfsmount.conf of each node"),
            );
        }
        Line::new("volume", mount.origin)
            .text(&names::of(mount.source))
            .field("path", text(mount.target))
            .maybe("subpath", mount.quoted_subpath())
            .field("nfs", text(&format!("{server}:/{export}")))
            .maybe("read-only", (mount.is_read_only || flags.contains(&"ro")).then_some(TRUE))
    }
}

/// The named volumes that several containers may have at a time. Services that aren't meant now count too, so that the
/// others are the same whichever are meant.
pub(super) fn shared_volumes(model: &Model) -> BTreeSet<&str> {
    let services: BTreeMap<&str, &Node> = model.all_services().collect();
    let lenders = services.values().flat_map(|service| service.items("volumes_from"));
    let lenders: BTreeSet<&str> = lenders.filter_map(|from| from.text().split(':').next()).collect();
    let (mut seen, mut shared) = (BTreeSet::new(), BTreeSet::new());
    for (name, service) in services {
        let counts = ["scale", "deploy.replicas"].map(|key| service.text_at(key).parse::<u32>().unwrap_or(1));
        let has_company = counts.iter().any(|count| *count > 1)
            || service.text_at("deploy.update_config.order") == "start-first"
            || lenders.contains(name);
        let sources: BTreeSet<&str> =
            service.items("volumes").iter().map(|node| identity(model, node.text_at("source"))).collect();
        shared.extend(sources.into_iter().filter(|source| !seen.insert(*source) || has_company));
    }
    shared
}

/// The `backup` and `standby` of a top-level volume.
fn policies(definition: &Node) -> impl Iterator<Item = (&'static str, &Node)> {
    ["backup", "standby"].into_iter().filter_map(|name| Some((name, definition.get("x-mill")?.child(name)?)))
}

/// The service whose config gets those: the first that writes to it, else the first that reads it. A task comes last,
/// and gets an error. Services that aren't meant now count too, so that the choice doesn't depend on them.
fn policy_owner<'a>(model: &'a Model, volume: &str) -> Option<&'a str> {
    let meant = model.services();
    let users = model.all_services().filter_map(|(name, service)| {
        let mount = service.items("volumes").iter().find(|node| node.text_at("source") == volume)?;
        let is_inactive = service.get("profiles").is_some() && meant.iter().all(|(other, _)| *other != name);
        Some(((lifecycle::is_task(model, name, service), is_inactive, mount.is_set("read_only")), name))
    });
    users.min_by_key(|(rank, _)| *rank).map(|(_, name)| name)
}

/// The `name` of a volume, else its key. Two keys with one `name` are one volume.
fn identity<'a>(model: &'a Model, key: &'a str) -> &'a str {
    let name = model.tree.get("volumes").and_then(|all| all.child(key)).map(|it| it.text_at("name"));
    name.filter(|name| !name.is_empty()).unwrap_or(key)
}

/// Returns the name that Docker gives a volume.
fn docker_name(model: &Model, key: &str, definition: &Node) -> String {
    match definition.get("external.name").or(definition.get("name")) {
        Some(name) => name.text().to_owned(),
        None if is_external(definition) => key.to_owned(),
        None => format!("{}_{key}", model.name),
    }
}

/// Converts an item of `tmpfs`.
fn short_tmpfs(node: &Node, workload: &Workload<'_>) -> Line {
    let (target, options) = node.text().split_once(':').unwrap_or((node.text(), ""));
    if workload.follows_docker() {
        let line = Line::new("tmpfs", node.span).text(target);
        return line.maybe("options", (!options.is_empty()).then(|| text(options)));
    }
    let size = options.split(',').find_map(|option| option.strip_prefix("size=")).unwrap_or_default();
    let mount = Mount {
        source: "",
        target,
        is_read_only: false,
        must_exist: false,
        is_left_empty: true,
        subpath: "",
        origin: node.span,
    };
    ephemeral(mount, size, workload)
}

/// Converts an item of `volumes` with `type: tmpfs`. With the strict lifecycle it stays on disk, as it was deployed.
fn long_tmpfs(mount: Mount<'_>, node: &Node, workload: &Workload<'_>) -> Line {
    if !workload.follows_docker() {
        return ephemeral(mount, node.text_at("tmpfs.size"), workload);
    }
    let settings =
        ["size", "mode"].map(|name| Some(format!("{name}={}", node.get("tmpfs")?.child(name)?.text())));
    let options: Vec<String> =
        settings.into_iter().flatten().chain(mount.is_read_only.then(|| "ro".to_owned())).collect();
    let line = Line::new("tmpfs", mount.origin).text(mount.target);
    line.maybe("options", (!options.is_empty()).then(|| text(&options.join(","))))
}

/// An empty directory, named after its path.
fn ephemeral(mount: Mount<'_>, size: &str, workload: &Workload<'_>) -> Line {
    let number = workload.lines.iter().filter(|line| line.name == "volume").count() + 1;
    let name: String = format!("tmp{number}-{}", mount.target).chars().take(NAME_LENGTH_MAX).collect();
    let size = units::bytes(size)
        .filter(|size| *size > 0)
        .map(|size| text(&Bytes(size.max(SCRATCH_BYTES_MIN)).to_string()));
    let line = Line::new("volume", mount.origin).text(&names::of(&name)).field("path", text(mount.target));
    line.field("ephemeral", TRUE).maybe("size", size)
}
