//! Reports the keys for which the table has a warning or an error.

use std::collections::BTreeSet;

use mill_config::authoring::quote;
use mill_model::spec::NetworkMode;

use super::host_options::MTU_OPTION;
use super::networks::{SHARED_NETWORK, USE_PRIVATE_MODE, mode_of};
use super::{Converter, differs, unsupported};
use crate::keys::{self, Key, Rule, Shape};
use crate::tree::{Node, Value};

impl Converter<'_> {
    /// Applies the table to the keys of a map, and to those below them.
    pub(super) fn apply_rules(&mut self, node: &Node, path: &str, network: NetworkMode) {
        for (name, value) in node.map().into_iter().flatten() {
            let Some(key) = keys::of(path).and_then(|keys| keys.get(name.as_str())) else { continue };
            let path = keys::join(path, name);
            let shown = path.strip_prefix("services.").unwrap_or(&path);
            match key.rule {
                _ if is_harmless(key, value) => {}
                Rule::Warning(reason, hint) => self.warning(
                    differs(value.key, format!("`{shown}` has no effect")).because(reason).hint(hint),
                ),
                Rule::Private(_) if matches!(network, NetworkMode::Host | NetworkMode::Service) => {
                    let problem =
                        differs(value.key, format!("`{shown}` has no effect with this `network_mode`"));
                    self.warning(
                        problem.because("the container has no network of its own").hint("remove it"),
                    );
                }
                Rule::Private(_) if network != NetworkMode::Mapped => {}
                Rule::Private(_) => {
                    let problem = differs(value.key, format!("`{shown}` has no effect in mapped mode"));
                    self.warning(problem.because(SHARED_NETWORK).hint(USE_PRIVATE_MODE));
                }
                Rule::Error(reason, hint) => self.error(
                    unsupported(value.key, format!("`{shown}` isn't supported")).because(reason).hint(hint),
                ),
                Rule::Honoured(_) | Rule::Ignored => match (key.shape, &value.value) {
                    (Shape::Map(_), _) => self.apply_rules(value, &path, network),
                    (Shape::Maps(_), Value::List(items)) => {
                        items.iter().for_each(|item| self.apply_rules(item, &path, network));
                    }
                    (Shape::Named(_), Value::Map(map)) => {
                        map.values().for_each(|item| self.apply_rules(item, &path, network));
                    }
                    _ => {}
                },
            }
        }
    }

    /// Applies it to the networks that the services use, and warns if these keep services apart.
    pub(super) fn apply_project_rules(&mut self) {
        let (tree, services) = (&self.model.tree, self.model.services());
        let networks_of = |service| {
            let named: BTreeSet<&str> = Node::entries(service, "networks").map(|(name, _)| name).collect();
            if named.is_empty() { ["default"].into() } else { named }
        };
        let sets: BTreeSet<BTreeSet<&str>> =
            services.iter().map(|(_, service)| networks_of(service)).collect();
        let is_mapped =
            |(name, service): &(&str, &Node)| mode_of(self.model, name, service) == NetworkMode::Mapped;
        let mode = if services.iter().all(is_mapped) { NetworkMode::Mapped } else { NetworkMode::Private };
        for (_, network) in
            tree.entries("networks").filter(|(name, _)| sets.iter().any(|set| set.contains(name)))
        {
            self.apply_rules(network, "networks", mode);
            for (option, value) in network.entries("driver_opts").filter(|(option, _)| *option != MTU_OPTION)
            {
                let problem =
                    differs(value.key, format!("the network option {} has no effect", quote(option)));
                self.warning(
                    problem.because("Mill's networks aren't bridges").hint(
                        "to restrict access, use `internal`, separate networks, or an address in `ports`",
                    ),
                );
            }
        }
        for (name, used) in services.iter().flat_map(|(_, service)| service.entries("networks")) {
            if name != "default" {
                self.definition("networks", name, used.key);
            }
        }
        let is_apart = sets.iter().any(|one| sets.iter().any(|other| one.is_disjoint(other)));
        if let Some(networks) = tree.get("networks").filter(|_| is_apart && mode == NetworkMode::Mapped) {
            let problem = differs(networks.key, "`networks` doesn't isolate: all services reach each other");
            self.warning(problem.because(SHARED_NETWORK).hint(USE_PRIVATE_MODE));
        }
    }
}

fn is_harmless(key: &Key, value: &Node) -> bool {
    match &value.value {
        Value::Null => true,
        Value::Scalar(scalar) => ["", "false"].iter().chain(key.harmless).any(|word| *word == scalar.text),
        Value::List(_) | Value::Map(_) => value.count() == 0,
    }
}
