//! The leader's session: orders in, batches of statuses and news of images out.

use mill_control::dispatch::{Ack, Inventory, NodeEvent, Order, Refusal};
use mill_model::{AllocId, AllocStatus, Term};
use tracing::{debug, info};

use super::{Agent, Msg};
use crate::alloc;
use crate::kit::{ActorContext, Crash, Reply};
use crate::recipient::Recipient;

impl Agent {
    pub(super) fn open(
        &mut self,
        ctx: &ActorContext<Self>,
        term: Term,
        news: Recipient<NodeEvent>,
        reply: Reply<Result<Inventory, Refusal>>,
    ) {
        let opened = self.node.open(term);
        match &opened {
            Ok(_) => {
                info!(%term, "a leader has opened its session");
                self.leader = Some(news);
            }
            Err(refusal) => info!(%refusal, "a session is refused"),
        }
        let accepted = opened.is_ok();
        reply.send(opened);
        if accepted {
            self.tell_of_images();
            self.send(ctx);
        }
    }

    pub(super) fn caught_up(
        &mut self,
        ctx: &ActorContext<Self>,
        term: Term,
        reply: Reply<Result<(), Refusal>>,
    ) -> Result<(), Crash> {
        match self.node.caught_up(term) {
            Ok(effects) => {
                reply.send(Ok(()));
                self.carry_out(ctx, effects)
            }
            Err(refusal) => {
                reply.send(Err(refusal));
                Ok(())
            }
        }
    }

    pub(super) async fn order(
        &mut self,
        ctx: &ActorContext<Self>,
        order: Order,
        reply: Reply<Ack>,
    ) -> Result<(), Crash> {
        let has_ports =
            matches!(&order, Order::Run { assignment, .. } if !assignment.container.ports.is_empty());
        let taken = if has_ports { self.taken().await } else { Default::default() };
        let now = self.home.drivers.clock.now();
        let (ack, effects) = self.node.order(order, &taken, now);
        debug!(alloc = ack.alloc.as_ref().map(tracing::field::display), outcome = ?ack.outcome, "order taken");
        reply.send(ack);
        self.carry_out(ctx, effects)?;
        self.tell_of_images();
        // An order for what is over has its status sent again.
        self.send(ctx);
        Ok(())
    }

    pub(super) fn alloc_started(
        &mut self,
        ctx: &ActorContext<Self>,
        alloc: &AllocId,
        record: Option<AllocStatus>,
    ) -> Result<(), Crash> {
        if self.shutdown.is_some() {
            self.tell(alloc, alloc::Msg::Halt(None));
        }
        let effects = self.node.alloc_started(alloc, record);
        self.send(ctx);
        self.carry_out(ctx, effects)
    }

    pub(super) fn reported(&mut self, ctx: &ActorContext<Self>, status: AllocStatus) {
        self.node.reported(status);
        self.send(ctx);
    }

    /// Sends a batch, if there is news, a leader, and no batch under way.
    fn send(&mut self, ctx: &ActorContext<Self>) {
        let Some(leader) = &self.leader else { return };
        let Some(batch) = self.node.batch() else { return };
        let sequence = batch.sequence;
        if leader.tell(NodeEvent::Statuses(batch)).is_err() {
            debug!(sequence, "the leader's session is away; the batch is sent again");
        }
        self.patience = Some(ctx.send_after(ctx.timings().ask_deadline, Msg::Unacknowledged { sequence }));
    }

    pub(super) fn acknowledged(&mut self, ctx: &ActorContext<Self>, sequence: u64) {
        self.node.acknowledged(sequence);
        self.send(ctx);
    }

    pub(super) fn unacknowledged(&mut self, ctx: &ActorContext<Self>, sequence: u64) {
        self.node.batch_lost(sequence);
        self.send(ctx);
    }

    /// Tells an alloc's actor. One that is between two lives asks for what it missed when it is back.
    pub(super) fn tell(&self, alloc: &AllocId, msg: alloc::Msg) {
        if let Some(address) = self.addresses.get(alloc) {
            let _ = address.tell(msg);
        }
    }
}
