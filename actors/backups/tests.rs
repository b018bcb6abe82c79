use std::sync::Mutex;
use std::time::Duration;

use mill_drivers::fakes::Fakes;
use mill_model::{Networks, Timings};

use super::*;
use crate::examples::cluster;
use crate::kit::ActorTree;

#[tokio::test(start_paused = true)]
async fn backups_are_written_at_once_then_on_schedule_and_again_after_a_failure() {
    let clock = Fakes::default().drivers().clock;
    let (written, fails) = (Arc::new(Mutex::new(vec![])), Arc::new(Mutex::new(false)));
    let (log, broken, wall) = (Arc::clone(&written), Arc::clone(&fails), clock.clone());
    let write = move || -> BoxFuture<'static, Result<(), String>> {
        let result = if *broken.lock().unwrap() { Err("no space".to_owned()) } else { Ok(()) };
        log.lock().unwrap().push(wall.now());
        Box::pin(async { result })
    };
    let newest = {
        let log = Arc::clone(&written);
        move || -> BoxFuture<'static, Option<Timestamp>> {
            let last = log.lock().unwrap().last().copied();
            Box::pin(async move { last })
        }
    };
    let schedule: Schedule = "0 * * * *".parse().unwrap();
    let plan = BackupPlan { schedule: schedule.clone(), newest: Arc::new(newest), write: Arc::new(write) };
    let (published, trouble) = (PublishedState::default(), watch::Sender::new(None));
    let args = Args { plan, clock: clock.clone(), published: published.clone(), trouble: trouble.clone() };
    let timings = Arc::new(Timings::default());
    let tree = ActorTree::start::<Backups>("backups", args.clone(), Arc::clone(&timings)).await.unwrap();
    let count = || written.lock().unwrap().len();

    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(count(), 0, "there is no cluster yet");
    published.cluster.send_replace(Arc::new(cluster(1, Networks::default())));
    tokio::time::sleep(timings.backup_look).await;
    assert_eq!(count(), 1);

    let due = schedule.next_after(clock.now(), time_zone()).unwrap();
    *fails.lock().unwrap() = true;
    tokio::time::sleep(due.since(clock.now()) + timings.backup_look).await;
    assert_eq!((count(), trouble.borrow().as_deref()), (2, Some("no space")));
    *fails.lock().unwrap() = false;
    tokio::time::sleep(timings.backup_retry + timings.backup_look).await;
    assert_eq!((count(), trouble.borrow().as_deref()), (3, None));

    // A daemon that starts again goes by what is there.
    drop(tree);
    let _tree = ActorTree::start::<Backups>("backups", args, Arc::clone(&timings)).await.unwrap();
    tokio::time::sleep(timings.backup_look).await;
    assert_eq!(count(), 3);
}

#[tokio::test(start_paused = true)]
async fn disk_that_does_not_answer_is_reported_and_asked_only_once() {
    let asked = Arc::new(Mutex::new(0));
    let count = Arc::clone(&asked);
    let write = move || -> BoxFuture<'static, Result<(), String>> {
        *count.lock().unwrap() += 1;
        Box::pin(std::future::pending())
    };
    let plan = BackupPlan {
        schedule: "* * * * *".parse().unwrap(),
        newest: Arc::new(|| Box::pin(async { None })),
        write: Arc::new(write),
    };
    let (published, trouble) = (PublishedState::default(), watch::Sender::new(None));
    published.cluster.send_replace(Arc::new(cluster(1, Networks::default())));
    let clock = Fakes::default().drivers().clock;
    let args = Args { plan, clock, published, trouble: trouble.clone() };
    let _tree = ActorTree::start::<Backups>("backups", args, Arc::default()).await.unwrap();
    trouble.subscribe().wait_for(Option::is_some).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(*asked.lock().unwrap(), 1);
}
