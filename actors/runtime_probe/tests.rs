use std::sync::Arc;
use std::time::Duration;

use mill_drivers::fakes::Fakes;
use mill_model::Timings;

use super::*;
use crate::kit::ActorTree;

#[tokio::test(start_paused = true)]
async fn runtime_is_silent_after_it_was_asked_in_vain_for_a_while() {
    let (fakes, timings) = (Fakes::default(), Arc::new(Timings::default()));
    let is_silent = watch::Sender::new(false);
    let mut seen = is_silent.subscribe();
    let args = Args { drivers: fakes.drivers(), is_silent };
    let _tree = ActorTree::start::<RuntimeProbe>("probe", args, Arc::clone(&timings)).await.unwrap();

    // A restart takes less.
    fakes.containers.break_down();
    tokio::time::sleep(timings.runtime_silence / 2).await;
    fakes.containers.repair();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!seen.has_changed().unwrap());

    fakes.containers.break_down();
    seen.changed().await.unwrap();
    assert!(*seen.borrow_and_update());
    fakes.containers.repair();
    seen.changed().await.unwrap();
    assert!(!*seen.borrow_and_update());

    fakes.records.be_read_only(true);
    tokio::time::sleep(2 * timings.runtime_silence).await;
    assert!(*seen.borrow_and_update());
}
