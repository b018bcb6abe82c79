//! Counts the machines that a limited join token admits.
//!
//! # Why
//! - **The state machine counts**, not the nodes: two machines that ask two nodes at the same time can't share the
//!   last use.
//! - **Machines count, not requests.** A machine whose answer was lost asks again with the same key. It gets the same
//!   node, and no further use is counted.
//! - **A member isn't admitted again by a token that is used up.** It has the cluster's keys already, and its public
//!   key is known to all other nodes: an attacker who finds a used token could ask in its name.

use mill_model::TokenId;

use crate::cluster::Cluster;
use crate::rejected::Rejected;

impl Cluster {
    /// Takes a use from a join token, for a new machine. `None`: the token admits any number.
    pub(super) fn spend_use(&mut self, token: Option<TokenId>) -> Result<(), Rejected> {
        let Some(id) = token else { return Ok(()) };
        let found = self.tokens.iter().find(|(_, token)| token.id == id);
        let (hash, mut token) =
            found.map(|(hash, token)| (*hash, token.clone())).ok_or(Rejected::NoSuchToken(id))?;
        if let Some(uses) = token.uses_left {
            let left = uses.checked_sub(1).ok_or_else(|| Rejected::JoinTokenUsedUp(token.name.clone()))?;
            token.uses_left = Some(left);
            self.tokens.insert(hash, token);
        }
        Ok(())
    }

    /// Checks that a join token admits a machine that is a node already.
    pub(super) fn readmit(&self, token: Option<TokenId>, is_member: bool) -> Result<(), Rejected> {
        let Some(id) = token else { return Ok(()) };
        let token = self.tokens.values().find(|token| token.id == id).ok_or(Rejected::NoSuchToken(id))?;
        match token.uses_left {
            Some(0) if is_member => Err(Rejected::JoinTokenUsedUp(token.name.clone())),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mill_model::{Labels, NodeId, Role, Timestamp};

    use super::*;
    use crate::command::{ApplyResult, Command, CommandOutput, Entry, NewToken};
    use crate::node::Admission;

    /// The token that [`cluster`] makes.
    const TOKEN: TokenId = TokenId(2);

    fn apply(cluster: &mut Cluster, command: Command) -> ApplyResult {
        let entry = Entry { now: Timestamp(5), command };
        let bytes = entry.encode();
        assert_eq!(Entry::decode(&bytes).unwrap(), entry);
        let done = cluster.apply(&bytes).unwrap();
        cluster.check().unwrap();
        assert_eq!(Cluster::from_snapshot(&cluster.to_snapshot()).unwrap(), *cluster);
        done
    }

    /// A cluster of one node with a join token for so many machines.
    fn cluster(uses: u32) -> Cluster {
        let mut cluster = crate::tests::bootstrapped();
        let new = NewToken {
            name: "join".parse().unwrap(),
            role: Role::Join,
            grant: Default::default(),
            hash: [9; 32],
            expires_at: None,
            uses: Some(uses),
            by: "ann".to_owned(),
        };
        assert_eq!(apply(&mut cluster, Command::CreateToken(new)), Ok(CommandOutput::Token(TOKEN)));
        cluster
    }

    fn admission(key: u8) -> Admission {
        let facts = crate::tests::facts(0, &format!("node-{key}"), 1000);
        let facts = mill_model::node::NodeFacts { advertise: [10, 0, 7, key].into(), ..facts };
        Admission { key: [key; 32], facts, labels: Labels::new(), replaces: None, token: Some(TOKEN) }
    }

    fn admit(cluster: &mut Cluster, key: u8) -> ApplyResult {
        apply(cluster, Command::AdmitNode(admission(key)))
    }

    fn uses_left(cluster: &Cluster) -> Option<u32> {
        cluster.tokens.values().find(|token| token.id == TOKEN).unwrap().uses_left
    }

    fn used_up() -> ApplyResult {
        Err(Rejected::JoinTokenUsedUp("join".parse().unwrap()))
    }

    #[test]
    fn join_token_admits_as_many_machines_as_it_has_uses() {
        let mut cluster = cluster(2);
        let first = admit(&mut cluster, 11).unwrap();
        assert_eq!((admit(&mut cluster, 11), uses_left(&cluster)), (Ok(first.clone()), Some(1)));
        admit(&mut cluster, 12).unwrap();
        assert_eq!((admit(&mut cluster, 13), uses_left(&cluster)), (used_up(), Some(0)));
        assert_eq!(admit(&mut cluster, 11), Ok(first), "its answer may have been lost");
    }

    #[test]
    fn refused_admission_costs_no_use() {
        let mut cluster = cluster(1);
        let taken = Admission { facts: cluster.nodes[&NodeId(1)].facts.clone(), ..admission(11) };
        apply(&mut cluster, Command::AdmitNode(taken)).unwrap_err();
        assert_eq!(uses_left(&cluster), Some(1));
        admit(&mut cluster, 12).unwrap();
    }

    #[test]
    fn used_up_token_admits_neither_a_member_nor_a_removed_machine() {
        let mut cluster = cluster(1);
        let Ok(CommandOutput::Node(id)) = admit(&mut cluster, 11) else { panic!("not admitted") };
        let facts = cluster.nodes[&id].facts.clone();
        apply(&mut cluster, Command::RegisterNode(facts)).unwrap();
        assert_eq!(admit(&mut cluster, 11), used_up(), "it has joined");
        apply(&mut cluster, Command::RemoveNode(id)).unwrap();
        assert_eq!(admit(&mut cluster, 11), used_up(), "it was removed");
    }

    #[test]
    fn revoked_token_admits_nobody() {
        let mut cluster = cluster(1);
        apply(&mut cluster, Command::RevokeToken { token: TOKEN, even_last_admin: false }).unwrap();
        assert_eq!(admit(&mut cluster, 11), Err(Rejected::NoSuchToken(TOKEN)));
    }
}
