//! Images that were pushed to the cluster outlive a node, and leave no bytes behind.

use mill_api::images::{BlobPosition, Image, PushRequest};
use mill_api::nodes::RemoveQuery;
use mill_api::{Api, ClientError, Code};
use mill_cli::Exit;
use mill_drivers_runtime::images::Blob;
use mill_model::{ImageId, Workload};

use super::client::{Client, run_test};
use super::machine::TestNode;
use super::test_cluster::TestCluster;
use super::until;

const CONFIG: &str = r#"service "web" { image "mill.local/shop/web:v1"; replicas 3; }"#;
const SETTINGS: &[u8] =
    br#"{"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": []}}"#;

fn request() -> PushRequest {
    let Blob { digest, size } = Blob::of(SETTINGS).unwrap();
    let config = serde_json::json!({ "mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest, "size": size });
    let manifest = serde_json::json!({ "schemaVersion": 2, "config": config, "layers": [] }).to_string();
    PushRequest { manifest, tag: "v1".to_owned(), source: None }
}

fn web() -> Workload {
    Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() }
}

/// Sends at most so many of the bytes that are missing. Returns the offset at which it began.
async fn send(api: &Api, most: usize) -> u64 {
    let blob = api.push_image(&web(), &request()).await.unwrap().missing.remove(0);
    let bytes = SETTINGS.iter().copied().skip(usize::try_from(blob.offset).unwrap()).take(most).collect();
    api.append_blob(
        &BlobPosition { project: web().project, digest: blob.digest, offset: blob.offset },
        bytes,
    )
    .await
    .unwrap();
    blob.offset
}

async fn finish(api: &Api) -> ImageId {
    until("the push ends", async || {
        api.push_image(&web(), &request()).await.map_err(|error| error.to_string())
    })
    .await
    .image
    .pushed_id()
    .unwrap()
}

async fn copies(api: &Api, up: usize, down: usize) -> Image {
    until("it has its copies", async || {
        let image = api.images().await.map_err(|error| error.to_string())?.images.pop().ok_or("no image")?;
        if (image.nodes.len(), image.nodes_down.len()) == (up, down) {
            Ok(image)
        } else {
            Err(format!("{image:?}"))
        }
    })
    .await
}

fn files(machine: &TestNode) -> usize {
    std::fs::read_dir(machine.data().join("images/shop")).map_or(0, Iterator::count)
}

#[tokio::test(start_paused = true)]
async fn push_outlives_its_daemon_and_the_image_its_node_until_it_is_deleted() {
    let mut town = TestCluster::with_cluster(3, 90).await;
    send(&town.machines[0].api(), 10).await;
    town.machines[0].kill().await;
    town.machines[0].start().await;
    town.machines[0].shown_first().await;
    town.agrees().await;
    assert_eq!(send(&town.machines[0].api(), usize::MAX).await, 10);
    let (id, api) = (finish(&town.machines[0].api()).await, town.machines[1].api());
    copies(&api, 2, 0).await;
    town.machines[0].kill().await;
    copies(&api, 2, 1).await;
    town.machines[0].start().await;

    let begun = town.machines[1].begin(CONFIG).await;
    assert_eq!(town.machines[1].end_of(begun.id).await.state.as_str(), "succeeded");
    assert!(
        matches!(api.delete_image(&id).await, Err(ClientError::Refused(error)) if error.code == Code::Conflict)
    );
    api.undeploy(&web().project).await.unwrap();
    until("it is unused", async || api.delete_image(&id).await.map_err(|error| error.to_string())).await;
    let left = || town.machines.iter().map(files).sum::<usize>();
    until("its bytes are gone", async || if left() == 0 { Ok(()) } else { Err(format!("{} files", left())) })
        .await;
}

#[tokio::test(start_paused = true)]
async fn deploy_names_the_node_that_died_with_the_only_copy() {
    let mut town = TestCluster::with_cluster(3, 91).await;
    // The others can't store it.
    for machine in &town.machines[1..] {
        std::fs::write(machine.data().join("images"), "").unwrap();
    }
    send(&town.machines[0].api(), usize::MAX).await;
    finish(&town.machines[0].api()).await;
    town.machines[0].kill().await;
    let by = town.leader().await;
    copies(&town.machines[by].api(), 0, 1).await;
    let Err(ClientError::Refused(error)) = town.machines[by].try_begin(CONFIG).await else {
        panic!("it was taken")
    };
    assert!(
        error.code == Code::NoImage && format!("{error:?}").contains("only node-1 has it, and is down"),
        "{error:?}"
    );

    town.machines[1..]
        .iter()
        .for_each(|machine| std::fs::remove_file(machine.data().join("images")).unwrap());
    town.machines[0].start().await;
    let api = town.machines[by].api();
    until("it is copied", async || {
        api.images().await.ok().filter(|all| all.images[0].nodes.len() > 1).ok_or_else(String::new)
    })
    .await;
}

#[test]
fn leaving_nodes_hand_over_their_only_copy_or_ask() {
    run_test(async || {
        let town = TestCluster::with_cluster(3, 92).await;
        let obstacles = [1, 2].map(|node| town.machines[node].data().join("images"));
        for obstacle in &obstacles {
            std::fs::write(obstacle, "").unwrap();
        }
        send(&town.machines[0].api(), usize::MAX).await;
        finish(&town.machines[0].api()).await;
        let root = Client::on_node(&town.machines[0]);

        // The others can't store it.
        let text = root.expect("drain node-1 --deadline 5s", Exit::Failed).await;
        assert!(text.contains("still on node-1: the image shop/web"), "{text}");
        let text = root.expect("leave --deadline 5s", Exit::Usage).await;
        assert!(text.contains("push them again:\n  shop/web:v1"), "{text}");
        for line in ["remove node-1", "remove node-1 node-2 --yes"] {
            assert!(
                root.expect(line, Exit::Refused).await.contains("no other node has an image of shop/web")
            );
        }
        assert!(
            town.machines[0]
                .api()
                .remove_node(&"node-1".parse().unwrap(), RemoveQuery::default())
                .await
                .is_err()
        );

        // No node is ready for it.
        let text = root.expect("drain node-1 node-2 node-3", Exit::Failed).await;
        assert!(text.contains("node-1 still has an image"), "{text}");
        root.expect("leave", Exit::Usage).await;

        std::fs::remove_file(&obstacles[1]).unwrap();
        root.expect("resume node-3", Exit::Ok).await;
        root.expect("leave", Exit::Ok).await;
        let image = copies(&town.machines[2].api(), 1, 0).await;
        assert_eq!(image.nodes[0].as_str(), "node-3");
    });
}
