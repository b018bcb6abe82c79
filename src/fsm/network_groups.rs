//! Finds the volumes that need one node because their services share a network, or will run together again after `mill up`.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::names::VolumeName;
use mill_model::{ProjectName, ServiceSpec, WorkloadName};

use crate::Cluster;
use crate::level::NETWORK_GROUPS;

impl Cluster {
    /// Groups the volumes of each owner with those of its sidecars. In a project that is down, it groups those of each service too.
    ///
    /// A group has only volumes of one node. Those that are apart already belong to different replicas, or can't be used anyway.
    pub(crate) fn network_groups(&self, project: &ProjectName) -> Vec<BTreeSet<VolumeName>> {
        let Some(known) = self.projects.get(project).filter(|_| self.level >= NETWORK_GROUPS) else {
            return vec![];
        };
        let services: Vec<&ServiceSpec> = match known.undeployed_spec() {
            Some(last) => last.services.iter().collect(),
            None if known.services.values().all(|it| it.spec.container.network_owner().is_none()) => {
                return vec![];
            }
            None => known.services.values().map(|it| &*it.spec).collect(),
        };

        let mut networks: BTreeMap<&WorkloadName, Vec<&ServiceSpec>> = BTreeMap::new();
        for service in
            services.into_iter().filter(|it| has_named_volumes(it) || it.container.has_anonymous_volumes())
        {
            networks
                .entry(service.container.network_owner().unwrap_or(&service.name))
                .or_default()
                .push(service);
        }
        // Replicas that have only volumes of their own may go to different nodes.
        networks.retain(|_, members| members.len() > 1 || members.iter().copied().any(has_named_volumes));

        let mut groups: BTreeMap<_, BTreeSet<VolumeName>> = BTreeMap::new();
        for (owner, members) in networks {
            let named = members.iter().flat_map(|it| self.volumes_of(project, &it.container));
            let anonymous = self
                .anonymous_volumes(project)
                .filter(|(.., own)| members.iter().any(|it| it.name == own.service));
            for (id, volume) in named.chain(anonymous.map(|(id, volume, _)| (id.clone(), volume))) {
                groups.entry((owner, volume.node, volume.is_cloud())).or_default().insert(id.name);
            }
        }
        groups.into_values().collect()
    }
}

fn has_named_volumes(service: &ServiceSpec) -> bool {
    service.container.persistent_volumes().next().is_some()
}
