//! Gives a service the names by which Docker's name server would know it.

use std::collections::BTreeMap;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, did_you_mean, likeness, quote};
use mill_model::limits::ALIASES_MAX;
use mill_model::spec::NetworkMode;

use super::page::Line;
use super::{Converter, Workload, differs};
use crate::Model;
use crate::tree::Node;

/// Characters of one label in DNS (RFC 1035 §2.3.4).
const LABEL_LENGTH_MAX: usize = 63;

/// The name in Mill of a service or volume. One that has none stays, and is refused with the config.
pub(super) fn of(name: &str) -> String {
    likeness(name).unwrap_or_else(|| name.to_owned())
}

pub(super) fn of_services(model: &Model) -> BTreeMap<String, &str> {
    let names =
        model.services().into_iter().map(|(name, _)| name).chain(model.left_out.keys().map(String::as_str));
    names.map(|name| (of(name), name)).collect()
}

impl<'a> Converter<'a> {
    pub(super) fn aliases(&mut self, workload: &mut Workload<'a>) {
        let (name, service) = (workload.name, workload.service);
        let of_networks = service.entries("networks").flat_map(|(_, network)| network.items("aliases"));
        // In private mode, `join` has the aliases of each network, and the service's and container's names with a dot.
        let is_mapped = workload.network != NetworkMode::Private;
        let container_name =
            service.get("container_name").filter(|name| is_mapped || !name.text().contains('.'));
        let own = container_name
            .into_iter()
            .chain(of_networks.filter(|_| is_mapped))
            .map(|node| (node.text(), node.span));
        let links = self.model.services().into_iter().flat_map(|(_, other)| other.items("links"));
        let linked =
            links.filter_map(|link| Some((link.text().strip_prefix(name)?.strip_prefix(':')?, link.span)));
        let mut line = Line::new("alias", service.key);
        // A host name is often the website's, and no service looks for that.
        let host_name =
            service.get("hostname").map(|node| (node.text(), node.span)).filter(|(name, _)| is_alias(name));
        let spelled = (is_mapped || !name.contains('.')).then_some((name, service.key));
        for (alias, span) in spelled.into_iter().chain(own).chain(linked).chain(host_name) {
            let reason = match self.host_names.get(&alias.to_lowercase()) {
                Some(owner) if *owner == name => continue,
                Some(_) => "another service has this name".to_owned(),
                None if !is_alias(alias) => {
                    "an alias may contain letters, digits, `-` and `_`, but no dot".to_owned()
                }
                None if line.values.len() == ALIASES_MAX => {
                    format!("a service has at most {ALIASES_MAX} aliases")
                }
                None => {
                    self.host_names.insert(alias.to_lowercase(), name);
                    line = line.text(alias);
                    continue;
                }
            };
            let problem = differs(span, format!("{} doesn't resolve to {}", quote(alias), quote(name)));
            self.warning(problem.because(reason).hint(format!("other services reach it as `{}`", of(name))));
        }
        workload.lines.extend((!line.values.is_empty()).then_some(line));
    }

    /// Returns the volume, network, secret or config that a service names. `section` is its key at the top.
    pub(super) fn definition(&mut self, section: &str, name: &str, span: Span) -> Option<&'a Node> {
        let tree = &self.model.tree;
        let found = tree.get(section).and_then(|all| all.child(name));
        if found.is_none() && !self.report.is_full() {
            let problem = RawDiagnostic::new(
                Code::UndefinedName,
                span,
                format!("{} isn't among the project's `{section}`", quote(name)),
            );
            let path = if section == "volumes" { "; a directory begins with `./`" } else { "" };
            let similar = did_you_mean(name, tree.entries(section).map(|(name, _)| name));
            self.error(
                problem.hint(format!("add it below `{section}:` at the top{path}")).maybe_hint(similar),
            );
        }
        found
    }
}

fn is_alias(name: &str) -> bool {
    let is_fit = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_fit && (1..=LABEL_LENGTH_MAX).contains(&name.len()) && name.trim_matches('-') == name
}
