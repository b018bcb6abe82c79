//! Each problem is sent once, and once more when it is over, whichever node leads.

use mill_api::notify::{ADD, LIST, ReceiverRequest, TEST};
use mill_api::secrets::Value;
use mill_drivers_pki::seal::ClusterSeal;
use mill_drivers_telemetry::notify::FakeNotifier;
use mill_model::SecretBox;

use super::test_cluster::TestCluster;
use super::{pass, secs, until};

/// Three nodes, a webhook and Slack.
struct Scene {
    town: TestCluster,
    receivers: FakeNotifier,
}

impl Scene {
    async fn new(seed: u64) -> Self {
        let (mut town, receivers) = (TestCluster::of(3, seed), FakeNotifier::default());
        for machine in &mut town.machines {
            machine.fakes.notifier = receivers.clone();
            machine.fakes.seal.encrypt_with(ClusterSeal::of_home(&machine.data()));
        }
        let town = town.form().await;
        for url in ["https://hooks.test/a", "https://hooks.slack.com/b", "https://hooks.test/a"] {
            let url = Value::new(SecretBox::new(url.into()));
            let request =
                ReceiverRequest { name: None, url, is_slack: false, is_heartbeat: false, smtp: None };
            town.machines[1].api().call(ADD, &(), &request).await.unwrap();
        }
        assert_eq!(town.machines[1].api().call(LIST, &(), &()).await.unwrap().len(), 2);
        Self { town, receivers }
    }

    /// Returns the beginnings of the problems that a receiver has got since the last call, after some minutes.
    async fn heard(&self, kind: &str) -> Vec<String> {
        pass(secs(200)).await;
        let texts = self.receivers.take(kind).concat();
        // The machine's own disk and kernel may cause further ones.
        let news = texts
            .lines()
            .filter(|line| ["is down", "no leader", "a notification"].iter().any(|it| line.contains(it)));
        let mut news: Vec<String> = news.map(|line| line.splitn(3, ':').take(2).collect()).collect();
        news.sort();
        news
    }

    fn name(&self, number: usize) -> String {
        let machine = &self.town.machines[number];
        let cluster = machine.cluster();
        cluster
            .nodes
            .values()
            .find(|node| node.facts.advertise == machine.advertise)
            .unwrap()
            .facts
            .name
            .to_string()
    }
}

#[tokio::test(start_paused = true)]
async fn new_leader_repeats_nothing_and_says_what_is_over() {
    let mut scene = Scene::new(61).await;
    let leader = scene.town.leader().await;
    let other = (leader + 1) % 3;
    let [leader_name, other_name] = [leader, other].map(|number| scene.name(number));
    scene.town.machines[other].disappear().await;
    assert_eq!(scene.heard("webhook").await, [format!("URGENT {other_name} is down")]);

    scene.town.machines[other].revive().await;
    scene.town.agrees().await;
    scene.town.machines[leader].disappear().await;
    assert_eq!(
        scene.heard("webhook").await,
        [format!("OVER {other_name} is down"), format!("URGENT {leader_name} is down")]
    );
}

#[tokio::test(start_paused = true)]
async fn last_node_says_that_the_cluster_has_no_leader() {
    let mut scene = Scene::new(62).await;
    let names = [0, 1].map(|number| scene.name(number));
    let news = |word: &str| {
        let mut all: Vec<String> = names.iter().map(|name| format!("{word} {name} is down")).collect();
        all.push(format!("{word} the cluster has no leader"));
        all.sort();
        all
    };
    for machine in &mut scene.town.machines[..2] {
        machine.disappear().await;
    }
    assert_eq!(scene.heard("webhook").await, news("URGENT"));
    for machine in &mut scene.town.machines[..2] {
        machine.revive().await;
    }
    assert_eq!(scene.heard("webhook").await, news("OVER"));
}

#[tokio::test(start_paused = true)]
async fn receiver_that_was_down_gets_what_it_missed_and_the_others_are_told() {
    let mut scene = Scene::new(63).await;
    let (name, api) = (scene.name(2), scene.town.machines[0].api());
    scene.receivers.go_down(Some("slack"));
    scene.town.machines[2].disappear().await;
    let (down, failing) = (format!("URGENT {name} is down"), "a notification can't be delivered to slack");
    assert_eq!(scene.heard("webhook").await, [down.clone(), format!("WARNING {failing}")]);
    assert!(
        api.status().await.unwrap().warnings.iter().any(|it| it.starts_with(failing) && it.contains("503"))
    );

    scene.receivers.go_down(None);
    assert_eq!(scene.heard("slack").await, [down]);
    assert_eq!(scene.heard("webhook").await, [format!("OVER {failing}")]);
}

#[tokio::test(start_paused = true)]
async fn receivers_are_reached_after_the_keys_were_replaced() {
    let mut scene = Scene::new(64).await;
    let (name, api) = (scene.name(2).parse().unwrap(), scene.town.machines[0].api());
    let sealed = |scene: &Scene| {
        scene.town.machines[0].cluster().receivers.values().map(|it| it.sealed.clone()).collect::<Vec<_>>()
    };
    let before = sealed(&scene);
    scene.town.machines[2].disappear().await;
    until("the node is removed", async || {
        api.remove_node(&name, Default::default()).await.map_err(|error| error.to_string())
    })
    .await;
    pass(secs(200)).await;
    assert!(sealed(&scene).iter().all(|now| !before.contains(now)));
    assert_eq!(api.call(TEST, &"slack".parse().unwrap(), &()).await.unwrap().trouble, None);
}

#[tokio::test(start_paused = true)]
async fn refused_message_is_sent_again_without_its_lists() {
    let mut scene = Scene::new(65).await;
    let name = scene.name(2);
    scene.receivers.refuse("is_urgent");
    scene.town.machines[2].disappear().await;
    assert_eq!(scene.heard("webhook").await, [format!("URGENT {name} is down")]);
}

#[tokio::test(start_paused = true)]
async fn message_that_is_always_refused_does_not_block_later_ones() {
    let mut scene = Scene::new(66).await;
    let later = format!("URGENT {} is down", scene.name(1));
    scene.receivers.refuse(&format!("{} is down", scene.name(2)));
    scene.town.machines[2].disappear().await;
    let heard = scene.heard("webhook").await;
    assert!(!heard.iter().any(|line| line.contains("is down")), "{heard:?}");
    scene.town.machines[1].disappear().await;
    let heard = scene.heard("webhook").await;
    assert!(heard.contains(&later), "{heard:?}");
}

#[tokio::test(start_paused = true)]
async fn heartbeat_comes_once_in_each_interval_while_there_is_a_leader() {
    let mut scene = Scene::new(64).await;
    let url = Value::new(SecretBox::new("https://checks.test/ping".into()));
    let request = ReceiverRequest { name: None, url, is_slack: false, is_heartbeat: true, smtp: None };
    scene.town.machines[0].api().call(ADD, &(), &request).await.unwrap();
    let beats = async |scene: &Scene| {
        pass(secs(60)).await;
        scene.receivers.take("heartbeat");
        pass(secs(300)).await;
        scene.receivers.take("heartbeat").len()
    };
    assert!((9..=11).contains(&beats(&scene).await));

    let leader = scene.town.leader().await;
    scene.town.machines[leader].disappear().await;
    assert!((7..=11).contains(&beats(&scene).await));
    scene.town.machines[(leader + 1) % 3].disappear().await;
    assert_eq!(beats(&scene).await, 0);
}
