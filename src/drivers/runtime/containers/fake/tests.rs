use super::*;
use crate::containers::oci::tests::launch;

#[tokio::test(start_paused = true)]
async fn a_fake_ends_by_itself_by_signal_and_by_hand() {
    let containers = FakeContainers::default();
    let crashing = Script { ends: Some((Duration::from_secs(3), 7)), ..Script::default() };
    containers.script("web", crashing);
    let started = Instant::now();
    let web = launch("web-2222.1", "registry.test/web:v1");
    containers.start(&web).await.unwrap();
    assert_eq!(containers.running(), [web.name.clone()].into());
    let exit = containers.wait(&web.name).await.unwrap();
    assert_eq!((exit.code, started.elapsed()), (7, Duration::from_secs(3)));

    let stubborn = Script { obeys_after: None, ..Script::default() };
    containers.script("db", stubborn);
    let db = launch("db-2222.1", "registry.test/db:v1");
    containers.start(&db).await.unwrap();
    containers.signal(&db.name, Signal::TERM).await.unwrap();
    assert!(containers.running().contains(&db.name));
    containers.signal(&db.name, Signal::KILL).await.unwrap();
    assert_eq!(containers.wait(&db.name).await.unwrap().signal, Some(9));
    assert!(containers.signal(&db.name, Signal::KILL).await.unwrap_err().is_not_found());
}

#[tokio::test(start_paused = true)]
async fn a_wait_outlasts_a_breakdown_and_ends_when_the_container_vanishes() {
    let containers = FakeContainers::default();
    let web = launch("web-2222.1", "registry.test/web:v1");
    containers.start(&web).await.unwrap();
    containers.break_down();
    assert!(containers.list(&web.name.alloc).await.is_err());
    let (told, name) = (containers.clone(), web.name.clone());
    let waiting = tokio::spawn(async move { told.wait(&name).await });
    tokio::task::yield_now().await;
    containers.end(&web.name, 3);
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    containers.repair();
    assert_eq!(waiting.await.unwrap().unwrap().code, 3);
    containers.forget(&web.name);
    assert!(containers.wait(&web.name).await.unwrap_err().is_not_found());
}
