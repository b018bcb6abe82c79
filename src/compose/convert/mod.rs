//! Converts a model into the text of a config file.

mod binds;
mod build;
mod default_proxy;
mod directories;
mod domains;
mod environments;
mod extension;
mod fixed_addresses;
mod health;
mod hooks;
mod host_options;
mod lifecycle;
mod local_data;
mod mounts;
mod names;
mod networks;
mod page;
mod placement;
mod ports;
mod private_files;
mod proxies;
mod proxy_settings;
mod resources;
mod rules;
mod secrets;
mod service;
mod stored_secrets;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use mill_config::authoring::{RawDiagnostic, Span, likeness, quote, text};
use mill_config::{Code, Diagnostic, Source};
use mill_model::compose::Domain;
use mill_model::limits::{
    COMPOSE_ITEMS_MAX, FILES_BYTES_MAX, PUBLISHED_PORTS_MAX, WORKLOADS_PER_PROJECT_MAX,
};
use mill_model::names::VolumeName;
use mill_model::spec::{Lifecycle, NetworkMode};
use mill_model::{SecretName, WorkloadName};

use self::binds::PathUsage;
pub use self::binds::{LocalMount, MountKind, MountReason, UndeployedFiles};
pub use self::build::Build;
pub use self::local_data::Seed;
use self::page::{Line, Page};
pub use self::secrets::{Secret, SecretOrigin};
use crate::report::{Findings, Report};
use crate::tree::Node;
use crate::{Files, Model, ScannedFile};

#[derive(Clone, Copy)]
pub struct ConvertOptions<'a> {
    pub files: &'a dyn Files,
    /// The directory that the config's paths are relative to.
    pub directory: &'a Path,
    /// False if the project is deployed from a machine that isn't a node. Its directories become volumes then.
    pub is_on_node: bool,
}

/// A project as a config of Mill.
#[derive(Debug, Clone)]
pub struct Conversion {
    /// Text of the config file. Errors and warnings are comments in it.
    pub source: String,
    /// The secrets that it names and that the project's files give.
    pub secrets: BTreeMap<SecretName, Secret>,
    /// Services of the files that aren't meant now. They stay as they are deployed.
    pub kept: BTreeSet<WorkloadName>,
    /// The images to build, in the order of the files.
    pub builds: Vec<Build>,
    /// The paths of this machine that Docker would create as directories.
    pub missing_directories: Vec<String>,
    /// The paths of this machine that must be copied into volumes before the deploy.
    pub seeds: Vec<Seed>,
    /// The mounted paths of the project, each with its kind.
    pub local_mounts: Vec<LocalMount>,
    /// The paths of this machine whose files are part of the request, as files or as secrets.
    pub small_files: BTreeSet<PathBuf>,
    /// The `from` of each `file` that must be uploaded as an image.
    pub large_files: BTreeSet<String>,
    /// The external volumes that the cluster lacks: Mill's names, by those in the file.
    pub missing_volumes: BTreeMap<String, VolumeName>,
    /// The routes that come from the command line, of this deploy or an earlier one.
    pub domains: Vec<Domain>,
    /// True if services stay in mapped mode because they were deployed so, though the file doesn't ask for it.
    pub keeps_mapped_mode: bool,
    /// The same for the strict lifecycle.
    pub keeps_strict_lifecycle: bool,
    /// The origin of each line.
    origins: Vec<Span>,
    report: Report,
}

/// State of a conversion that all services share.
struct Converter<'a> {
    model: &'a Model,
    options: ConvertOptions<'a>,
    report: Report,
    secrets: BTreeMap<SecretName, Secret>,
    /// The stored secrets that stand in for unset variables.
    kept_secrets: BTreeSet<String>,
    /// The services by the names that lead to them.
    host_names: BTreeMap<String, &'a str>,
    /// The names of volumes in the file, by their names in Mill.
    volume_spellings: BTreeMap<String, &'a str>,
    /// The names of volumes in Mill, by their keys.
    volume_names: BTreeMap<&'a str, VolumeName>,
    shared_volumes: BTreeSet<&'a str>,
    usage: PathUsage<'a>,
    proxy: proxies::ProxyFacts<'a>,
    /// The files of each mounted path, which several services may share.
    scans: BTreeMap<PathBuf, Rc<[ScannedFile]>>,
    local_mounts: Vec<LocalMount>,
    small_files: BTreeSet<PathBuf>,
    /// The names of the directories that are backed up, by their sources.
    directory_names: BTreeMap<&'a str, String>,
    restored_directories: BTreeMap<&'a Path, VolumeName>,
    file_bytes_left: usize,
    /// The published ports that can't be chosen any more.
    taken_ports: BTreeSet<u16>,
    /// The files and directories that travel with the current service: their sources, by their paths in the container.
    travelling: BTreeMap<String, String>,
    builds: Vec<Build>,
    missing_directories: Vec<String>,
    seeds: Vec<Seed>,
    large_files: BTreeSet<String>,
    missing_volumes: BTreeMap<String, VolumeName>,
    domains: Vec<Domain>,
    /// Complaints since the last service was written.
    comments: Vec<String>,
}

/// A service of the Compose file, and the lines that it has become so far.
struct Workload<'a> {
    name: &'a str,
    service: &'a Node,
    is_task: bool,
    network: NetworkMode,
    lifecycle: Lifecycle,
    lines: Vec<Line>,
}

impl Model {
    /// Writes the project as a config file. Its findings say whether it can be deployed.
    pub fn convert(&self, options: ConvertOptions<'_>) -> Conversion {
        // A directory of this machine would be shared with the main environment, so the others get volumes.
        let options =
            ConvertOptions { is_on_node: options.is_on_node && self.is_main_environment(), ..options };
        let usage = PathUsage::of(self, options.files);
        let mut converter = Converter {
            model: self,
            options,
            report: self.report.clone(),
            secrets: BTreeMap::new(),
            kept_secrets: BTreeSet::new(),
            host_names: names::of_services(self),
            volume_spellings: BTreeMap::new(),
            volume_names: self.volume_names(),
            shared_volumes: mounts::shared_volumes(self),
            directory_names: directories::names(self, options.files, &usage.written_directories),
            restored_directories: directories::restored(self, options.files, &usage),
            usage,
            proxy: proxies::ProxyFacts::of(self, options.files),
            scans: BTreeMap::new(),
            local_mounts: vec![],
            small_files: BTreeSet::new(),
            file_bytes_left: FILES_BYTES_MAX,
            taken_ports: ports::taken(self),
            travelling: BTreeMap::new(),
            missing_directories: vec![],
            seeds: vec![],
            large_files: BTreeSet::new(),
            missing_volumes: BTreeMap::new(),
            builds: vec![],
            domains: vec![],
            comments: vec![],
        };
        let page = converter.project();
        converter.report_stored_secrets(&page);
        converter.add_unselected_builds();
        let kept = self.left_out.keys().filter_map(|name| likeness(name)?.parse().ok()).collect();
        let mut conversion = Conversion {
            source: page.text,
            origins: page.origins,
            kept,
            secrets: converter.secrets,
            builds: converter.builds,
            missing_directories: converter.missing_directories,
            seeds: converter.seeds,
            local_mounts: converter.local_mounts,
            small_files: converter.small_files,
            large_files: converter.large_files,
            missing_volumes: converter.missing_volumes,
            domains: converter.domains,
            keeps_mapped_mode: networks::keeps_mapped_mode(self),
            keeps_strict_lifecycle: lifecycle::keeps_strict(self),
            report: converter.report,
        };
        conversion.check();
        conversion
    }
}

impl Conversion {
    pub fn findings(&self) -> Findings {
        self.report.findings()
    }

    /// Moves a complaint about [`Self::source`] to the place in the Compose file that it comes from.
    pub fn locate(&self, complaint: &Diagnostic) -> Diagnostic {
        self.report.place(self.translate(complaint), complaint.severity)
    }

    /// Holds the text against the rules of config files. After an error they would mostly repeat it.
    fn check(&mut self) {
        if self.report.has_errors() {
            return;
        }
        let complaints =
            match mill_config::parse(&Source { file: "", text: &self.source, default_project: None }) {
                Ok(valid) => valid.warnings,
                Err(complaints) => complaints.list,
            };
        for complaint in complaints {
            self.report.add(complaint.severity, self.translate(&complaint));
        }
    }

    fn translate(&self, complaint: &Diagnostic) -> RawDiagnostic {
        let problem =
            RawDiagnostic::new(complaint.code, self.origin(complaint.place.line), complaint.message.clone());
        let problem = complaint
            .related
            .iter()
            .fold(problem, |problem, other| problem.see(self.origin(other.place.line), other.label.clone()));
        let hint = hint_for(complaint.code).or(complaint.hint.as_deref());
        problem
            .because(complaint.reason.clone())
            .hint(hint.unwrap_or("`mill compose convert` shows the config that it becomes"))
    }

    fn origin(&self, line: usize) -> Span {
        self.origins.get(line.saturating_sub(1)).copied().unwrap_or_default()
    }
}

impl<'a> Converter<'a> {
    fn project(&mut self) -> Page {
        let (model, mut page) = (self.model, Page::default());
        let at =
            model.tree.get("name").or(model.tree.get("services")).map_or(Span::default(), |node| node.span);
        match model.project() {
            // Commands accept both spellings.
            Some(project) if project.as_str() != model.name.replace('_', "-") => {
                let message = format!("the project {} is called `{project}` in Mill", quote(&model.name));
                self.warning(
                    RawDiagnostic::new(Code::ProjectRenamed, at, message)
                        .because("names become host names")
                        .hint(format!("write `name: {project}`")),
                );
            }
            Some(_) => {}
            None => self.error(
                RawDiagnostic::new(Code::NoProjectName, at, "the project has no name")
                    .hint("add a first line: `name: shop`"),
            ),
        }
        let services = model.services();
        if let Some((_, extra)) = services.get(WORKLOADS_PER_PROJECT_MAX) {
            let problem = RawDiagnostic::new(
                Code::TooMany,
                extra.key,
                format!("a project has at most {WORKLOADS_PER_PROJECT_MAX} services"),
            );
            self.error(problem.hint("split it into several projects"));
            return page;
        }
        let values = services.iter().flat_map(|(_, service)| service.map()).flatten();
        let most = |name: &str| if name == "ports" { PUBLISHED_PORTS_MAX } else { COMPOSE_ITEMS_MAX };
        if let Some((name, list)) = values.into_iter().find(|(name, value)| value.count() > most(name)) {
            let problem = RawDiagnostic::new(
                Code::TooMany,
                list.key,
                format!("`{name}` has more than {} items", most(name)),
            );
            self.error(problem.hint("check for a range or an alias that is larger than intended"));
            return page;
        }
        if services.is_empty() && !self.report.has_errors() {
            let hint = if model.left_out.is_empty() {
                "add one below `services:`"
            } else {
                "choose some with `--profile NAME`"
            };
            self.error(
                RawDiagnostic::new(Code::NothingToRun, at, "the project has no service to run").hint(hint),
            );
        }
        self.check_project_mode();
        self.check_project_lifecycle();
        self.check_proxy_request();
        self.check_replaced_proxy();
        self.check_fixed_addresses();
        self.apply_project_rules();
        self.check_environment(at);
        self.choose_domains(at);
        page.write(
            &Line::new("project", at).value(text(model.project().as_ref().map_or("", |name| name.as_str()))),
            &self.comments,
        );
        self.write_workloads(&mut page, services);
        page
    }

    fn write_workloads(&mut self, page: &mut Page, services: Vec<(&'a str, &'a Node)>) {
        let mut blocks = vec![];
        let mut comments = vec![];
        for (name, service) in services {
            self.comments.clear();
            blocks.push(self.workload(name, service));
            comments.push(self.comments.clone());
        }
        self.separate_redirects(&mut blocks);
        for (block, comments) in blocks.iter().zip(&comments) {
            page.blank();
            page.write(block, comments);
        }
    }

    fn workload(&mut self, name: &'a str, service: &'a Node) -> Line {
        let network = networks::mode_of(self.model, name, service);
        let mut workload = Workload {
            name,
            service,
            is_task: lifecycle::is_task(self.model, name, service),
            lifecycle: lifecycle::of(self.model, name, service),
            network,
            lines: vec![],
        };
        self.apply_rules(service, "services", network);
        self.program(&mut workload);
        self.environment(&mut workload);
        self.networks(&mut workload);
        if !workload.is_task {
            self.ports(&mut workload);
            self.proxy_routes(&mut workload);
            self.health(&mut workload);
            self.aliases(&mut workload);
        }
        self.resources(&mut workload);
        self.mounts(&mut workload);
        self.secrets_and_configs(&mut workload);
        self.private_files(&mut workload);
        self.lifecycle(&mut workload);
        self.hooks(&mut workload);
        self.replicas(&mut workload);
        self.placement(&mut workload);
        self.options(&mut workload);
        self.extension(&mut workload);
        self.separate_environment(&mut workload);
        self.domain_routes(&mut workload);
        let kind = if workload.is_task { "task" } else { "service" };
        Line { fields: workload.lines, ..Line::new(kind, service.key).value(text(&names::of(name))) }
    }

    fn error(&mut self, problem: RawDiagnostic) {
        self.comments.push(format!("error: {}", problem.message));
        self.report.error(problem);
    }

    fn warning(&mut self, problem: RawDiagnostic) {
        self.comments.push(format!("warning: {}", problem.message));
        self.report.warning(problem);
    }
}

impl Workload<'_> {
    fn follows_docker(&self) -> bool {
        self.lifecycle == Lifecycle::Docker
    }

    fn add(&mut self, line: Line) {
        self.lines.push(line);
    }
}

fn unsupported(span: Span, message: impl Into<String>) -> RawDiagnostic {
    RawDiagnostic::new(Code::ComposeUnsupported, span, message)
}

fn differs(span: Span, message: impl Into<String>) -> RawDiagnostic {
    RawDiagnostic::new(Code::ComposeDiffers, span, message)
}

/// Returns a hint in the words of Compose, for complaints whose own is written in those of a config file.
fn hint_for(code: Code) -> Option<&'static str> {
    Some(match code {
        Code::VolumeReplicas => "write a number as `deploy.replicas`, or mount no named volume",
        Code::VolumeStartFirst => "remove `update_config.order`",
        Code::DependencyCycle => {
            "remove one `depends_on`, and let the program retry until its dependency is available"
        }
        Code::ListenClash | Code::RouteClash => {
            "publish another port, or give each service a host name: `x-mill: {route: shop.example.com}`"
        }
        Code::DuplicateName => "rename one of them: `_`, `.` and capitals make no difference in Mill",
        Code::BadImage => "write it as `registry.example.com/name:tag`, and check its variables",
        Code::BadPath => "write an absolute path without `..`",
        Code::OneWord => "write each argument as a separate item, or the command as one string without `[ ]`",
        Code::SecretOnCommandLine => "pass it in `environment`, if the program reads it there",
        _ => return None,
    })
}
