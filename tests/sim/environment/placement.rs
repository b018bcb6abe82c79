//! Simulates a user who gives the nodes zones, and the services rules on their neighbours.

use mill_model::node::ZONE;
use mill_model::spec::{Place, companions};
use mill_model::{LabelValue, Labels, NodeId, ProjectSpec, WorkloadName};

use crate::world::World;

/// Returns the number of zones in this run: none, two or three.
pub(crate) const fn zones(seed: u64) -> u64 {
    match seed % 11 {
        0 => 2,
        1..6 => 3,
        _ => 0,
    }
}

/// Returns true if the user of this run writes `beside`, `apart-from` and `max-per-node`.
pub(crate) const fn has_affinity(seed: u64) -> bool {
    seed % 13 < 5
}

impl World {
    pub(crate) fn zone_of(&self, node: NodeId) -> Option<LabelValue> {
        let number = node.0.checked_rem(self.user.zones).filter(|_| self.is_cluster())?;
        format!("z{number}").parse().ok()
    }

    pub(crate) fn labels_of(&self, node: NodeId) -> Labels {
        ZONE.parse().ok().zip(self.zone_of(node)).into_iter().collect()
    }

    /// Changes the rules of some services, and removes those that a config may not have.
    pub(super) fn draw_rules(&mut self, spec: &mut ProjectSpec) {
        let names: Vec<WorkloadName> = spec.services.iter().map(|service| service.name.clone()).collect();
        for service in &mut spec.services {
            if self.dice.percent(40)
                && let Some(other) = self.dice.pick(&names).cloned()
            {
                service.place = match self.dice.below(8) {
                    0..3 => vec![Place::Beside { service: other }],
                    3..6 => vec![Place::ApartFrom { service: other }],
                    6 => vec![Place::MaxPerNode { replicas: 1 + u32::from(self.dice.percent(50)) }],
                    _ => vec![],
                };
            }

            // Dependencies name earlier services too, so there is no cycle.
            let container = &service.container;
            let has_data =
                container.persistent_volumes().next().is_some() || container.has_anonymous_volumes();
            if companions(&service.place)
                .any(|other| has_data || *other >= service.name || !names.contains(other))
            {
                service.place.clear();
            }
        }
    }
}
