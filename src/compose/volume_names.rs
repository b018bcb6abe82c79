//! Maps the volumes of a Compose file to those of the cluster.
//!
//! # Why
//! In Compose, `name` identifies a volume, and its key can be renamed. Earlier versions of Mill named every volume after its
//! key. Such a volume keeps that name, and the project's origin records the `name` that it stands for.

use std::collections::{BTreeMap, BTreeSet};

use mill_config::authoring::likeness;
use mill_model::WorkloadName;
use mill_model::names::VolumeName;

use crate::Model;
use crate::model::deployed_service;

impl Model {
    /// The volumes that `down --volumes` deletes: the declared and the anonymous ones of the selected services.
    pub fn own_volumes(&self) -> BTreeSet<VolumeName> {
        let services = self.services();
        let declared = self.declared_volumes();
        let mounts = services.iter().flat_map(|(_, service)| service.items("volumes"));
        let named = mounts.filter_map(|mount| declared.get(mount.text_at("source")));

        let selected: BTreeSet<String> = services.iter().filter_map(|(name, _)| likeness(name)).collect();
        let anonymous =
            self.deployed.anonymous_volumes.iter().filter(|(_, service)| selected.contains(service.as_str()));
        named.chain(anonymous.map(|(name, _)| name)).cloned().collect()
    }

    /// The declared volumes, without those that only inactive profiles use. A deploy records them for a `down` without the files.
    pub(crate) fn active_volumes(&self) -> BTreeSet<VolumeName> {
        let others = self.all_services().filter(|(_, service)| service.items("profiles").is_empty());
        let mounts = others.chain(self.services()).flat_map(|(_, service)| service.items("volumes"));
        let declared = self.declared_volumes();
        mounts.filter_map(|mount| declared.get(mount.text_at("source"))).cloned().collect()
    }

    /// Mill's name for each volume of the files that isn't external, by its key.
    fn declared_volumes(&self) -> BTreeMap<&str, VolumeName> {
        let mut names = self.volume_names();
        for (key, definition) in self.tree.entries("volumes") {
            if definition.get("external").is_some_and(|flag| flag.text() != "false")
                && let Some(external) = names.remove(key)
            {
                names.retain(|_, name| *name != external);
            }
        }
        names
    }

    /// Mill's name for each volume of the files, by its key.
    pub(crate) fn volume_names(&self) -> BTreeMap<&str, VolumeName> {
        let keys: BTreeSet<VolumeName> =
            self.tree.entries("volumes").filter_map(|(key, _)| in_mill(key)).collect();
        let recorded = self.deployed.origin.iter().flat_map(|origin| &origin.volumes);
        let mut by_name: BTreeMap<&str, VolumeName> =
            recorded.map(|(name, it)| (name.as_str(), it.clone())).collect();
        let mut taken: BTreeSet<VolumeName> = by_name.values().cloned().collect();
        let mounted = self.mounted_volumes();
        let mut names = BTreeMap::new();
        for (key, definition) in self.tree.entries("volumes") {
            let name = definition.text_at("name");
            let exists = |volume: &VolumeName| self.deployed.volumes.contains(volume);
            let is_free = |volume: &VolumeName| !keys.contains(volume) && !taken.contains(volume);
            let volume = if name.is_empty() {
                in_mill(key)
            } else if let Some(known) = by_name.get(name) {
                Some(known.clone())
            } else {
                let of_key = in_mill(key).filter(|volume| !taken.contains(volume));
                // Without a `name`, Compose calls the volume `PROJECT_KEY`.
                let short = name.strip_prefix(&self.name).and_then(|rest| rest.strip_prefix('_'));
                let of_name = in_mill(short.unwrap_or(name)).filter(is_free);
                // Once the origin is recorded, an unknown `name` means another volume.
                let of_path = if self.deployed.origin.is_none() {
                    mounted.get(key).cloned().filter(is_free)
                } else {
                    None
                };
                let existing =
                    [&of_key, &of_name, &of_path].into_iter().flatten().find(|it| exists(it)).cloned();
                let numbered = || {
                    (taken.len()..).filter_map(|number| in_mill(&format!("v{number}-{key}"))).find(is_free)
                };
                let volume = existing.or(of_name).or(of_key).or_else(numbered);
                by_name.extend(volume.clone().map(|volume| (name, volume)));
                taken.extend(volume.clone());
                volume
            };
            names.extend(volume.map(|volume| (key, volume)));
        }
        names
    }

    /// Lists the named volumes of the services that aren't selected.
    pub fn volumes_of_unselected(&self) -> BTreeMap<WorkloadName, BTreeSet<VolumeName>> {
        let names = self.volume_names();
        let mut all: BTreeMap<WorkloadName, BTreeSet<VolumeName>> = BTreeMap::new();
        for (key, service) in &self.left_out {
            let Some(name) = likeness(key).and_then(|name| name.parse::<WorkloadName>().ok()) else {
                continue;
            };
            for volume in
                service.items("volumes").iter().filter_map(|mount| names.get(mount.text_at("source")))
            {
                all.entry(name.clone()).or_default().insert(volume.clone());
            }
        }
        all
    }

    /// Mill's names of the volumes that have a `name`, by that name.
    pub(crate) fn explicit_volume_names(&self) -> BTreeMap<String, VolumeName> {
        let mut names = self.volume_names();
        let named =
            self.tree.entries("volumes").filter(|(_, definition)| !definition.text_at("name").is_empty());
        named
            .filter_map(|(key, definition)| Some((definition.text_at("name").to_owned(), names.remove(key)?)))
            .collect()
    }

    /// For each key, the volume that a deployed service has where the file mounts that key.
    fn mounted_volumes(&self) -> BTreeMap<&str, VolumeName> {
        let mut mounted = BTreeMap::new();
        for (name, service) in self.all_services() {
            let Some(deployed) = deployed_service(&self.deployed, name) else { continue };
            for mount in service.items("volumes") {
                let volume = deployed.volumes.get(mount.text_at("target"));
                mounted.extend(volume.map(|volume| (mount.text_at("source"), volume.clone())));
            }
        }
        mounted
    }
}

fn in_mill(name: &str) -> Option<VolumeName> {
    likeness(name)?.parse().ok()
}
