//! Converts `image` and `build`.

use std::path::Path;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote};
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{BuildSpec, SecretBox, WorkloadName};

use super::page::Line;
use super::{Converter, Workload, names, unsupported};
use crate::tree::Node;
use crate::{BuildPolicy, hook_owner, is_pulling, paths};

/// An image that is built on this machine.
#[derive(Debug, Clone)]
pub struct Build {
    /// The service whose `build` it is. The image has its name.
    pub name: WorkloadName,
    /// The services and tasks that run it. Empty if its service isn't selected: it may still be the base of another image.
    pub users: Vec<WorkloadName>,
    pub spec: BuildSpec,
    /// The name that Docker Compose gives the image of a service without `image`.
    pub default_image: String,
    /// True if the image must be of the present sources. Otherwise the last one will do.
    pub follows_sources: bool,
}

/// Keys that are flags of the builder, each with that flag.
const FLAGS: [(&str, &str); 14] = [
    ("args", "build-arg"),
    ("target", "target"),
    ("labels", "label"),
    ("network", "network"),
    ("shm_size", "shm-size"),
    ("cache_from", "cache-from"),
    ("cache_to", "cache-to"),
    ("no_cache", "no-cache"),
    ("no_cache_filter", "no-cache-filter"),
    ("pull", "pull"),
    ("tags", "tag"),
    ("entitlements", "allow"),
    ("ssh", "ssh"),
    ("extra_hosts", "add-host"),
];

impl<'a> Converter<'a> {
    pub(super) fn image(&mut self, workload: &mut Workload<'a>) {
        let service = workload.service;
        let image = service.get("image").filter(|image| !image.text().is_empty());
        // A service may run the image that another one builds.
        let mut all = self
            .model
            .tree
            .entries("services")
            .chain(self.model.left_out.iter().map(|(name, other)| (name.as_str(), other)))
            .collect::<Vec<_>>();
        all.retain(|(name, other)| {
            built(other).is_some()
                && match image {
                    Some(image) => other.text_at("image") == image.text(),
                    None => hook_owner(workload.name) == Some(name),
                }
        });
        let builder = built(service)
            .map(|_| (workload.name, service))
            .or(all.into_iter().min_by_key(|(name, _)| *name));
        match (builder.and_then(|(name, other)| Some((name, other, built(other)?))), image) {
            (Some((name, other, build)), _) => {
                let project = self.model.project().map(|name| name.to_string()).unwrap_or_default();
                let origin = built(service).map_or(service.key, |own| own.key);
                workload.add(
                    Line::new("image", origin)
                        .text(&format!("{CLUSTER_REGISTRY}/{project}/{}", names::of(name))),
                );
                self.add_build((name, other), build, workload.name);
            }
            (None, Some(image)) => workload.add(Line::new("image", image.span).text(image.text())),
            (None, None) => {
                let problem = RawDiagnostic::new(
                    Code::MissingField,
                    service.key,
                    format!("{} has no `image` and no `build`", quote(workload.name)),
                );
                self.error(problem.hint("add one, and check the variables in it"));
            }
        }
        let is_other =
            |platform: &&Node| platform.text().split_once('/').is_some_and(|(system, _)| system != "linux");
        if let Some(platform) = service.get("platform").filter(is_other) {
            self.error(
                unsupported(platform.span, "this `platform` isn't supported")
                    .because("nodes run Linux")
                    .hint("use an image for Linux"),
            );
        }
    }

    /// Adds the builds of the services that aren't selected. Their errors aren't reported, because most are never built.
    pub(super) fn add_unselected_builds(&mut self) {
        let report = self.report.clone();
        for (name, service) in &self.model.left_out {
            let known = self.builds.len();
            let is_new = self.builds.iter().all(|build| build.name.as_str() != names::of(name));
            if is_new && let Some(build) = built(service) {
                self.add_build((name, service), build, name);
                self.builds.iter_mut().skip(known).for_each(|build| build.users.clear());
            }
        }
        self.report = report;
    }

    fn add_build(&mut self, (name, service): (&str, &Node), build: &Node, user: &str) {
        let default_image = self.model.docker_image(name);
        // A name that can't be one is refused with the config.
        let Some((name, user)) =
            names::of(name).parse::<WorkloadName>().ok().zip(names::of(user).parse().ok())
        else {
            return;
        };
        self.comments.push(format!(
            "`mill up` builds its image; without the Compose file, `mill image push IMAGE {name}` sends one"
        ));
        if let Some(known) = self.builds.iter_mut().find(|known| known.name == name) {
            return known.users.push(user);
        }
        let context = build
            .get("context")
            .map_or_else(|| paths::to_text(&self.model.directory), |context| context.text().to_owned());
        let mut spec = BuildSpec {
            dockerfile: build.get("dockerfile").map_or("Dockerfile", Node::text).into(),
            inline: build.get("dockerfile_inline").map(|text| text.text().to_owned()),
            flags: FLAGS
                .iter()
                .flat_map(|(key, flag)| values(build, key).into_iter().map(|value| (*flag, value)))
                .collect(),
            environment: vec![],
            image: Some(service.text_at("image").to_owned()).filter(|image| !image.is_empty()),
            context,
        };
        let follows_sources = match self.model.builds {
            BuildPolicy::Current | BuildPolicy::Always => true,
            BuildPolicy::Missing | BuildPolicy::PullFirst => service.text_at("pull_policy") == "build",
            BuildPolicy::Never => false,
        };
        if follows_sources || !self.model.deployed.built.contains(&name) {
            self.check_dockerfile(&spec, build);
        }
        self.further_flags(build, &mut spec);
        self.builds.push(Build { name, users: vec![user], spec, default_image, follows_sources });
    }

    fn check_dockerfile(&mut self, spec: &BuildSpec, build: &Node) {
        let path = paths::absolute(
            if spec.inline.is_some() { Path::new("") } else { &spec.dockerfile },
            Path::new(&spec.context),
        );
        if !paths::is_remote(&spec.context) && self.options.files.kind(&path) == crate::PathKind::Missing {
            let problem = RawDiagnostic::new(
                Code::UnreadableFile,
                build.span,
                format!("there is no {}", quote(&self.report.name_of(&path))),
            );
            self.error(
                problem.because("the image is built from it").hint("correct `context` or `dockerfile`"),
            );
        }
    }

    fn further_flags(&mut self, build: &Node, spec: &mut BuildSpec) {
        let mut add = |flag, value| spec.flags.push((flag, Some(value)));
        for (name, limit) in build.entries("ulimits") {
            add("ulimit", format!("{name}={}:{}", limit.text_at("soft"), limit.text_at("hard")));
        }
        if build.is_set("privileged") {
            add("allow", "security.insecure".to_owned());
        }
        for (name, node) in build.entries("additional_contexts") {
            if let Some(service) = node.text().strip_prefix("service:") {
                if self.model.all_services().all(|(key, _)| key != service) {
                    let problem = RawDiagnostic::new(
                        Code::UndefinedName,
                        node.span,
                        format!("there is no service {}", quote(service)),
                    );
                    self.error(problem.hint("define it, or correct its name"));
                }
                add("build-context", format!("{name}=docker-image://{}", self.model.docker_image(service)));
                continue;
            }
            let local = || paths::to_text(&paths::absolute(node.text(), &self.model.directory));
            add(
                "build-context",
                format!(
                    "{name}={}",
                    if paths::is_remote(node.text()) { node.text().to_owned() } else { local() }
                ),
            );
        }
        for used in build.items("secrets") {
            let Some(definition) = self.definition("secrets", used.text_at("source"), used.span) else {
                continue;
            };
            let id = used.get("target").or(used.get("source")).map_or("", Node::text);
            if let Some(file) = definition.get("file") {
                add("secret", format!("id={id},src={}", file.text()));
            } else if let Some((_, value)) = self.variable_of(definition) {
                let variable = format!("MILL_BUILD_SECRET_{}", spec.environment.len());
                add("secret", format!("id={id},env={variable}"));
                spec.environment.push((variable, SecretBox::new(value.to_owned())));
            }
        }
    }
}

/// The `build` of a service, unless its image is to be pulled.
fn built(service: &Node) -> Option<&Node> {
    let is_pulled = !service.text_at("image").is_empty() && is_pulling(service.text_at("pull_policy"));
    service.get("build").filter(|_| !is_pulled)
}

/// The values of a key, each for one flag. `None` stands for a flag without a value.
fn values(build: &Node, key: &str) -> Vec<Option<String>> {
    let pair = |(name, value): (&str, &Node)| match value.scalar() {
        Some(scalar) => Some(format!("{name}={}", scalar.text)),
        None => (key == "ssh").then(|| name.to_owned()),
    };
    let item = |item: &Node| {
        if key == "extra_hosts" { item.text().replacen('=', ":", 1) } else { item.text().to_owned() }
    };
    match build.text_at(key) {
        flag if ["no_cache", "pull"].contains(&key) => vec![None; usize::from(flag == "true")],
        "" => {
            build.entries(key).filter_map(pair).chain(build.items(key).iter().map(item)).map(Some).collect()
        }
        text => vec![Some(text.to_owned())],
    }
}
