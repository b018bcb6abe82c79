//! Moves the state of a backup to the node that takes it over.
//!
//! The nodes of the backup are gone. Each is removed as `mill remove` does it: what ran there gets successors, and the
//! keys that it knew are replaced. One that comes back after all isn't let in.

use std::net::Ipv4Addr;

use mill_fsm::backup::StorePruned;
use mill_fsm::recovery::VolumeRecovery;
use mill_fsm::{Admission, Cluster, Command, CommandOutput, DataCommand, Entry, Halt, Node, Rejected};
use mill_model::node::NodeFacts;
use mill_model::{AllocId, NodeId, NodeName, Role, Term, Timestamp};
use thiserror::Error;

use crate::backups;

/// Name and address of the new node until the last old one is removed, which may have the same as it will have. The
/// addresses are for documentation (RFC 5737): no machine has them.
const MEANWHILE: [(&str, Ipv4Addr); 2] =
    [("restored", Ipv4Addr::new(192, 0, 2, 1)), ("restored-too", Ipv4Addr::new(192, 0, 2, 2))];

/// Restores in a row whose series a cluster remembers. The backups of older ones count as foreign.
const FORMER_SERIES_MAX: usize = 16;

/// Error of moving a state.
#[derive(Debug, Error)]
pub enum MoveError {
    /// It needs another version of Mill.
    #[error(transparent)]
    Halt(#[from] Halt),
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// It has no node that votes.
    #[error("the state belongs to no cluster")]
    Nothing,
}

/// Returns the state with the node of `new` as its only one, and the number that the node has there.
///
/// # Errors
/// The state is of no cluster, or refuses the node.
pub fn move_to(mut cluster: Cluster, new: Admission, now: Timestamp) -> Result<(Cluster, NodeId), MoveError> {
    let votes = |node: &&Node| node.is_member && node.facts.roles.is_manager();
    let last = cluster.nodes.values().find(votes).map(|node| node.facts.clone()).ok_or(MoveError::Nothing)?;
    let others: Vec<NodeId> = cluster.nodes.keys().copied().filter(|node| *node != last.id).collect();
    let now = now.max(cluster.time);
    // The new log may reach the term of the last epoch, which must not continue in both clusters.
    let end_epoch =
        cluster.epoch().map(|_| DataCommand::BeginEpoch { term: Term(0), previous_end: cluster.time });
    let mut apply = |command| -> Result<CommandOutput, MoveError> {
        Ok(cluster.apply(&Entry { now, command }.encode())??)
    };
    if let Some(command) = end_epoch {
        apply(command.into())?;
    }
    for node in others {
        apply(Command::RemoveNode(node))?;
    }
    // One that votes can only be removed once there is another.
    let facts = NodeFacts { roles: Default::default(), ..new.facts.clone() };
    let is_free =
        |(name, address): &(&str, Ipv4Addr)| last.name.as_str() != *name && last.advertise != *address;
    let (name, address) = MEANWHILE.into_iter().find(is_free).ok_or(MoveError::Nothing)?;
    let name = NodeName::new(name).map_err(|_| MoveError::Nothing)?;
    let meanwhile = NodeFacts { name, advertise: address.into(), ..facts.clone() };
    let admitted = apply(Command::AdmitNode(Admission { facts: meanwhile.clone(), ..new }))?;
    let CommandOutput::Node(id) = admitted else { return Err(MoveError::Nothing) };
    apply(Command::RegisterNode(NodeFacts { id, ..meanwhile }))?;
    apply(Command::RemoveNode(last.id))?;
    apply(Command::RegisterNode(NodeFacts { id, ..facts }))?;
    // A join token that was revoked or used up since would let a machine in that gets all secrets.
    cluster.tokens = cluster.tokens.into_iter().filter(|(_, token)| token.role != Role::Join).collect();
    cluster.forget_exposure();
    // The original may still run, and this cluster would take its cloud volumes away.
    cluster.provider = None;
    if let Some(store) = &mut cluster.backup_store {
        let former = std::mem::replace(&mut store.series, backups::series(&cluster.id, now));
        store.former_series.insert(0, former);
        store.former_series.truncate(FORMER_SERIES_MAX);
        // Two prunes must not run at once, and the original may be at one.
        store.status.pruned = StorePruned { at: now, failure: None };
        // Setting a troubled store starts a prune too. The next backup of the state finds the damage again.
        store.status.saved.damage = None;
    }
    // The backup may be from the middle of another restore.
    cluster.recovery = VolumeRecovery::default();
    cluster.is_rehearsal = false;
    Ok((cluster, id))
}

/// Marks a restored state as a rehearsal. Removes its notification receivers and log collector, and cancels its waiting tasks.
///
/// # Errors
/// The state can't apply a command.
pub fn rehearse(cluster: &mut Cluster) -> Result<(), MoveError> {
    cluster.is_rehearsal = true;
    cluster.receivers.clear();
    cluster.shipping = None;
    let waiting: Vec<AllocId> = cluster.waiting_spawns().map(|spawn| spawn.id.clone()).collect();
    for id in waiting {
        cluster.apply(&Entry { now: cluster.time, command: Command::KillTask(id) }.encode())??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mill_fsm::cloud::{CloudCommand, Provider};
    use mill_fsm::notify::Receiver;
    use mill_fsm::shipping::Shipping;
    use mill_fsm::{DataRefusal, DeployKind};
    use mill_model::cloud::ProviderName;
    use mill_model::spec::Route;
    use mill_model::{Labels, Resources, Roles};

    use super::*;
    use crate::certificates;
    use crate::leader::tests::{World, project, service};

    fn admission(name: &str, address: [u8; 4]) -> Admission {
        let facts = NodeFacts {
            id: NodeId::default(),
            name: name.parse().unwrap(),
            advertise: address.into(),
            capacity: Resources::default(),
            version: "1".to_owned(),
            roles: Roles::Both,
            mesh_keys: vec![],
            allowed: Default::default(),
            tls_key: None,
            offer: Default::default(),
        };
        Admission { key: [9; 32], facts, labels: Labels::new(), replaces: None, token: None }
    }

    #[test]
    fn rehearsal_orders_no_certificate_and_has_no_receiver_collector_or_provider() {
        let mut world = World::new();
        let mut web = service("web", "v1", 1, &[]);
        web.routes = vec![Route::new("a.com", "/", 80.try_into().unwrap())];
        world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
        let (description, sealed) = (String::new(), Arc::<[u8]>::from([1]));
        let receiver = Receiver {
            description: description.clone(),
            sealed: Arc::clone(&sealed),
            has_old_key: false,
            announced: Arc::default(),
            trouble: None,
        };
        world.cluster.receivers.insert("chat".parse().unwrap(), receiver);
        let provider = Provider {
            name: ProviderName::Hetzner,
            endpoint: None,
            sealed: Arc::clone(&sealed),
            has_old_key: false,
            servers: [].into(),
        };
        world.cluster.shipping = Some(Shipping {
            description,
            sealed,
            has_old_key: false,
            since: Timestamp(0),
            traced_per_million: 0,
        });
        assert!(certificates::next(&world.cluster).is_some());

        rehearse(&mut world.cluster).unwrap();
        assert_eq!(certificates::next(&world.cluster), None);
        assert!(world.cluster.receivers.is_empty() && world.cluster.shipping.is_none());
        let refused = world.apply(CloudCommand::SetProvider(Some(provider)).into());
        assert_eq!(refused, Err(DataRefusal::Rehearsal.into()));
    }

    #[test]
    fn original_does_not_recognize_the_positions_of_a_restored_copy() {
        let mut world = World::new();
        world.apply(DataCommand::BeginEpoch { term: Term(2), previous_end: Timestamp(0) }.into()).unwrap();
        let original = world.cluster;
        let later = Timestamp(original.time.0 + 5);
        let (copy, _) = move_to(original.clone(), admission("spare", [10, 7, 7, 7]), later).unwrap();
        assert!(copy.has_passed(original.position().unwrap()));
        assert!(!original.has_passed(copy.position().unwrap()));
    }

    #[test]
    fn state_of_lost_nodes_moves_to_a_machine_that_may_have_the_name_and_address_of_one() {
        let cluster = World::new().cluster;
        let old = cluster.nodes.values().next().unwrap().facts.clone();
        let same = Admission {
            facts: NodeFacts {
                name: old.name.clone(),
                advertise: old.advertise,
                ..admission("x", [0; 4]).facts
            },
            ..admission("x", [0; 4])
        };
        for new in [admission("spare", [10, 7, 7, 7]), same] {
            let name = new.facts.name.clone();
            let (moved, id) = move_to(cluster.clone(), new, Timestamp(5)).unwrap();
            let nodes: Vec<_> = moved.nodes.values().map(|node| (node.facts.id, &node.facts.name)).collect();
            assert_eq!(nodes, [(id, &name)]);
            assert!(moved.was_removed(old.id) && moved.nodes[&id].is_member);
            moved.check().unwrap();
        }
        let nothing = move_to(Cluster::default(), admission("spare", [10, 7, 7, 7]), Timestamp(5));
        assert!(matches!(nothing, Err(MoveError::Nothing)));
    }
}
