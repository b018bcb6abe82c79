//! An actor for tests, which passes every message that it receives to the test.

use std::sync::Arc;

use mill_model::Timings;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::kit::{Actor, ActorContext, ActorTree, Crash, Message};

/// Starts a neighbour; what it is told comes out at the other end. It lives as long as the tree is held.
pub(crate) async fn probe<M: Message>(name: &str) -> (ActorTree<M>, mpsc::UnboundedReceiver<M>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let tree = ActorTree::start::<TestProbe<M>>(name, sender, Arc::new(Timings::default())).await;
    (tree.unwrap_or_else(|error| panic!("{error}")), receiver)
}

struct TestProbe<M>(mpsc::UnboundedSender<M>);

impl<M: Message> Actor for TestProbe<M> {
    type Msg = M;
    type Args = mpsc::UnboundedSender<M>;

    async fn start(_ctx: &ActorContext<Self>, args: Self::Args) -> Result<Self, Crash> {
        Ok(Self(args))
    }

    async fn handle(&mut self, _ctx: &ActorContext<Self>, msg: M) -> Result<(), Crash> {
        let _ = self.0.send(msg);
        Ok(())
    }

    fn observe(&self) -> Value {
        Value::Null
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(strum::IntoStaticStr)]
    enum Msg {
        Hello,
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_neighbour_is_told_reaches_the_test() {
        let (tree, mut told) = probe::<Msg>("neighbour").await;
        tree.root().tell(Msg::Hello).unwrap();
        assert!(told.recv().await.is_some());
    }
}
