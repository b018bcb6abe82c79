//! Finds the volumes whose own data is out of reach, and whose last copy is on a node that is leaving.

use mill_api::nodes::{Node, NodeState};
use mill_api::volumes::Volume;
use mill_model::NodeName;

/// Returns true if only these nodes have a copy from which a volume could be recovered.
pub(super) fn is_only_on(volume: &Volume, nodes: &[Node], leaving: &[NodeName]) -> bool {
    let is_down = nodes.iter().any(|node| node.name == volume.node && node.state == NodeState::Down);
    let needs_copy = !volume.deleted && (volume.node_removed || volume.missing || is_down);

    let standby = volume.standby.iter().filter(|it| it.synced_at.is_some()).flat_map(|it| &it.node);
    let mirror = volume.mirror.iter().flat_map(|it| it.node.iter().chain(&it.replaces));
    let mut copies = standby.chain(mirror).peekable();
    needs_copy && copies.peek().is_some() && copies.all(|node| leaving.contains(node))
}

/// Explains what a node has, and how to save it.
pub(super) fn describe(volume: &Volume) -> String {
    let id = volume.id();
    format!(
        "  {id} has no other copy within reach: resume its node, run `mill volume failover {id}`, and drain again"
    )
}

#[cfg(test)]
mod tests {
    use mill_api::standbys::StandbyStatus;

    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn standby_copy_is_the_last_one_while_the_volume_is_out_of_reach() {
        let leaving: [NodeName; 1] = ["other".parse().unwrap()];
        let standby = StandbyStatus {
            node: Some(leaving[0].clone()),
            every_ms: 60_000,
            synced_at: Some(fixtures::ago(30)),
            failure: None,
            problem: None,
        };
        let volume = Volume { standby: Some(standby), ..fixtures::volumes().remove(2) };
        let home = |state| [Node { name: volume.node.clone(), state, ..fixtures::nodes().remove(0) }];
        let (up, down) = (home(NodeState::Ready), home(NodeState::Down));

        assert!(!is_only_on(&volume, &up, &leaving));
        assert!(is_only_on(&volume, &down, &leaving));
        assert!(!is_only_on(&volume, &down, &["third".parse().unwrap()]));
        assert!(is_only_on(&Volume { missing: true, ..volume.clone() }, &up, &leaving));
        assert!(is_only_on(&Volume { node_removed: true, ..volume.clone() }, &[], &leaving));
    }
}
