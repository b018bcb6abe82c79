use mill_drivers_network::datapath::{Mapping, Pair};
use mill_drivers_network::probes::Answer;
use mill_drivers_runtime::containers::Launch;
use mill_drivers_runtime::images::ImageConfig;
use mill_model::ports::Protocol;

use super::*;

/// Returns the `PORT` and the port mapping with which the last container was started.
fn last(world: &TestAgent) -> (String, Option<Mapping>) {
    let Launch { env, mapping, .. } = world.fakes.containers.started().pop().unwrap();
    let port = env.into_iter().find(|(name, _)| name == "PORT").unwrap().1;
    (port, mapping)
}

#[tokio::test(start_paused = true)]
async fn where_the_kernel_maps_ports_a_program_is_told_what_it_declares() {
    let mut world = TestAgent::new().await;
    world.fakes.datapath.be_able();
    world.restart_daemon(secs(1)).await;
    world.run(assignment(http())).await;
    let mapped = world.mapped().await;
    world.listens(1, mapped, Some(Answer::Well));
    world.reach(Phase::Healthy).await;
    let (port, mapping) = last(&world);
    let mapping = mapping.unwrap();
    assert_eq!((port.as_str(), mapping.loopback.0.get()), ("80", 1));
    assert_eq!(mapping.to_string(), format!("1 tcp/80={mapped}"));

    // Its next run too, after whatever happened to the daemon.
    world.restart_daemon(secs(1)).await;
    world.fakes.containers.end(&container(1), 7);
    world.listens(2, mapped, Some(Answer::Well));
    until("it runs again", async || world.started() == [1, 2]).await;
    assert_eq!(last(&world), (port, Some(mapping)));
}

#[tokio::test(start_paused = true)]
async fn an_alloc_from_before_the_kernel_could_lives_on_as_it_was() {
    let mut world = TestAgent::new().await;
    world.run(assignment(http())).await;
    let mapped = world.mapped().await;
    world.listens(1, mapped, Some(Answer::Well));
    world.reach(Phase::Healthy).await;
    world.fakes.datapath.be_able();
    world.restart_daemon(secs(1)).await;
    world.fakes.containers.end(&container(1), 7);
    world.listens(2, mapped, Some(Answer::Well));
    until("it runs again", async || world.started() == [1, 2]).await;
    assert_eq!(last(&world), (mapped.to_string(), None));
}

#[tokio::test(start_paused = true)]
async fn a_program_whose_ports_are_mapped_is_never_said_to_clash() {
    let mut world = TestAgent::new().await;
    world.fakes.datapath.be_able();
    world.restart_daemon(secs(1)).await;
    // The node's own web server.
    world.fakes.sockets.container_listens(&"other-2222.1".parse().unwrap(), 80);
    world.script(ends(secs(1), 1));
    world.run(assignment(plain())).await;
    let status = world.hear(Phase::Waiting, 1).await;
    assert_eq!(failure(&status), Some(Failure::Exited { code: 1 }));
}

#[tokio::test(start_paused = true)]
async fn program_that_does_not_listen_may_go_by_the_port_of_its_image() {
    let mut world = TestAgent::new().await;
    world.fakes.datapath.be_able();
    world.restart_daemon(secs(1)).await;
    let image = ImageConfig { env: Some(vec!["PORT=3000".to_owned()]), ..ImageConfig::default() };
    world.fakes.images.set_config(&"r.example/web".parse().unwrap(), image);
    world.run(assignment(http())).await;
    let said = || world.heard.lock().unwrap().iter().find_map(|status| status.ailment.clone());
    until("what is wrong is said", async || said().is_some()).await;
    let last = "it doesn't listen on port 80; the image sets PORT to 3000, Mill to 80".to_owned();
    assert_eq!(said(), Some(Failure::Unhealthy { last }));
}

#[tokio::test(start_paused = true)]
async fn port_that_another_program_took_between_two_runs_is_replaced() {
    let mut world = TestAgent::new().await;
    world.run(assignment(http())).await;
    let mapped = world.mapped().await;
    world.listens(1, mapped, Some(Answer::Well));
    world.reach(Phase::Healthy).await;
    world.listens(1, mapped, None);
    world.fakes.sockets.container_listens(&"other-2222.1".parse().unwrap(), mapped);
    world.fakes.containers.end(&container(1), 7);
    until("it runs again", async || world.started() == [1, 2]).await;
    let other = world.mapped().await;
    assert_ne!(other, mapped);
    assert_eq!(last(&world).0, other.to_string());
    world.restart_daemon(secs(1)).await;
    assert_eq!(world.mapped().await, other);
}

#[tokio::test(start_paused = true)]
async fn opened_port_is_reported_and_ends_with_its_container() {
    let mut world = TestAgent::new().await;
    world.fakes.datapath.be_able();
    world.restart_daemon(secs(1)).await;
    world.run(assignment(plain())).await;
    let mapped = world.mapped().await;
    world.listens(1, mapped, Some(Answer::Well));
    world.reach(Phase::Healthy).await;
    let (declared, opened) = (4369.try_into().unwrap(), 28_000.try_into().unwrap());
    let pair = Pair { protocol: Protocol::Tcp, declared, mapped: opened };
    world.fakes.datapath.open(&container(1), pair);
    let reported = || world.heard.lock().unwrap().last().unwrap().ports.clone();
    until("it is reported", async || reported().get(1) == Some(&pair.mapped_port())).await;

    world.fakes.containers.end(&container(1), 7);
    until("it runs again", async || world.started() == [1, 2]).await;
    assert_eq!(reported().len(), 1);
    assert_eq!(last(&world).1.unwrap().to_string(), format!("1 tcp/80={mapped}"));
}
