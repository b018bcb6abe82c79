//! Receivers of notifications, and the problems that each has been told of.
//!
//! # Why
//! What a receiver knows is replicated, so a new leader doesn't repeat it, and says when it is over. A delivery is recorded as a
//! change and not as a whole: a node that was cut off from the leader may have sent messages too.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_model::limits::{ANNOUNCED_PROBLEMS_MAX, RECEIVERS_MAX};
use mill_model::names::ReceiverName;
use mill_model::problem::Problem;

use crate::cluster::Cluster;
use crate::command::{ApplyResult, Command, CommandOutput};
use crate::rejected::Rejected;

/// Problems by [`Problem::id`].
pub type ProblemMap = BTreeMap<String, Problem>;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Receiver {
    /// The part of its address that is no secret.
    pub description: String,
    /// Its address and password, encrypted with the cluster key.
    pub sealed: Arc<[u8]>,
    /// True if that is the previous cluster key.
    pub has_old_key: bool,
    /// The problems whose beginning it was sent, and whose end it wasn't. They have no hints.
    pub announced: Arc<ProblemMap>,
    /// The reason for which the last delivery failed.
    pub trouble: Option<String>,
}

impl Receiver {
    /// The label with which its address is encrypted.
    pub const LABEL: &str = "receiver of notifications";
}

/// The outcome of one or more messages to a receiver.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub begun: Vec<Problem>,
    /// Ids of the problems that are over.
    pub over: Vec<String>,
    pub trouble: Option<String>,
}

impl Delivery {
    pub fn apply_to(&self, announced: &mut ProblemMap) {
        announced.retain(|id, _| !self.over.contains(id));
        for problem in &self.begun {
            let id = problem.id();
            if announced.len() < ANNOUNCED_PROBLEMS_MAX || announced.contains_key(&id) {
                announced.insert(id, Problem { hint: String::new(), ..problem.clone() });
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotifyCommand {
    /// Adds a receiver, or gives it another address. What it was told stays.
    SetReceiver(ReceiverName, Receiver),
    RemoveReceiver(ReceiverName),
    RecordDelivery(ReceiverName, Delivery),
}

impl From<NotifyCommand> for Command {
    fn from(command: NotifyCommand) -> Self {
        Self::Notify(command)
    }
}

impl Cluster {
    pub(crate) fn run_notify_command(&mut self, command: NotifyCommand) -> ApplyResult {
        match command {
            NotifyCommand::SetReceiver(name, new) => {
                self.check_cluster_key(mill_model::ClusterKeyId::of_sealed(&new.sealed))?;
                let announced = match self.receivers.get(&name) {
                    Some(old) => Arc::clone(&old.announced),
                    None if self.receivers.len() < RECEIVERS_MAX => Arc::default(),
                    None => return Err(Rejected::TooManyReceivers),
                };
                self.receivers.insert(name, Receiver { announced, has_old_key: false, trouble: None, ..new });
            }
            NotifyCommand::RemoveReceiver(name) => {
                self.receivers.remove(&name).ok_or(Rejected::NoSuchReceiver(name))?;
            }
            NotifyCommand::RecordDelivery(name, delivery) => {
                let Some(receiver) = self.receivers.get_mut(&name) else {
                    return Err(Rejected::NoSuchReceiver(name));
                };
                delivery.apply_to(Arc::make_mut(&mut receiver.announced));
                receiver.trouble = delivery.trouble;
            }
        }
        Ok(CommandOutput::Plain)
    }
}
