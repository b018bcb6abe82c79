//! Machines come, say what they are, and go.

use mill_model::networks::host;
use mill_model::node::NodeFacts;
use mill_model::node::ZONE;
use mill_model::{Ended, Failure, LabelName, Labels, Networks, NodeId, Phase, Resources, Timestamp, limits};

use crate::alloc::Alloc;
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::event::EventKind;
use crate::invariants::ChangedState;
use crate::level::ZONES;
use crate::level::{ROTATED_KEYS, SERVICE_ADDRESSES};
use crate::node::{Admission, Node};
use crate::rejected::Rejected;
use crate::zone::RoundTrips;

/// A new cluster, as its first node makes it.
pub(super) struct InitialCluster {
    pub(super) level: u32,
    pub(super) cluster_id: String,
    pub(super) node: NodeFacts,
    pub(super) admin_token_hash: [u8; 32],
    pub(super) ca_certificate: String,
    pub(super) networks: Networks,
}

impl Cluster {
    pub(super) fn bootstrap(&mut self, first: InitialCluster) -> ApplyResult {
        if self.is_bootstrapped() {
            return Err(Rejected::AlreadyBootstrapped);
        }
        let InitialCluster { level, cluster_id, node: facts, admin_token_hash, ca_certificate, networks } =
            first;
        (self.level, self.id) = (level, cluster_id);
        self.ca_certificate = ca_certificate;
        self.networks = networks;
        self.settings.container_ipv6 = level >= crate::level::CONTAINER_IPV6;
        self.first_token(admin_token_hash);
        let id = facts.id;
        let node = Node {
            mesh: self.mesh_address(id)?,
            facts,
            registered_at: self.time,
            reserved: Resources::default(),
            key: [0; 32],
            labels: Labels::new(),
            is_member: true,
            drains: false,
            keeps_volumes: false,
            subnet: None,
            last_address: None,
            volume_room: None,
        };
        self.nodes.insert(id, node);
        self.next_node = self.next_node.max(id.next());
        self.record(EventKind::NodeRegistered { node: id });
        Ok(CommandOutput::Plain)
    }

    pub(super) fn admit_node(&mut self, new: Admission, touched: &mut ChangedState) -> ApplyResult {
        if let Some(known) = self.nodes.values().find(|node| node.key == new.key) {
            let (id, is_member) = (known.facts.id, known.is_member);
            return self.readmit(new.token, is_member).map(|()| CommandOutput::Node(id));
        }
        self.spend_use(new.token)?;
        if new.labels.len() > limits::LABELS_PER_NODE_MAX {
            return Err(Rejected::TooManyLabels);
        }
        if let Some(before) = new.replaces.filter(|before| self.nodes.contains_key(before)) {
            self.remove_node(before, touched)?;
        }
        if let Some(taken) = self.node_named(&new.facts.name) {
            return Err(Rejected::NameTaken(taken.facts.id));
        }
        let address = new.facts.advertise;
        if let Some(taken) = self.nodes.values().find(|node| node.facts.advertise == address) {
            return Err(Rejected::AddressTaken { address, node: taken.facts.name.clone() });
        }
        if self.nodes.len() >= limits::NODES_MAX {
            return Err(Rejected::TooManyNodes);
        }
        let id = self.next_node;
        let Admission { key, facts, labels, .. } = new;
        let node = Node {
            mesh: self.mesh_address(id)?,
            facts: NodeFacts { id, ..facts },
            registered_at: self.time,
            reserved: Resources::default(),
            key,
            labels,
            is_member: false,
            drains: false,
            keeps_volumes: false,
            subnet: None,
            last_address: None,
            volume_room: None,
        };
        self.note_zone(&node.labels);
        self.next_node = id.next();
        self.nodes.insert(id, node);
        self.assign_subnets();
        self.record(EventKind::NodeAdmitted { node: id });
        Ok(CommandOutput::Node(id))
    }

    /// Returns the mesh address that follows from the node's number. If a small network has no such address, returns
    /// the lowest free one.
    fn mesh_address(&self, id: NodeId) -> Result<Option<std::net::Ipv4Addr>, Rejected> {
        let Some(mesh) = &self.networks.mesh else { return Ok(None) };
        let is_free =
            |address: &std::net::Ipv4Addr| !self.nodes.values().any(|node| node.mesh == Some(*address));
        let lowest = || (1..).map_while(|number| host(mesh, number)).find(is_free);
        let address = host(mesh, id.0).filter(is_free).or_else(lowest);
        address.map(Some).ok_or(Rejected::MeshFull { mesh: *mesh })
    }

    pub(super) fn register_node(&mut self, facts: NodeFacts) -> ApplyResult {
        let id = facts.id;
        let Some(known) = self.nodes.get(&id) else { return Err(Rejected::NoSuchNode(id)) };
        let others = || self.nodes.values().filter(|node| node.facts.id != id);
        if let Some(namesake) = others().find(|node| node.facts.name == facts.name) {
            return Err(Rejected::NameTaken(namesake.facts.id));
        }
        if let Some(taken) = others().find(|node| node.facts.advertise == facts.advertise) {
            return Err(Rejected::AddressTaken { address: facts.advertise, node: taken.facts.name.clone() });
        }
        let is_new = !known.is_member;
        let node = Node { facts, is_member: true, ..known.clone() };
        self.nodes.insert(id, node);
        if is_new {
            self.rebalance_after_return();
        }
        self.record(EventKind::NodeRegistered { node: id });
        Ok(CommandOutput::Plain)
    }

    pub(super) fn label_node(&mut self, id: NodeId, set: &Labels, unset: &[LabelName]) -> ApplyResult {
        let Some(node) = self.nodes.get(&id) else { return Err(Rejected::NoSuchNode(id)) };
        let mut node = node.clone();
        node.labels.retain(|name, _| !unset.contains(name));
        node.labels.extend(set.clone());
        if node.labels.len() > limits::LABELS_PER_NODE_MAX {
            return Err(Rejected::TooManyLabels);
        }
        self.note_zone(set);
        self.nodes.insert(id, node);
        Ok(CommandOutput::Plain)
    }

    pub(super) fn drain_node(&mut self, id: NodeId, drains: bool, keeps_volumes: bool) -> ApplyResult {
        let Some(node) = self.nodes.get(&id) else { return Err(Rejected::NoSuchNode(id)) };
        let (drained, drained_volumes) = (node.drains, node.drains_volumes());
        let node = Node { drains, keeps_volumes, ..node.clone() };
        let ends_moves = drained_volumes && !node.drains_volumes() || drained && !node.drains;
        self.nodes.insert(id, node);
        if drained != drains {
            self.record(EventKind::NodeDraining { node: id, drains });
        }
        if ends_moves {
            self.cancel_drain_moves(id);
        }
        if drained && !drains {
            self.rebalance_after_return();
        }
        Ok(CommandOutput::Plain)
    }

    pub(super) fn drain_nodes(&mut self, ids: &[NodeId]) -> ApplyResult {
        if let Some(id) = ids.iter().find(|id| !self.nodes.contains_key(*id)) {
            return Err(Rejected::NoSuchNode(*id));
        }
        for id in ids {
            self.drain_node(*id, true, false)?;
        }
        Ok(CommandOutput::Plain)
    }

    pub(super) fn report_round_trips(&mut self, id: NodeId, mut times: RoundTrips) -> ApplyResult {
        if !self.nodes.contains_key(&id) {
            return Err(Rejected::NoSuchNode(id));
        }
        times.retain(|other, _| self.nodes.contains_key(other));
        self.round_trips.insert(id, std::sync::Arc::new(times));
        Ok(CommandOutput::Plain)
    }

    /// Balances the voters from now on if a node gets a zone.
    fn note_zone(&mut self, labels: &Labels) {
        self.balances_voters |= self.level >= ZONES && labels.contains_key(ZONE);
    }

    /// Removes a node and ends its allocs: their state is no longer reported.
    pub(super) fn remove_node(&mut self, id: NodeId, touched: &mut ChangedState) -> ApplyResult {
        let Some(node) = self.nodes.get(&id) else { return Err(Rejected::NoSuchNode(id)) };
        let name = node.facts.name.clone();
        let had_ca_key = self.knows_ca_key(node);
        let votes = |node: &Node| node.is_member && node.facts.roles.is_manager();
        if !self.nodes.values().any(|other| other.facts.id != id && votes(other)) {
            return Err(Rejected::LastManager(name));
        }
        let live: Vec<_> = self.allocs_on(id).filter(|alloc| alloc.is_live()).cloned().collect();
        for alloc in live {
            let mut ended = ended_with_its_node(&alloc, self.time);
            // Its volumes are lost with the node, and so is its work unless their backups have it.
            if alloc.is_wanted() && self.is_work_saved(&alloc) {
                ended.completion = self.completion_to_keep(&alloc);
            }
            self.record(super::allocs::changed(&ended));
            self.put_alloc(ended);
        }
        self.expose_keys(had_ca_key);
        self.expose_certificates();
        self.nodes.remove(&id);
        self.round_trips.remove(&id);
        self.end_transfers_of(id, &format!("{name} was removed from the cluster"));
        touched.nodes.insert(id);
        self.end_absence(id, &name);
        self.record(EventKind::NodeRemoved { node: id, name });
        Ok(CommandOutput::Plain)
    }

    pub(super) fn raise_level(&mut self, level: u32) -> ApplyResult {
        let (before, nodes) = (self.level, u64::try_from(self.nodes.len()).unwrap_or(u64::MAX));
        self.level = self.level.max(level);
        // Nodes that were removed below that level know the keys still.
        if before < ROTATED_KEYS && self.next_node.0 > nodes.saturating_add(1) {
            self.expose_keys(true);
        }
        if before < SERVICE_ADDRESSES {
            self.give_first_addresses();
        }
        Ok(CommandOutput::Plain)
    }
}

fn ended_with_its_node(alloc: &Alloc, now: Timestamp) -> Alloc {
    let mut ended = alloc.clone();
    let status = &mut ended.status;
    let end = Ended {
        incarnation: status.incarnation,
        failure: Some(Failure::NodeRemoved),
        at: now,
        code: None,
        overdue: false,
    };
    status.phase = Phase::Failed;
    (status.revision, status.since, status.ailment) = (status.revision.saturating_add(1), now, None);
    status.last_end = Some(end);
    ended
}

#[cfg(test)]
mod tests {
    use mill_model::{Bytes, Millicores, Roles};

    use super::*;
    use crate::command::{Command, Entry};

    fn apply(cluster: &mut Cluster, now: u64, command: Command) -> ApplyResult {
        let entry = Entry { now: Timestamp(now), command };
        let bytes = entry.encode();
        assert_eq!(Entry::decode(&bytes).unwrap().command, entry.command);
        let done = cluster.apply(&bytes).unwrap();
        cluster.check().unwrap();
        assert_eq!(Cluster::from_snapshot(&cluster.to_snapshot()).unwrap(), *cluster);
        done
    }

    fn admission(key: u8, name: &str) -> Admission {
        let facts = facts(0, name, [10, 0, 0, key]);
        Admission { key: [key; 32], facts, labels: Labels::new(), replaces: None, token: None }
    }

    fn facts(id: u64, name: &str, advertise: [u8; 4]) -> NodeFacts {
        NodeFacts {
            id: NodeId(id),
            name: name.parse().unwrap(),
            advertise: advertise.into(),
            capacity: Resources { cpu: Millicores(1000), memory: Bytes(1 << 30) },
            version: "1".to_owned(),
            roles: Roles::Both,
            mesh_keys: vec![],
            allowed: Default::default(),
            tls_key: None,
            offer: Default::default(),
        }
    }

    fn cluster(mesh: &str) -> Cluster {
        let mut cluster = Cluster::default();
        let mesh = Some(mesh.parse().unwrap());
        let bootstrap = Command::Bootstrap {
            level: crate::level::LEVEL,
            cluster_id: "c0ffee0123".to_owned(),
            node: facts(1, "one", [10, 0, 0, 99]),
            admin_token_hash: [7; 32],
            ca_certificate: "pem".to_owned(),
            networks: Networks { mesh, ..Networks::default() },
        };
        apply(&mut cluster, 1, bootstrap).unwrap();
        cluster
    }

    fn admit(cluster: &mut Cluster, new: Admission) -> ApplyResult {
        apply(cluster, 5, Command::AdmitNode(new))
    }

    fn address(cluster: &Cluster, id: u64) -> String {
        cluster.nodes[&NodeId(id)].address().to_string()
    }

    #[test]
    fn who_asks_again_is_the_same_node_and_two_are_never_one() {
        let mut cluster = cluster("10.99.0.0/16");
        assert_eq!(admit(&mut cluster, admission(2, "two")), Ok(CommandOutput::Node(NodeId(2))));
        assert_eq!(admit(&mut cluster, admission(2, "two")), Ok(CommandOutput::Node(NodeId(2))));
        assert_eq!(admit(&mut cluster, admission(3, "two")), Err(Rejected::NameTaken(NodeId(2))));
        let elsewhere = Admission { facts: facts(0, "three", [10, 0, 0, 2]), ..admission(3, "three") };
        assert!(matches!(admit(&mut cluster, elsewhere), Err(Rejected::AddressTaken { .. })));
        assert_eq!(admit(&mut cluster, admission(3, "three")), Ok(CommandOutput::Node(NodeId(3))));
        assert_eq!([1, 2, 3].map(|id| address(&cluster, id)), ["10.99.0.1", "10.99.0.2", "10.99.0.3"]);
    }

    #[test]
    fn an_id_is_never_given_again_and_who_had_it_can_be_told_so() {
        let mut cluster = cluster("10.99.0.0/16");
        admit(&mut cluster, admission(2, "two")).unwrap();
        apply(&mut cluster, 6, Command::RemoveNode(NodeId(2))).unwrap();
        assert!(cluster.was_removed(NodeId(2)) && !cluster.was_removed(NodeId(3)));
        assert_eq!(admit(&mut cluster, admission(2, "two")), Ok(CommandOutput::Node(NodeId(3))));
        let facts = NodeFacts { id: NodeId(2), ..cluster.nodes[&NodeId(3)].facts.clone() };
        let late = apply(&mut cluster, 7, Command::RegisterNode(facts));
        assert_eq!(late, Err(Rejected::NoSuchNode(NodeId(2))));
    }

    #[test]
    fn a_machine_that_lost_its_data_takes_the_place_of_what_it_was() {
        let mut cluster = cluster("10.99.0.0/16");
        admit(&mut cluster, admission(2, "two")).unwrap();
        let wiped = Admission { key: [9; 32], replaces: Some(NodeId(2)), ..admission(2, "two") };
        assert_eq!(admit(&mut cluster, wiped), Ok(CommandOutput::Node(NodeId(3))));
        assert!(cluster.was_removed(NodeId(2)));
    }

    #[test]
    fn the_last_that_votes_stays() {
        let mut cluster = cluster("10.99.0.0/16");
        let facts = NodeFacts { roles: Roles::Worker, ..admission(2, "two").facts };
        admit(&mut cluster, Admission { facts, ..admission(2, "two") }).unwrap();
        admit(&mut cluster, admission(3, "three")).unwrap();
        let last = Err(Rejected::LastManager("one".parse().unwrap()));
        assert_eq!(apply(&mut cluster, 6, Command::RemoveNode(NodeId(1))), last, "none of them is a member");
        for id in [2, 3] {
            let facts = cluster.nodes[&NodeId(id)].facts.clone();
            apply(&mut cluster, 7, Command::RegisterNode(facts)).unwrap();
        }
        apply(&mut cluster, 8, Command::RemoveNode(NodeId(1))).unwrap();
        let last = Err(Rejected::LastManager("three".parse().unwrap()));
        assert_eq!(apply(&mut cluster, 9, Command::RemoveNode(NodeId(3))), last);
    }

    #[test]
    fn a_small_mesh_gives_addresses_again_and_says_when_it_is_full() {
        let mut cluster = cluster("10.1.2.0/30");
        admit(&mut cluster, admission(2, "two")).unwrap();
        assert!(matches!(admit(&mut cluster, admission(3, "three")), Err(Rejected::MeshFull { .. })));
        apply(&mut cluster, 6, Command::RemoveNode(NodeId(2))).unwrap();
        admit(&mut cluster, admission(3, "three")).unwrap();
        assert_eq!(address(&cluster, 3), "10.1.2.2");
    }

    #[test]
    fn labels_are_set_taken_away_and_bounded() {
        let mut cluster = cluster("10.99.0.0/16");
        let label = |set: &[&str], unset: &[&str]| Command::LabelNode {
            node: NodeId(1),
            set: set.iter().map(|text| mill_model::node::parse_label(text).unwrap()).collect(),
            unset: unset.iter().map(|text| text.parse().unwrap()).collect(),
        };
        apply(&mut cluster, 5, label(&["zone=a", "disk=ssd"], &[])).unwrap();
        apply(&mut cluster, 6, label(&["zone=b"], &["disk"])).unwrap();
        let labels = &cluster.nodes[&NodeId(1)].labels;
        assert_eq!(format!("{labels:?}"), r#"{LabelName("zone"): LabelValue("b")}"#);
        let many: Vec<String> = (0..limits::LABELS_PER_NODE_MAX).map(|n| format!("l{n}=x")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(apply(&mut cluster, 7, label(&many, &[])), Err(Rejected::TooManyLabels));
    }
}
