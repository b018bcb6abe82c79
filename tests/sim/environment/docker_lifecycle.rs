//! Simulates a user whose services have Docker's lifecycle, as those of a Compose file do.

use mill_model::ServiceSpec;
use mill_model::spec::{Hook, Lifecycle, OnFailure};

use super::Kind;
use crate::world::World;

/// Returns true if the user of this run deploys such services.
pub(crate) const fn follows_docker(seed: u64) -> bool {
    seed % 5 == 4
}

impl World {
    /// Gives a service Docker's lifecycle. Its choices follow from its name, so a deploy changes no other service by them.
    pub(super) fn use_docker_lifecycle(service: &mut ServiceSpec) {
        let options = &mut service.container.options;
        options.lifecycle = Lifecycle::Docker;
        options.pre_stop = Vec::from_iter((service.name.as_str() == "s0").then(Hook::default));
        service.health.iter_mut().for_each(|health| health.on_failure = OnFailure::NoTraffic);
        if service.name.as_str() == "s1" {
            service.awaits_start =
                service.depends_on.iter().filter(|name| name.as_str() == "s0").cloned().collect();
        }
    }

    /// Removes the outside cause of every broken service. A failed first deploy is left running, and must then recover automatically.
    pub(crate) fn repair_programs(&mut self) {
        if !self.user.follows_docker {
            return;
        }
        let is_broken = |kind: Kind| kind.is_bad() && !matches!(kind, Kind::Fails | Kind::Hangs);
        self.kinds.values_mut().filter(|kind| is_broken(**kind)).for_each(|kind| *kind = Kind::Good);
        let here = self.here.id;
        for node in self.nodes() {
            self.visit(node);
            let containers = self.here.runtime.containers.values_mut();
            for container in containers.filter(|it| matches!(it.kind, Kind::NeverReady | Kind::Clashes)) {
                container.kind = Kind::Good;
                container.program.ready_at = Some(self.now);
                self.tally.repaired += 1;
            }
        }
        self.visit(here);
    }
}
