//! Clusters that have lost most of their voters for good.

use mill_api::recovery::RestoreRequest;
use mill_api::{ClientError, Code};
use mill_model::NodeId;

use super::machine::WEB;
use super::test_cluster::TestCluster;
use super::until;

async fn has_no_leader(town: &TestCluster, number: usize) {
    until("it hears of no leader", async || {
        let quorum = town.machines[number].api().quorum().await.map_err(|error| error.to_string())?;
        quorum.leader.is_none().then_some(()).ok_or_else(|| format!("{quorum:?}"))
    })
    .await;
}

fn refusal<T: std::fmt::Debug>(answer: Result<T, ClientError>) -> (Code, String) {
    match answer {
        Err(ClientError::Refused(refused)) => (refused.code, format!("{refused:?}")),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn last_voter_leads_alone_with_all_that_was_written_and_gives_it_to_those_that_return() {
    let mut town = TestCluster::with_cluster(3, 60).await;
    let begun = town.machines[0].begin(&WEB.replace("replicas 2", "replicas 3")).await;
    assert_eq!(town.machines[0].end_of(begun.id).await.state.as_str(), "succeeded");
    town.machines[0].api().set_secret(&"kept".parse().unwrap(), b"before".to_vec().into()).await.unwrap();
    town.agrees().await;
    let (code, said) = refusal(town.machines[2].api().recover().await);
    assert!(code == Code::Conflict && said.contains("it has a leader"), "{said}");

    town.machines[0].disappear().await;
    town.machines[1].disappear().await;
    has_no_leader(&town, 2).await;
    let api = town.machines[2].api();
    until("the others count as down", async || {
        let quorum = api.quorum().await.map_err(|error| error.to_string())?;
        (quorum.voters_that_are(true) == ["node-3"]).then_some(()).ok_or_else(|| format!("{quorum:?}"))
    })
    .await;
    let services = api.services().await.unwrap();
    assert_eq!((services[0].wanted, services[0].healthy), (3, 1), "replicas of dead nodes aren't healthy");
    assert!(api.doctor().await.unwrap().is_failed());
    let recovered = api.recover().await.unwrap();
    assert_eq!((recovered.node.as_str(), recovered.away.len()), ("node-3", 2));
    api.set_secret(&"new".parse().unwrap(), b"after".to_vec().into()).await.unwrap();
    assert_eq!(town.machines[2].cluster().secrets().count(), 2);
    until("it runs what the others ran", async || {
        let services = api.services().await.map_err(|error| error.to_string())?;
        (services[0].healthy == 3).then_some(()).ok_or_else(|| format!("{services:?}"))
    })
    .await;

    // It comes back as the leader that it made itself.
    town.machines[2].kill().await;
    town.machines[2].start().await;
    town.machines[0].start().await;
    town.machines[1].start().await;
    town.agrees().await;
    until("all vote again", async || {
        let quorum = town.machines[0].api().quorum().await.map_err(|error| error.to_string())?;
        (quorum.voters_that_are(true).len() == 3).then_some(()).ok_or_else(|| format!("{quorum:?}"))
    })
    .await;
    let begun = town.machines[1].begin(&WEB.replace("replicas 2", "replicas 3").replace("v1", "v2")).await;
    assert_eq!(town.machines[1].end_of(begun.id).await.state.as_str(), "succeeded");
    town.settles().await;
}

#[tokio::test(start_paused = true)]
async fn voter_that_knows_less_than_another_survivor_does_not_take_over() {
    let mut town = TestCluster::with_cluster(5, 61).await;
    let leader = town.leader().await;
    let (behind, ahead) = ((leader + 1) % 5, (leader + 2) % 5);
    town.network.split([NodeId(u64::try_from(behind).unwrap() + 1)]);
    town.machines[leader].api().set_secret(&"kept".parse().unwrap(), b"x".to_vec().into()).await.unwrap();
    let knows = async || town.machines[ahead].cluster().secrets().count() == 1;
    until("another survivor knows it", async || knows().await.then_some(()).ok_or_else(String::new)).await;
    for number in (0..5).filter(|number| ![behind, ahead].contains(number)) {
        town.machines[number].kill().await;
    }
    town.network.heal();
    has_no_leader(&town, behind).await;
    has_no_leader(&town, ahead).await;
    until("the survivors hear each other", async || {
        let (code, said) = refusal(town.machines[behind].api().recover().await);
        let named = format!("mill recover` on node-{}", ahead + 1);
        (code == Code::Conflict && said.contains(&named)).then_some(()).ok_or(said)
    })
    .await;
    town.machines[ahead].api().recover().await.unwrap();
    until("the other is given what it lacked", async || {
        let known = town.machines[behind].cluster().secrets().count();
        (known == 1).then_some(()).ok_or_else(String::new)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn backup_makes_a_new_machine_the_cluster_and_others_join_it() {
    let mut town = TestCluster::of(4, 62);
    town.machines[0].start().await;
    town.machines[0].api().init(&Default::default()).await.unwrap();
    town.machines[1].start().await;
    town.join(1, 0).await.unwrap();
    let begun = town.machines[0].begin(WEB).await;
    assert_eq!(town.machines[0].end_of(begun.id).await.state.as_str(), "succeeded");
    let kept = "kept".parse().unwrap();
    town.machines[0].api().set_secret(&kept, b"before".to_vec().into()).await.unwrap();
    let backup = town.machines[0].api().backup().await.unwrap();
    town.machines[0].kill().await;
    town.machines[1].kill().await;

    town.machines[2].start().await;
    let api = town.machines[2].api();
    let request = RestoreRequest { backup, name: None, advertise: None, volumes: None, rehearse: false };
    let restored = api.restore(&request).await.unwrap();
    assert_eq!((restored.node.as_str(), restored.removed.len()), ("node-3", 2));
    let tokens = until("it answers", async || api.tokens().await.map_err(|error| error.to_string())).await;
    assert!(
        tokens.iter().map(|token| &token.name).eq(&restored.tokens) && tokens.len() == 1,
        "the join tokens are gone: {tokens:?}"
    );
    let value = until("the secret is there", async || {
        api.secret_value(&kept, None).await.map_err(|error| error.to_string())
    });
    assert_eq!(value.await.bytes().expose(), b"before");
    let (code, _) = refusal(api.restore(&request).await);
    assert_eq!(code, Code::Conflict);
    // It comes back by what is on its own disk, and runs what the two had run.
    town.machines[2].kill().await;
    town.machines[2].start().await;
    until("it runs what they had run", async || {
        let running = town.machines[2].fakes.containers.running();
        (running.len() == 2 && town.machines[2].role().is_leading)
            .then_some(())
            .ok_or_else(|| format!("{running:?}"))
    })
    .await;

    town.machines[3].start().await;
    until("another joins", async || town.join(3, 2).await.map_err(|error| error.to_string())).await;
    assert_eq!(town.machines[2].cluster().nodes.len(), 2);
}
