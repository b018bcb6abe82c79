//! Lists a project's services with the facts that commands need without converting it.

use mill_config::authoring::likeness;
use mill_model::WorkloadName;

use crate::Model;
use crate::model::dependencies;
use crate::tree::Node;

/// A service of the Compose files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceSummary {
    /// Its name in the files.
    pub key: String,
    /// Its name in Mill.
    pub name: WorkloadName,
    /// False if its profiles are inactive, or other services were named.
    pub is_selected: bool,
    pub profiles: Vec<String>,
    pub dependencies: Vec<Dependency>,
    pub replicas: u32,
    pub is_built: bool,
    /// False for `attach: false`.
    pub is_attached: bool,
    /// The values of these keys. Empty if they are unset.
    pub image: String,
    pub pull_policy: String,
    pub container_name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency {
    /// Its name in the files.
    pub key: String,
    /// True for `condition: service_healthy`.
    pub must_be_healthy: bool,
    pub is_required: bool,
}

impl Model {
    /// Lists all services of the files, each after its dependencies.
    pub fn summaries(&self) -> Vec<ServiceSummary> {
        let mut waiting: Vec<_> =
            self.all_services().filter_map(|(key, service)| self.summary(key, service)).collect();
        let mut ordered = vec![];
        while !waiting.is_empty() {
            let is_free = |service: &ServiceSummary| {
                service.dependencies.iter().all(|needed| waiting.iter().all(|other| other.key != needed.key))
            };
            // A cycle is reported when the project is converted.
            let next = waiting.iter().position(is_free).unwrap_or_default();
            ordered.push(waiting.remove(next));
        }
        ordered
    }

    fn summary(&self, key: &str, service: &Node) -> Option<ServiceSummary> {
        let dependency = |(key, node): (&str, &Node)| Dependency {
            key: key.to_owned(),
            must_be_healthy: node.text_at("condition") == "service_healthy",
            is_required: node.text_at("required") != "false",
        };
        let owner =
            service.get("network_mode").and_then(|mode| Some((mode.text().strip_prefix("service:")?, mode)));
        let replicas = service.get("deploy.replicas").or(service.get("scale"));
        Some(ServiceSummary {
            key: key.to_owned(),
            name: likeness(key)?.parse().ok()?,
            is_selected: !self.left_out.contains_key(key),
            profiles: service.items("profiles").iter().map(|profile| profile.text().to_owned()).collect(),
            dependencies: dependencies(service)
                .into_iter()
                .chain(owner)
                .filter(|(key, _)| !self.dropped.contains_key(*key))
                .map(dependency)
                .collect(),
            replicas: replicas.and_then(|count| count.text().parse().ok()).unwrap_or(1),
            is_built: service.get("build").is_some(),
            is_attached: service.text_at("attach") != "false",
            image: service.text_at("image").to_owned(),
            pull_policy: service.text_at("pull_policy").to_owned(),
            container_name: service.text_at("container_name").to_owned(),
        })
    }
}
