//! Text → specs, and good complaints.
//!
//! [`parse`] reads a file whole: syntax (`kdl/`), fields (`read/`, with `value/` for what has rules of its own),
//! rules over the project (`check/`), and says everything that is wrong at once, each with place, reason and
//! hint ([`diagnostic`]). [`print()`] writes a spec so that it reads back the same.
//!
//! No clock, no disk, no environment: the caller reads the file. Nothing in a file can make this panic, recurse
//! without bound, or take more than time in proportion to its length.

mod ad_hoc_task;
mod attach;
mod check;
mod code;
pub mod diagnostic;
mod draft;
mod encoding;
pub mod interpolate;
mod kdl;
mod lower;
mod options;
mod print;
mod raw_diagnostic;
mod read;
pub mod reference;
mod render;
mod span;
mod value;

#[cfg(test)]
mod document;
#[cfg(test)]
mod examples;
#[cfg(test)]
mod fuzz_tests;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod strategies;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::num::NonZeroU16;

use mill_model::image::ImageRef;
use mill_model::limits;
use mill_model::names::WorkloadName;
use mill_model::spec::{HealthCheck, ProjectSpec};

pub use ad_hoc_task::AdHocTask;
pub use attach::Attachments;
pub use check::cluster::{ClusterFacts, HOST_TAKEN, HostOwner};
pub use diagnostic::{Code, Diagnostic, Diagnostics, Severity};
pub use encoding::{EncodingError, decode};
pub use options::describe_options;
pub use print::{print, print_rules};
pub use reference::reference;
pub use render::RenderOptions;

/// Parts for readers of other formats, which write a config file and complain in the same way.
pub mod authoring {
    pub use crate::print::{duration, exec, template, text, word};
    pub use crate::raw_diagnostic::{FINDINGS_MAX, File, RawDiagnostic, did_you_mean, listed, quote};
    pub use crate::span::{Lines, Span};
    pub use crate::value::host::is_host;
    pub use crate::value::name::likeness;
}

use draft::{Health, Probe, Project};
use encoding::decode_with_mark;
use raw_diagnostic::{DiagnosticSink, File, RawDiagnostic};
use span::{Lines, Span};

/// A config file, read by the caller.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    /// Name of the file in complaints.
    pub file: &'a str,
    pub text: &'a str,
    /// The name of the directory that holds it: the project's name where the file says none.
    pub default_project: Option<&'a str>,
}

/// The main ports of images, by their services.
pub type ImagePorts = BTreeMap<WorkloadName, NonZeroU16>;

/// A file that is right.
#[derive(Debug, Clone)]
pub struct ValidConfig {
    pub spec: ProjectSpec,
    /// Problems that don't make the file invalid but deserve attention.
    pub warnings: Vec<Diagnostic>,
    file: String,
    text: String,
    lines: Lines,
    draft: Project,
}

/// Reads a config file.
///
/// # Errors
/// Everything that is wrong with it.
pub fn parse(source: &Source<'_>) -> Result<ValidConfig, Diagnostics> {
    parse_with(source, &ImagePorts::new())
}

fn parse_with(source: &Source<'_>, image_ports: &ImagePorts) -> Result<ValidConfig, Diagnostics> {
    let mut out = DiagnosticSink::default();
    let lines = Lines::of(source.text);
    let file = File { name: source.file, text: source.text, lines: &lines };
    if source.text.len() > limits::CONFIG_BYTES_MAX {
        let message = format!("the file has {} bytes", source.text.len());
        out.error(
            RawDiagnostic::new(Code::FileTooLarge, Span::default(), message).hint("is this the right file?"),
        );
        return Err(out.errors(&file).unwrap_or_default());
    }
    let nodes = kdl::parse(source.text, &mut out);
    let draft = read::project(&nodes, source.default_project, image_ports, &mut out);
    check::project(&draft, &mut out);
    let spec = lower::project(&draft);
    let warnings = out.take_warnings(&file);
    match (out.errors(&file), spec) {
        (None, Ok(spec)) => {
            let (file, text) = (source.file.to_owned(), source.text.to_owned());
            Ok(ValidConfig { spec, warnings, file, text, lines, draft })
        }
        (complaints, _) => {
            let mut complaints = complaints.unwrap_or_default();
            complaints.list.extend(warnings);
            Err(complaints)
        }
    }
}

/// Reads a config file of which not even the encoding is known.
///
/// # Errors
/// As [`parse`] and [`text`].
pub fn parse_bytes(
    file: &str,
    bytes: &[u8],
    default_project: Option<&str>,
) -> Result<ValidConfig, Diagnostics> {
    parse(&Source { file, text: &text(file, bytes)?, default_project })
}

/// Returns the text of a config file.
///
/// # Errors
/// The bytes aren't text, or are in another encoding than UTF-8 and UTF-16.
pub fn text<'a>(file: &str, bytes: &'a [u8]) -> Result<Cow<'a, str>, Diagnostics> {
    decode_with_mark(bytes).map_err(|error| {
        let at = match error {
            EncodingError::NotUtf8 { at, .. } => at,
            EncodingError::NotUtf16 => 0,
        };
        let good = bytes.get(..at).map(String::from_utf8_lossy).unwrap_or_default();
        let mut out = DiagnosticSink::default();
        let finding = RawDiagnostic::new(Code::NotUtf8, Span::new(at, at), error.to_string());
        out.error(finding.hint(EncodingError::HINT));
        out.errors(&File { name: file, text: &good, lines: &Lines::of(&good) }).unwrap_or_default()
    })
}

/// Checks a spec that didn't come from a file, by every rule that a file is held against.
///
/// # Errors
/// Everything that is wrong with it; places are those of its text, as [`print()`] writes it.
pub fn validate(spec: &ProjectSpec) -> Result<ValidConfig, Diagnostics> {
    // The images of a deployed spec are pinned, which a file with `auto-update` must not do.
    let mut spec = spec.clone();
    spec.services.iter_mut().for_each(|service| service.auto_update = None);
    parse(&Source { file: "spec", text: &print(&spec), default_project: None })
}

impl ValidConfig {
    /// Checks the file against the cluster's state and returns the warnings.
    ///
    /// # Errors
    /// The errors found, together with the warnings.
    pub fn check_cluster(&self, facts: &ClusterFacts) -> Result<Vec<Diagnostic>, Diagnostics> {
        let mut out = DiagnosticSink::default();
        check::cluster::check(&self.draft, facts, &mut out);
        let warnings = out.take_warnings(&self.file());
        match out.errors(&self.file()) {
            None => Ok(warnings),
            Some(mut complaints) => {
                complaints.list.extend(warnings);
                Err(complaints)
            }
        }
    }

    /// Returns complaints about images that only their registries can find. `why` gives the reason for each service
    /// or task concerned. Each complaint points at the image in the file, even if another image was given in its
    /// place.
    pub fn images_without_digest(&self, why: &BTreeMap<WorkloadName, String>) -> Vec<Diagnostic> {
        self.look(|out| {
            for workload in &self.draft.workloads {
                let Ok(name) = &workload.name else { continue };
                let Some(reason) = why.get(&name.value) else { continue };
                let span = workload.container.image.as_ref().map_or(workload.span, |image| image.span);
                let message = format!("the image of {} `{}` can't be resolved", workload.what(), name.value);
                out.error(RawDiagnostic::new(Code::NoDigest, span, message).because(reason.clone()));
            }
        })
    }

    /// Returns the complaint that no node can run a service or task with its mounts. It points at the first of them.
    pub fn mounts_without_node(&self, name: &WorkloadName, hint: Option<&str>) -> Vec<Diagnostic> {
        self.look(|out| {
            for workload in
                self.draft.workloads.iter().filter(|it| it.name.as_ref().is_ok_and(|its| its.value == *name))
            {
                let first = workload.container.lists.get("mount").and_then(|mounts| mounts.first());
                let message = format!("no node can provide the mounts of {} `{name}`", workload.what());
                let finding =
                    RawDiagnostic::new(Code::ClosedMount, first.map_or(workload.span, |it| it.span), message);
                out.error(finding.maybe_hint(hint.map(str::to_owned)));
            }
        })
    }

    /// Replaces the image of a service or task: `--image web=registry.example.com/web:v2`. Says whether there is one
    /// of this name.
    pub fn set_image(&mut self, workload: &WorkloadName, image: &ImageRef) -> bool {
        let services = self.spec.services.iter_mut().map(|service| (&service.name, &mut service.container));
        let tasks = self.spec.tasks.iter_mut().map(|task| (&task.name, &mut task.container));
        let found = services.chain(tasks).find(|(name, _)| *name == workload);
        found.map(|(_, container)| container.image = image.clone()).is_some()
    }

    /// Services that get an anonymous volume for each `VOLUME` of their image.
    pub fn services_with_image_volumes(&self) -> impl Iterator<Item = &WorkloadName> {
        let workloads = self
            .draft
            .workloads
            .iter()
            .filter(|workload| workload.service().is_some_and(|it| it.keeps_image_volumes));
        workloads.filter_map(|workload| Some(&workload.name.as_ref().ok()?.value))
    }

    /// Services whose main port is their image's. It is 80 until [`Self::set_image_ports`] names another.
    pub fn services_with_image_port(&self) -> impl Iterator<Item = &WorkloadName> {
        let workloads =
            self.draft.workloads.iter().filter(|workload| workload.container.image_port.is_some());
        workloads.filter_map(|workload| Some(&workload.name.as_ref().ok()?.value))
    }

    /// Leads routes and checks of such services to these ports.
    ///
    /// # Errors
    /// The file doesn't hold with them.
    pub fn set_image_ports(&mut self, ports: &ImagePorts) -> Result<(), Diagnostics> {
        let source =
            Source { file: &self.file, text: &self.text, default_project: Some(self.spec.name.as_str()) };
        let again = parse_with(&source, ports)?.spec.services;
        for (spec, again) in self.spec.services.iter_mut().zip(again) {
            spec.container.ports = again.container.ports;
            spec.routes = again.routes;
            spec.health = again.health.or(spec.health.take());
        }
        Ok(())
    }

    /// Services with `health image=#true`. Their specs have no health check until [`Self::set_image_health`] is called.
    pub fn services_with_image_health(&self) -> impl Iterator<Item = &WorkloadName> {
        self.image_health().map(|(name, _)| name)
    }

    /// Returns true if such a service does without a check when its image has none: `image="if-any"`.
    pub fn is_image_health_optional(&self, service: &WorkloadName) -> bool {
        let is_optional = |health: &Health| matches!(health.probe, Probe::Image { is_optional: true });
        self.image_health().any(|(name, health)| name == service && is_optional(health))
    }

    /// Gives such a service the health check of its image. Times that the file gives replace the image's.
    pub fn set_image_health(&mut self, service: &WorkloadName, check: HealthCheck) {
        let given = self.image_health().find(|(name, _)| *name == service);
        let check = given.map(|(_, health)| lower::with_given(health, check));
        if let Some(spec) = self.spec.services.iter_mut().find(|spec| spec.name == *service) {
            spec.health = check.or(spec.health.take());
        }
    }

    /// Returns complaints about such services whose image has no health check. `why` gives the reason for each.
    pub fn images_without_health(&self, why: &BTreeMap<WorkloadName, String>) -> Vec<Diagnostic> {
        self.look(|out| {
            for (name, health) in self.image_health() {
                let Some(reason) = why.get(name) else { continue };
                let message = format!("the image of service `{name}` has no usable health check");
                out.error(
                    RawDiagnostic::new(Code::NoHealthCheck, health.span, message).because(reason.clone()),
                );
            }
        })
    }

    fn image_health(&self) -> impl Iterator<Item = (&WorkloadName, &Health)> {
        self.draft.workloads.iter().filter_map(|workload| {
            let health = workload.service()?.health.as_ref()?;
            matches!(health.probe, Probe::Image { .. })
                .then_some((&workload.name.as_ref().ok()?.value, health))
        })
    }

    fn look(&self, check: impl FnOnce(&mut DiagnosticSink)) -> Vec<Diagnostic> {
        let mut out = DiagnosticSink::default();
        check(&mut out);
        out.errors(&self.file()).map(|complaints| complaints.list).unwrap_or_default()
    }

    fn file(&self) -> File<'_> {
        File { name: &self.file, text: &self.text, lines: &self.lines }
    }
}
