//! Explains why a bind mount is refused.

use std::path::Path;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, quote};

use super::classify::{Access, Facts, MountKind, Refusal};
use super::facts::NewFiles;
use super::usage::declared_kind;
use crate::convert::mounts::Mount;
use crate::convert::proxies::PROXIES;
use crate::convert::{Converter, unsupported};
use crate::docker_socket::program;
use crate::normalize::RELATIVE;
use crate::tree::Node;

/// Beginnings of the names of images that do nothing but manage Docker.
const DOCKER_TOOLS: [&str; 8] = [
    "acme-companion",
    "autoheal",
    "docker-gen",
    "docker-socket-proxy",
    "dockge",
    "dozzle",
    "ofelia",
    "portainer",
];

/// The same for those that `auto-update` replaces.
const IMAGE_WATCHERS: [&str; 2] = ["diun", "watchtower"];

impl Converter<'_> {
    pub(in crate::convert) fn check_declared_kind(&mut self, mount: &Node) {
        let Some((kind, node)) = declared_kind(mount).zip(mount.get("x-mill.kind")) else { return };
        let is_possible =
            mount.text_at("type") == "bind" && (mount.is_set(RELATIVE) || kind == MountKind::Host);
        if !is_possible {
            let problem = unsupported(node.span, "only a bind mount of a relative path has a `kind`");
            self.error(problem.hint("remove `kind`, or write the source as `./PATH`"));
        } else if self.usage.declared(mount.text_at("source")) != Some(kind) {
            let problem = unsupported(node.span, "another mount gives this path a different `kind`");
            self.error(problem.because("all services see the same files").hint("give both the same kind"));
        }
    }

    pub(super) fn refuse(&mut self, mount: Mount<'_>, refusal: Refusal, facts: &Facts, new: &NewFiles) {
        let shown = quote(&self.shown(Path::new(mount.source)));
        let problem = |message: &str| unsupported(mount.origin, format!("{shown} {message}"));
        let problem = match refusal {
            Refusal::FrozenCode => {
                let example = quote(&self.shown(new.code.as_deref().unwrap_or(Path::new(mount.source))));
                let upload = if mount.is_read_only || facts.deployed.has_volume {
                    "give it `x-mill: {kind: content}`"
                } else {
                    "add `:ro`"
                };
                problem("has source code, and later deploys wouldn't update it")
                    .because(format!(
                        "a writable path is copied into a volume only once, and would hide each new version of {example}"
                    ))
                    .hint(format!(
                        "to run the image's code, remove the mount, or leave out its override file with `-f compose.yaml`; \
                         to upload all of its files, hidden ones too, with each deploy, {upload}; if it is data, give it `x-mill: {{kind: data}}`"
                    ))
            }
            Refusal::EditedFile => problem("now contains text: is it configuration or data?")
                .because("it was treated as data at its first deploy, and its volume doesn't get your edits")
                .hint("add `:ro` to upload it with each deploy, or `:rw` to keep the file that containers have written"),
            Refusal::MissingContent => missing(mount.origin, &shown)
                .because("each deploy uploads it, so the service would lose its files")
                .hint("add it to this checkout, or remove the mount"),
            Refusal::NotUploadable => problem("can't be uploaded")
                .because("content must be readable, not above the project, and at most 2 GiB in 200,000 files")
                .hint("mount only the files that the service needs, or give it `x-mill: {kind: data}`"),
            Refusal::ProductionData => problem("can't be uploaded to this environment")
                .because("it may hold production's live data")
                .hint(match facts.access {
                    Access::ReadOnly => "if it holds none, deploy production with `:ro` first, or give it `x-mill: {kind: content}`",
                    _ => "mount only directories that hold no data, or deploy from another checkout",
                }),
            Refusal::NotCopyable => problem("can't be mounted from here")
                .because("Mill copies no sockets, devices or directories above the project")
                .hint("deploy it on the node once, or mount only the directories that the service needs"),
            Refusal::DataOnNode => problem("can't become a volume from here")
                .because("its data is in a directory of the node")
                .hint("run `mill stop` and `mill up` in the project's directory on that node"),
            Refusal::NotOnNode => problem("can't be mounted from here")
                .because("its kind is `host`, and this machine isn't the node")
                .hint("deploy it on the node once, or write the absolute path that it has there"),
        };
        self.error(problem);
    }

    pub(super) fn refuse_docker_socket(&mut self, origin: Span, service: &Node) {
        let name = program(service);
        let hint = if PROXIES.contains(&name) {
            "add `x-mill: {docker-socket: drop-service}` to the service: Mill's own proxy then serves the host names of this project's services, unless this proxy may restrict access to them"
        } else if IMAGE_WATCHERS.iter().any(|tool| name.starts_with(tool)) {
            "add `x-mill: {docker-socket: drop-service}` to the service, and `x-mill: {auto-update: deploy}` or `notify` to those that it watched"
        } else if DOCKER_TOOLS.iter().any(|tool| name.starts_with(tool)) {
            "add `x-mill: {docker-socket: drop-service}` to the service: it only works with Docker"
        } else {
            "add `x-mill: {docker-socket: drop-mount}` to run the service without the features that need Docker, `drop-service` to leave it out, or `mount` if it starts containers on a Docker that the node has"
        };
        self.error(
            unsupported(origin, "Docker's socket can't be mounted")
                .because("Mill doesn't provide the Docker API")
                .hint(hint),
        );
    }
}

pub(super) fn missing(origin: Span, shown: &str) -> RawDiagnostic {
    RawDiagnostic::new(Code::UnreadableFile, origin, format!("{shown} doesn't exist"))
}
