use std::time::Duration;

use mill_drivers::fakes::Fakes;
use mill_drivers_runtime::containers::{Containers as _, Launch, Script};
use mill_model::{Bytes, Resources, Timings};

use super::*;
use crate::kit::ActorTree;

fn name(text: &str) -> ContainerName {
    text.parse().unwrap()
}

async fn start(fakes: &Fakes, container: &str, cpu_millis: u32) {
    fakes.containers.script("web", Script { cpu_millis, ..Script::default() });
    let launch = Launch {
        resources: Resources { cpu: Millicores(1000), memory: Bytes(64 << 20) },
        ..Launch::new(name(container), "r.example/web:v1".parse().unwrap())
    };
    fakes.containers.start(&launch).await.unwrap();
}

/// Waits for the next look, and answers the processor time of each container in thousandths of a core.
async fn next(used: &mut watch::Receiver<Arc<ContainerUsage>>) -> Vec<(String, u32)> {
    let changed = tokio::time::timeout(Duration::from_secs(60), used.changed()).await;
    changed.expect("another look").unwrap();
    let used = used.borrow_and_update();
    used.iter().map(|(name, usage)| (name.to_string(), usage.cpu.0)).collect()
}

#[tokio::test(start_paused = true)]
async fn processor_time_is_the_mean_since_the_last_look_and_who_is_gone_is_not_shown() {
    let fakes = Fakes::default();
    let timings = Arc::new(Timings::default());
    start(&fakes, "web-aaaa.1", 250).await;
    let sender = watch::Sender::new(Arc::default());
    let mut used = sender.subscribe();
    let oom_kills = watch::Sender::new(Arc::default());
    let mut kills = oom_kills.subscribe();
    let args = Args { drivers: fakes.drivers(), used: sender, oom_kills };
    let _tree = ActorTree::start::<Metrics>("metrics", args, Arc::clone(&timings)).await.unwrap();

    let begun = Instant::now();
    assert_eq!(next(&mut used).await, [("web-aaaa.1".to_owned(), 250)]);
    assert_eq!(begun.elapsed(), timings.usage_every, "two looks, and no more than one in each period");
    assert_eq!(used.borrow()[&name("web-aaaa.1")].memory, Bytes(32 << 20));

    assert!(!kills.has_changed().unwrap());
    fakes.containers.kill_for_memory(&name("web-aaaa.1"));
    kills.changed().await.unwrap();
    assert_eq!(kills.borrow()[&name("web-aaaa.1")].count, 1);
    next(&mut used).await;

    // It is there for half of the period.
    tokio::time::sleep(timings.usage_every / 2).await;
    start(&fakes, "web-bbbb.1", 1000).await;
    assert_eq!(next(&mut used).await, [("web-aaaa.1".to_owned(), 250), ("web-bbbb.1".to_owned(), 500)]);
    fakes.containers.forget(&name("web-aaaa.1"));
    assert_eq!(next(&mut used).await, [("web-bbbb.1".to_owned(), 1000)]);

    // What isn't known isn't shown, and two looks are needed again.
    fakes.containers.break_down();
    assert_eq!(next(&mut used).await, []);
    assert_eq!(next(&mut used).await, []);
    fakes.containers.repair();
    let repaired = Instant::now();
    assert_eq!(next(&mut used).await, [("web-bbbb.1".to_owned(), 1000)]);
    assert_eq!(repaired.elapsed(), timings.usage_every * 2);
}
