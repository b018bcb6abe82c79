//! Judges whether the cluster keeps its quorum while a node is down.

use mill_api::nodes::{Node, NodeState};
use mill_api::recovery::Quorum;
use mill_model::NodeName;

use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::join_names;
use crate::machines::selection::is_up;

/// Such a cluster can't keep its quorum through any reboot of that node, so the user is only told.
pub(super) fn is_only_manager(nodes: &[Node], name: &NodeName) -> bool {
    nodes.iter().all(|node| node.roles.is_manager() == (node.name == *name))
}

pub(super) fn survives_without(quorum: &Quorum, nodes: &[Node], name: &NodeName) -> bool {
    voters_up(quorum, nodes).filter(|voter| *voter != name).count() >= quorum.needed()
}

/// The quorum still counts a suspect node as up.
fn voters_up<'a>(quorum: &'a Quorum, nodes: &'a [Node]) -> impl Iterator<Item = &'a NodeName> {
    let votes = |name: &&NodeName| quorum.voters.iter().any(|voter| voter.up && voter.node == **name);
    nodes.iter().filter(|node| is_up(node)).map(|node| &node.name).filter(votes)
}

/// Refuses a node whose vote is needed, unless a spare manager can take it over during the drain.
pub(super) fn check(quorum: &Quorum, nodes: &[Node], name: &NodeName) -> Result<(), CliError> {
    let is_spare = |node: &Node| {
        node.roles.is_manager()
            && node.state == NodeState::Ready
            && quorum.voters.iter().all(|voter| voter.node != node.name)
    };
    if survives_without(quorum, nodes, name) || is_only_manager(nodes, name) || nodes.iter().any(is_spare) {
        return Ok(());
    }
    let up = join_names(voters_up(quorum, nodes), ", ");
    Err(CliError::new(Exit::Refused, format!("the cluster would lose its quorum without {name}"))
        .because(format!(
            "{} of {} voters are needed, and these are up: {up}",
            quorum.needed(),
            quorum.voters.len()
        ))
        .hint("bring the other primaries back, resume them or remove them first; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use mill_api::recovery::Voter;

    use super::*;
    use crate::tests::fixtures;

    /// Each letter is a node: a voter that is up (`V`), suspect (`?`) or down (`v`), a spare manager (`S`, `s`), or a worker (`W`).
    fn may_reboot_first(letters: &str) -> bool {
        let node = |(index, letter): (usize, char)| Node {
            name: format!("node-{index}").parse().unwrap(),
            state: match letter {
                '?' => NodeState::Suspect,
                'v' | 's' => NodeState::Down,
                _ => NodeState::Ready,
            },
            roles: if letter == 'W' { "secondary" } else { "primary,secondary" }.parse().unwrap(),
            ..fixtures::nodes().remove(0)
        };
        let nodes: Vec<Node> = letters.chars().enumerate().map(node).collect();
        let voters = nodes.iter().zip(letters.chars()).filter(|(_, letter)| "V?v".contains(*letter));
        let voters =
            voters.map(|(node, letter)| Voter { node: node.name.clone(), up: letter != 'v' }).collect();
        let quorum = Quorum {
            node: nodes[0].name.clone(),
            leader: None,
            voters,
            log_term: 1,
            log_index: 1,
            conflicts_with: None,
        };
        check(&quorum, &nodes, &nodes[0].name).is_ok()
    }

    #[test]
    fn needed_voter_is_refused_unless_it_is_the_only_manager_or_has_a_spare() {
        for cluster in ["V", "VW", "VS", "VVV", "VVvS", "VVVVv", "WVVv"] {
            assert!(may_reboot_first(cluster), "{cluster}");
        }
        for cluster in ["Vs", "VVv", "VV?", "VVvW", "VVVvv"] {
            assert!(!may_reboot_first(cluster), "{cluster}");
        }
    }
}
