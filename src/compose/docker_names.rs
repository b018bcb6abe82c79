//! Translates between the keys of a Compose file and the names that Docker gives its volumes, networks and images.

use crate::Model;
use crate::tree::Node;

impl Model {
    /// Returns the key of the volume that a command line names by its key, or as `docker volume ls` shows it.
    pub fn volume_key(&self, name: &str) -> Option<&str> {
        let by_key = self.tree.entries("volumes").find(|(key, _)| *key == name);
        let by_name = || {
            self.tree.entries("volumes").find(|(key, definition)| self.docker_name(key, definition) == name)
        };
        by_key.or_else(by_name).map(|(key, _)| key)
    }

    /// Returns the name of a service's image in a builder's store.
    pub fn docker_image(&self, service: &str) -> String {
        let written =
            self.all_services().find(|(key, _)| *key == service).map(|(_, node)| node.text_at("image"));
        written
            .filter(|image| !image.is_empty())
            .map_or_else(|| format!("{}-{service}", self.name).to_lowercase(), str::to_owned)
    }

    /// Returns the name of a volume, a network, a secret or a config.
    pub(crate) fn docker_name(&self, key: &str, definition: &Node) -> String {
        match definition.get("name").or(definition.get("external.name")) {
            Some(name) => name.text().to_owned(),
            None if definition.is_set("external") => key.to_owned(),
            None => format!("{}_{key}", self.name),
        }
    }
}
