//! Keeps an environment from using the ports, host names and data of another one.

use std::collections::BTreeSet;

use mill_config::authoring::{Span, listed, quote, text};
use mill_model::route::ANY_HOST;
use mill_model::spec::NetworkMode;

use super::page::{Line, TRUE};
use super::{Converter, Workload, differs, unsupported};
use crate::EnvironmentKind;
use crate::environment::{SETTINGS, preview_host, undefined};

impl Converter<'_> {
    pub(super) fn check_environment(&mut self, at: Span) {
        let model = self.model;
        for (key, node) in model.tree.entries("x-mill").filter(|(key, _)| !SETTINGS.contains(key)) {
            let problem =
                differs(node.key, format!("{} has no effect in the top-level `x-mill`", quote(key)));
            self.warning(problem.hint(format!("expected one of: {}", listed(&SETTINGS))));
        }
        if let Some(environment) = model.environment().filter(|it| it.kind == EnvironmentKind::Undefined) {
            self.error(undefined(&environment.name, &model.environments.projects, at));
        }
    }

    pub(super) fn separate_environment(&mut self, workload: &mut Workload<'_>) {
        let Some(environment) = self.model.environment() else { return };
        if !environment.publishes_ports {
            let takes_port = |line: &Line| {
                line.name == "listen" || line.name == "route" && line.values == [text(ANY_HOST)]
            };
            workload.lines.retain(|line| !takes_port(line));
        }
        let shared = workload.lines.iter().filter(|line| writes_outside(line)).map(|line| line.origin);
        let hint = "in one of the environment's `files`, mount a named volume there, or add `:ro`";
        match &environment.kind {
            EnvironmentKind::Main | EnvironmentKind::Undefined => {}
            EnvironmentKind::Additional => shared.for_each(|at| {
                let problem = differs(at, "other environments that mount this path write the same files");
                self.warning(problem.hint("give each its own path, or mount a named volume"));
            }),
            EnvironmentKind::Preview { .. } => {
                for at in shared {
                    let problem = unsupported(at, "a preview can't write here");
                    self.error(problem.because("it would change the data of its original").hint(hint));
                }
                self.separate_preview(&environment.name, workload);
            }
        }
    }

    fn separate_preview(&mut self, name: &str, workload: &mut Workload<'_>) {
        if workload.network == NetworkMode::Host {
            let at = workload.service.get("network_mode").map_or(workload.service.key, |mode| mode.span);
            let problem = unsupported(at, "a preview can't use the host's network")
                .because("its ports would clash with those of its original");
            self.error(problem.hint("write `network_mode: !reset null` in one of the environment's `files`"));
        }
        workload.lines.retain(|line| line.name != "availability");
        for line in &mut workload.lines {
            match line.name.as_str() {
                "route" => line.values.iter_mut().for_each(|host| self.rename_host(name, host)),
                // Its data is deleted with it.
                "volume" => line.fields.retain(|field| !["backup", "standby"].contains(&field.name.as_str())),
                _ => {}
            }
        }
    }

    /// Makes a preview's redirects to the hosts of its project stay in the preview. It needs the routes of all services.
    pub(super) fn separate_redirects(&self, workloads: &mut [Line]) {
        let Some(environment) = self.model.environment() else { return };
        if !matches!(environment.kind, EnvironmentKind::Preview { .. }) {
            return;
        }
        let routes = workloads.iter().flat_map(|it| &it.fields).filter(|line| line.name == "route");
        let own_hosts: BTreeSet<String> = routes
            .flat_map(|route| &route.values)
            .filter_map(|host| Some(unquoted(host)?.to_owned()))
            .collect();

        let routes = workloads.iter_mut().flat_map(|it| &mut it.fields).filter(|line| line.name == "route");
        let redirects = routes.flat_map(|route| &mut route.fields).filter(|field| field.name == "redirect");
        for target in redirects.flat_map(|redirect| &mut redirect.values) {
            let Some((scheme, rest)) = target.split_once("://") else { continue };
            let (host, path) = rest.split_at(rest.find([':', '/', '?', '#', '"']).unwrap_or(rest.len()));
            if let Some(own) = self.counterpart(&environment.name, &own_hosts, &host.to_ascii_lowercase()) {
                *target = format!("{scheme}://{own}{path}");
            }
        }
    }

    /// Returns the preview's host for a host of another environment. `None` for any other site.
    fn counterpart(&self, preview: &str, own_hosts: &BTreeSet<String>, host: &str) -> Option<String> {
        let renamed = preview_host(preview, host);
        if own_hosts.contains(&renamed) {
            return Some(renamed);
        }
        if self.model.environments.hosts.contains(host) {
            return self.model.variables.get("MILL_DOMAIN").cloned();
        }
        let (label, parent) = host.split_once('.')?;
        own_hosts.contains(&format!("*.{preview}.{parent}")).then(|| format!("{label}.{preview}.{parent}"))
    }

    /// Changes a quoted host name, unless `${MILL_DOMAIN}` has made it the preview's already.
    fn rename_host(&self, preview: &str, quoted: &mut String) {
        let Some(host) = unquoted(quoted) else { return };
        let is_own = |own: &String| host == own || host.ends_with(&format!(".{own}"));
        if !self.model.variables.get("MILL_DOMAIN").is_some_and(is_own) {
            *quoted = format!("\"{}\"", preview_host(preview, host));
        }
    }
}

fn unquoted(value: &str) -> Option<&str> {
    value.strip_prefix('"')?.strip_suffix('"')
}

/// Returns true for a writable path of a node or of a file server.
fn writes_outside(line: &Line) -> bool {
    let is_outside =
        line.name == "mount" || line.name == "volume" && line.fields.iter().any(|it| it.name == "nfs");
    is_outside && !line.fields.iter().any(|field| field.name == "read-only" && field.values == [TRUE])
}
