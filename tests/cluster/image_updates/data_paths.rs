//! Tests the consent that a deploy needs if a new image may expect the data elsewhere.

use super::*;

#[test]
fn deploy_and_rehearsal_refuse_an_image_that_expects_the_data_elsewhere() {
    run_test(async || {
        let project = Project::deployed("  db: {APP, volumes: ['data:/pg/data']}").await;
        project.declare_volume('a', "/pg/data");
        project.declare_volume('b', "/pg");
        project.node.fakes.images.set_tag(&tag(), digest('b'));

        for line in ["up", "up --rehearse", "deploy"] {
            let refusal = project.root.expect(line, Exit::Refused).await;
            assert!(refusal.contains("the new image expects it in /pg"), "{refusal}");
        }
        project.root.expect("down", Exit::Ok).await;
        project.root.expect("up", Exit::Refused).await;
        project.root.expect("up --yes", Exit::Ok).await;
        assert_eq!(project.digests(), "b");
    });
}

#[test]
fn image_that_cannot_be_read_needs_consent_for_a_service_with_data() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let write = |digit| {
            let image = tag().pinned(digest(digit));
            root.write(
                "mill.kdl",
                &format!(r#"service "db" {{ image "{image}"; volume "data" path="/db"; }}"#),
            );
        };
        write('a');
        root.expect("up", Exit::Ok).await;

        write('b');
        for _ in 0..10 {
            node.fakes
                .images
                .fail_next(PullError::Registry { url: "https://registry.test".to_owned(), status: 503 });
        }
        assert!(root.expect("up", Exit::Refused).await.contains("can't be checked"));
    });
}
