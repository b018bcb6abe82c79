//! Finds the services that the loss of each zone would stop.

use std::collections::BTreeSet;

use mill_model::{LabelValue, NodeId, Workload};

use super::{Layout, Obstacle};

/// A service that doesn't serve again automatically after the loss of a zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneLoss {
    pub workload: Workload,
    /// `None` if the obstacle doesn't depend on the zone.
    pub zone: Option<LabelValue>,
    pub obstacle: Obstacle,
}

impl Layout<'_> {
    pub fn zone_losses(&self, voters: &BTreeSet<NodeId>) -> Vec<ZoneLoss> {
        let zones = self.cluster.zones();
        let mut losses = vec![];
        for (project, placed, nodes) in self.owners() {
            let obstacle = match nodes {
                _ if zones.len() < 2 => Obstacle::NoZones,
                [] => Obstacle::NotRunning,
                _ => continue,
            };
            losses.push(ZoneLoss { workload: placed.workload(project), zone: None, obstacle });
        }
        if zones.len() < 2 {
            return losses;
        }

        for zone in zones {
            let failed = &self.cluster.nodes_in(zone) - self.down;
            if failed.is_empty() {
                continue;
            }
            let stopped = self.cloud_volumes_on(&failed).chain(self.fail(&failed, voters));
            let loss = |(workload, obstacle)| ZoneLoss { workload, zone: Some(zone.clone()), obstacle };
            losses.extend(stopped.map(loss));
        }
        losses
    }

    fn cloud_volumes_on(&self, failed: &BTreeSet<NodeId>) -> impl Iterator<Item = (Workload, Obstacle)> {
        let hit = self.owners().filter(|(.., nodes)| nodes.iter().any(|node| failed.contains(node)));
        hit.filter_map(|(project, placed, _)| {
            let mut mounts =
                self.with_sidecars(project, placed.spec).flat_map(|it| it.container.cloud_volumes());
            Some((placed.workload(project), Obstacle::CloudVolume(mounts.next()?.name.clone())))
        })
    }
}
