//! Tests deploys with files that travel and with paths of a node.

use mill_api::deploys::DeployRequest;
use mill_api::plan::Change;
use mill_api::{ClientError, Code};
use mill_fsm::Command;
use mill_fsm::image::NewImage;
use mill_model::Bytes;
use mill_model::limits::FILES_BYTES_MAX;
use mill_model::node::{NodeFacts, NodeOffer};
use mill_model::spec::{FileContent, FileEntry, Place};

use super::test_api::TestApi;
use super::world::{World, workload};

fn request(web: &str, entries: &[(&str, &[u8])]) -> DeployRequest {
    let entry = |(name, bytes): &(&str, &[u8])| FileEntry {
        name: (*name).to_owned(),
        content: FileContent((*bytes).into()),
        executable: false,
        summary: None,
    };
    DeployRequest {
        files: [("conf".to_owned(), entries.iter().map(entry).collect())].into(),
        ..DeployRequest::new(
            format!("service \"web\" {{ image \"r.test/web:1\"; {web} }}"),
            "mill.kdl",
            "shop".parse().unwrap(),
        )
    }
}

#[tokio::test]
async fn changed_file_replaces_the_replicas_and_wrong_ones_are_refused() {
    let (room, field) = (TestApi::new(World::new()).await, "file \"/etc/web\" from=\"conf\"");
    room.api().deploy(&request(field, &[("a", b"1"), ("b/c", b"\xff")])).await.unwrap();
    room.settle();
    let planned = async |entries| {
        room.api().plan(&request(field, entries)).await.map(|mut plan| plan.services.remove(0).change)
    };
    assert_eq!(planned(&[("b/c", b"\xff"), ("a", b"1")]).await.unwrap(), Change::Unchanged);
    let Change::Change { fields } = planned(&[("a", b"2"), ("b/c", b"\xff")]).await.unwrap() else {
        panic!("no change")
    };
    assert_eq!(fields.iter().map(|field| field.field.as_str()).collect::<Vec<_>>(), ["file /etc/web/a"]);

    let large = vec![0; FILES_BYTES_MAX];
    let names = [&["../a"][..], &["/a"], &["a", "a"], &["a", "a/b"], &["", "a"], &["a//b"]];
    let wrong =
        names.map(|names| request(field, &names.iter().map(|name| (*name, &b""[..])).collect::<Vec<_>>()));
    for request in wrong
        .into_iter()
        .chain([request(field, &[("a", &large)]), request("file \"/a\" from=\"other\"", &[])])
    {
        let Err(ClientError::Refused(refusal)) = room.api().plan(&request).await else {
            panic!("{request:?} is taken")
        };
        assert_eq!(refusal.code, Code::BadConfig);
    }
}

#[tokio::test]
async fn large_file_needs_a_pushed_image_that_the_token_may_see() {
    let room = TestApi::new(World::new()).await;
    let image = |name: &str, digit: u8| format!("{name}@sha256:{digit:064}");
    room.act(|world| {
        let node = *world.cluster.nodes.keys().next().unwrap();
        for id in [image("mill.local/shop/site", 1), image("mill.local/blog/site", 2)] {
            let (id, tag) = (id.parse().unwrap(), "latest".to_owned());
            let new = NewImage { id, tag, source: None, bytes: Bytes(9), node, by: String::new() };
            world.apply(Command::AddImage(new)).unwrap();
        }
    });
    let token = r#"{"name": "ci", "role": "deployer", "projects": ["shop"]}"#;
    let token = room.api().create_token(&serde_json::from_str(token).unwrap()).await.unwrap().token;
    let deployer = room.remote(token).await;
    for (image, refusal) in [
        (image("r.test/site", 1), Some(Code::BadConfig)),
        (image("mill.local/shop/site", 3), Some(Code::NoImage)),
        (image("mill.local/blog/site", 2), Some(Code::Forbidden)),
        (image("mill.local/shop/site", 2), Some(Code::Forbidden)),
        (image("mill.local/shop/site", 1), None),
    ] {
        let mut request = request("file \"/site\" from=\"site\"", &[]);
        request.file_images.insert("site".to_owned(), image.parse().unwrap());
        let code = deployer.deploy(&request).await.err().map(|error| match error {
            ClientError::Refused(refusal) => refusal.code,
            other => panic!("{other}"),
        });
        assert_eq!(code, refusal, "{image}");
    }
}

#[tokio::test]
async fn service_with_a_mount_needs_a_node_that_allows_it_and_is_held_to_that() {
    let (room, mount) = (TestApi::new(World::new()).await, request("mount \"/srv/data\"", &[]));
    let Err(ClientError::Refused(refusal)) = room.api().deploy(&mount).await else { panic!("it is taken") };
    assert_eq!(refusal.complaints[0].code, mill_config::Code::ClosedMount);
    assert!(refusal.hint.unwrap().contains("`mill up --allow-mount web=/srv/data`"));
    let name = room.act(|world| {
        let facts = world.cluster.nodes.values().next().unwrap().facts.clone();
        let offer = NodeOffer { mounts: vec!["/srv".to_owned()], ..NodeOffer::default() };
        world.apply(Command::RegisterNode(NodeFacts { offer, ..facts.clone() })).unwrap();
        facts.name
    });
    room.api().deploy(&mount).await.unwrap();
    room.settle();
    let web = workload("shop/web");
    let place = room.act(|world| world.cluster.projects[&web.project].services[&web.name].spec.place.clone());
    assert_eq!(place, [Place::Node { name }]);
    assert_eq!(room.api().plan(&mount).await.unwrap().services[0].change, Change::Unchanged);
}

#[tokio::test]
async fn viewer_gets_size_and_digest_and_a_file_below_a_secret_is_not_stored() {
    let room = TestApi::new(World::new()).await;
    let fields = "file \"/etc/web\" from=\"conf\"; secret \"key\" path=\"/etc/web/key\"";
    let mut request = request(fields, &[("a", b"abc"), ("key", b"key")]);
    request.secrets.insert(
        "key".parse().unwrap(),
        mill_api::secrets::Value::new(mill_model::SecretBox::new("key".into())),
    );
    room.api().deploy(&request).await.unwrap();
    room.settle();
    let token = serde_json::from_str(r#"{"name": "viewer", "role": "viewer"}"#).unwrap();
    let viewer = room.remote(room.api().create_token(&token).await.unwrap().token).await;
    for name in ["shop/web", "project:shop"] {
        let stored = serde_json::to_string(&room.api().inspect(name).await.unwrap()).unwrap();
        assert!(stored.contains("\"YWJj\"") && !stored.contains("\"a2V5\""), "{stored}");
        let shown = serde_json::to_string(&viewer.inspect(name).await.unwrap()).unwrap();
        assert!(
            !shown.contains("YWJj") && shown.contains(r#""size":3,"digest":"sha256:ba7816bf"#),
            "{shown}"
        );
    }
}
