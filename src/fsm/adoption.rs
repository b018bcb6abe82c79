//! Decides whether Mill or Docker owns an adopted project.
//!
//! Mill owns it for as long as it runs it. So `mill down` is all that Docker needs to start the project again.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::adoption::AdoptionStage;
use mill_model::{ContainerSpec, NodeName, ProjectName};

use crate::Cluster;

impl Cluster {
    /// Returns true if a project is deployed or being deployed, or still has a container that writes to a path of its node.
    pub fn runs(&self, project: &ProjectName) -> bool {
        self.containers_of(project).next().is_some()
    }

    /// Lists the paths of nodes that a project's containers may write.
    pub fn paths_in_use(&self, project: &ProjectName) -> BTreeSet<String> {
        self.containers_of(project)
            .flat_map(ContainerSpec::writable_mounts)
            .map(|mount| mount.source.clone())
            .collect()
    }

    /// Lists the networks that a node's Docker must not use, each with a project that Mill has taken from there.
    ///
    /// An adoption that can still fail blocks none, so that its way back doesn't depend on the node's daemon.
    /// A return to Docker blocks them until Docker has the data.
    pub fn blocked_networks(&self, node: &NodeName) -> BTreeMap<String, ProjectName> {
        let blocking = self.adoptions.iter().filter(|(project, adoption)| {
            let is_mills = adoption.stage >= AdoptionStage::Publishing && self.runs(project);
            adoption.node == *node && (is_mills || adoption.stage == AdoptionStage::Returning)
        });
        blocking
            .flat_map(|(project, adoption)| {
                adoption.networks.iter().map(move |name| (name.clone(), project.clone()))
            })
            .collect()
    }

    fn containers_of<'a>(&'a self, project: &'a ProjectName) -> impl Iterator<Item = &'a ContainerSpec> {
        let deployed = self.projects.get(project).into_iter().flat_map(|it| {
            let services = it.services.values().map(|service| &service.spec.container);
            services.chain(it.tasks.values().map(|task| &task.spec.container))
        });
        let deploying = self.open_deploys(project).flat_map(|deploy| deploy.target.containers());
        let live =
            self.allocs.values().filter(move |alloc| alloc.workload.project == *project && alloc.is_live());
        let live = live.filter_map(|alloc| Some(self.runnables.get(&alloc.version.hash)?.container()));
        deployed.chain(deploying).chain(live.filter(|container| container.writable_mounts().next().is_some()))
    }
}
