//! Looks for problems, and tells the receivers of notifications (see [`mill_control::notify`]).
//!
//! # Why
//! The leader sends them. A cluster without a leader needs them most, so then the first node that is up does. It can't write, and
//! keeps its deliveries in memory until it can.
//!
//! Only a leader sends heartbeats. So they also stop when the cluster runs, but can't recover from another failure.

mod delivery;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mill_control::notify::{News, ProblemWatch};
use mill_drivers_telemetry::notify::Destination;
use mill_fsm::Cluster;
use mill_fsm::notify::{Delivery, NotifyCommand, ProblemMap, Receiver};
use mill_model::limits::LEADERLESS_LOOKS;
use mill_model::names::ReceiverName;
use tokio::time::{Instant, sleep};
use tracing::info;

use delivery::DeliveryFailure;
pub use delivery::{deliver, open_receiver};

use super::observer::Observer;
use super::problems;
use crate::kit::{Job, JobError, JobResult};

/// Two heartbeats fit into the shortest period of Healthchecks, and into the default of Uptime Kuma: one minute.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Sender {
    observer: Arc<Observer>,
    watch: ProblemWatch,
    leaderless_looks: u32,
    /// Deliveries that the state doesn't have yet.
    unrecorded: BTreeMap<ReceiverName, Delivery>,
    /// The earliest time for the next attempt after a failure, or for the next heartbeat.
    retry_at: BTreeMap<ReceiverName, Instant>,
}

impl Job for Sender {
    type Work = ();

    async fn next(&mut self) {
        if self.observer.cluster().receivers.is_empty() {
            *self = Self::new(Arc::clone(&self.observer));
            let mut published = self.observer.published.cluster.subscribe();
            drop(published.wait_for(|cluster| !cluster.receivers.is_empty()).await);
        }
        sleep(self.observer.timings.notify_look).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let result = self.look().await;
        self.record().await;
        result
    }
}

impl Sender {
    pub(super) fn new(observer: Arc<Observer>) -> Self {
        let watch = ProblemWatch::default();
        Self { observer, watch, leaderless_looks: 0, unrecorded: BTreeMap::new(), retry_at: BTreeMap::new() }
    }

    async fn look(&mut self) -> JobResult {
        let cluster = self.observer.with_losses(self.observer.cluster());
        if !self.has_turn(&cluster) {
            self.watch = ProblemWatch::default();
            return Ok("another node sends them".to_owned());
        }
        let found = problems::of_cluster(&self.observer, &cluster).await;
        let mut outcome = Ok(format!("problems: {}", found.problems.len()));
        self.watch.observe(found.problems, found.silent_nodes);
        self.retry_at.retain(|_, at| *at > Instant::now());
        let is_heartbeat = |(_, receiver): &(_, &Receiver)| {
            matches!(open_receiver(&self.observer, receiver), Ok(Destination::Heartbeat { .. }))
        };
        let (heartbeats, others): (Vec<_>, Vec<_>) = cluster.receivers.iter().partition(is_heartbeat);
        self.send_heartbeats(heartbeats).await;

        let observer = &self.observer;
        let due = others.into_iter().filter_map(|(name, it)| Some((name, it, self.news(name, it)?)));
        let sent = due.map(|(name, receiver, news)| async move {
            (name, deliver(observer, receiver, Some(&news)).await, news)
        });
        for (name, result, news) in join_all(sent.collect::<Vec<_>>()).await {
            let delivery = self.unrecorded.entry(name.clone()).or_default();
            delivery.trouble = result.as_ref().err().map(|failure| failure.reason.clone());
            match result {
                Ok(()) => {
                    info!(receiver = %name, begun = news.begun.len(), over = news.over.len(), "a notification is delivered");
                    news.add_to(delivery);
                }
                Err(DeliveryFailure { reason, is_final: true }) => {
                    outcome = Err(JobError::new(format_args!(
                        "{name} has refused a notification, which is dropped: {reason}"
                    )));
                    // Otherwise these news would be part of every later message.
                    news.add_to(delivery);
                }
                Err(DeliveryFailure { reason, is_final: false }) => {
                    outcome = Err(JobError::new(format_args!(
                        "a notification can't be delivered to {name}: {reason}"
                    )));
                    self.retry_at.insert(name.clone(), Instant::now() + self.observer.timings.notify_retry);
                }
            }
        }
        outcome
    }

    async fn send_heartbeats(&mut self, mut receivers: Vec<(&ReceiverName, &Receiver)>) {
        let is_leading = self.observer.published.role.borrow().is_leading;
        receivers.retain(|(name, _)| is_leading && !self.retry_at.contains_key(*name));
        // The next look comes a moment before the interval is over.
        let next = Instant::now() + HEARTBEAT_INTERVAL.saturating_sub(self.observer.timings.notify_look / 2);
        let results =
            join_all(receivers.iter().map(|(_, receiver)| deliver(&self.observer, receiver, None))).await;
        for ((name, receiver), result) in receivers.into_iter().zip(results) {
            let delivery = self.unrecorded.entry(name.clone()).or_default();
            delivery.trouble = result.err().map(|failure| failure.reason);
            // It may have been a receiver of alerts before.
            delivery.over = receiver.announced.keys().cloned().collect();
            self.retry_at.insert(name.clone(), next);
        }
    }

    fn has_turn(&mut self, cluster: &Cluster) -> bool {
        let (role, down) = (*self.observer.published.role.borrow(), self.observer.down());
        self.leaderless_looks =
            if role.leader.is_some() { 0 } else { self.leaderless_looks.saturating_add(1) };
        let first = cluster.nodes.values().find(|node| node.is_member && !down.contains(&node.facts.id));
        let is_first = first.is_some_and(|node| node.facts.name == self.observer.node_name());
        role.is_leading || self.leaderless_looks >= LEADERLESS_LOOKS && is_first
    }

    fn news(&self, name: &ReceiverName, receiver: &Receiver) -> Option<News> {
        if self.retry_at.contains_key(name) {
            return None;
        }
        let mut announced = ProblemMap::clone(&receiver.announced);
        self.unrecorded.get(name).into_iter().for_each(|delivery| delivery.apply_to(&mut announced));
        let mut news = self.watch.news(&announced)?;
        // Its own failure is over when this message arrives.
        let own = mill_api::status::Alarm::Notification.kind();
        news.begun
            .retain(|problem| (problem.kind.as_str(), problem.subject.as_str()) != (own, name.as_str()));
        Some(news).filter(|news| *news != News::default())
    }

    async fn record(&mut self) {
        let (log, cluster) = (self.observer.log(), self.observer.cluster());
        self.unrecorded.retain(|name, delivery| {
            let is_known =
                |it: &Receiver| *delivery == Delivery { trouble: it.trouble.clone(), ..Delivery::default() };
            cluster.receivers.get(name).is_some_and(|receiver| !is_known(receiver))
        });
        let Some(log) = log else { return };
        for (name, delivery) in self.unrecorded.clone() {
            let command = NotifyCommand::RecordDelivery(name.clone(), delivery).into();
            if log.write(command).await.is_err() {
                return;
            }
            self.unrecorded.remove(&name);
        }
    }
}
