//! Looks for problems, and tells the receivers of notifications (see [`mill_control::notify`]).
//!
//! # Why
//! The leader sends them. A cluster without a leader needs them most, so then the first node that is up does. It can't write, and
//! keeps its deliveries in memory until it can.

use std::collections::BTreeMap;

use futures::future::join_all;
use mill_control::notify::{News, ProblemWatch};
use mill_fsm::Cluster;
use mill_fsm::notify::{Delivery, NotifyCommand, ProblemMap, Receiver};
use mill_model::limits::LEADERLESS_LOOKS;
use mill_model::names::ReceiverName;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::backend::Backend;
use crate::http::resources::notify::{self, DeliveryFailure};
use crate::http::resources::problems;
use crate::http::server::Server;
use crate::http::transport::auth;
use crate::raft;

struct Sender<B> {
    server: Server<B>,
    watch: ProblemWatch,
    leaderless_looks: u32,
    /// Deliveries that the state doesn't have yet.
    unrecorded: BTreeMap<ReceiverName, Delivery>,
    retry_at: BTreeMap<ReceiverName, Instant>,
}

pub(super) async fn send<B: Backend>(server: Server<B>) {
    let mut published = server.published.cluster.subscribe();
    loop {
        drop(published.wait_for(|cluster| !cluster.receivers.is_empty()).await);
        let (watch, unrecorded, retry_at) = Default::default();
        let mut sender = Sender { server: server.clone(), watch, leaderless_looks: 0, unrecorded, retry_at };
        while !server.cluster().receivers.is_empty() {
            sleep(server.timings.notify_look).await;
            sender.look().await;
            sender.record().await;
        }
    }
}

impl<B: Backend> Sender<B> {
    async fn look(&mut self) {
        let cluster = self.server.with_losses(self.server.cluster());
        if !self.has_turn(&cluster) {
            self.watch = ProblemWatch::default();
            return;
        }
        let found = problems::all(&self.server, &cluster, &auth::root("notifications".to_owned())).await;
        self.watch.observe(found.problems, found.silent_nodes);
        self.retry_at.retain(|_, at| *at > Instant::now());
        let server = &self.server;
        let due = cluster.receivers.iter().filter_map(|(name, it)| Some((name, it, self.news(name, it)?)));
        let sent = due.map(|(name, receiver, news)| async move {
            (name, notify::deliver(server, receiver, Some(&news)).await, news)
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
                    warn!(receiver = %name, reason, "a notification was refused and is dropped");
                    // Otherwise these news would be part of every later message.
                    news.add_to(delivery);
                }
                Err(DeliveryFailure { reason, is_final: false }) => {
                    warn!(receiver = %name, reason, "a notification can't be delivered; another attempt follows");
                    self.retry_at.insert(name.clone(), Instant::now() + self.server.timings.notify_retry);
                }
            }
        }
    }

    fn has_turn(&mut self, cluster: &Cluster) -> bool {
        let (role, down) = (*self.server.published.role.borrow(), self.server.down());
        self.leaderless_looks =
            if role.leader.is_some() { 0 } else { self.leaderless_looks.saturating_add(1) };
        let first = cluster.nodes.values().find(|node| node.is_member && !down.contains(&node.facts.id));
        let is_first = first.is_some_and(|node| node.facts.name == self.server.node_name());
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
        let (log, cluster) = (self.server.raft.borrow().clone(), self.server.cluster());
        self.unrecorded.retain(|name, delivery| {
            let is_known =
                |it: &Receiver| *delivery == Delivery { trouble: it.trouble.clone(), ..Delivery::default() };
            cluster.receivers.get(name).is_some_and(|receiver| !is_known(receiver))
        });
        let Some(log) = log else { return };
        for (name, delivery) in self.unrecorded.clone() {
            let command = NotifyCommand::RecordDelivery(name.clone(), delivery).into();
            let write =
                log.ask(self.server.timings.write_deadline, |reply| raft::Msg::Write { command, reply });
            if !matches!(write.await, Ok(Ok(_))) {
                return;
            }
            self.unrecorded.remove(&name);
        }
    }
}
