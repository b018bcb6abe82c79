//! Tests the updates of projects with several tags.

use super::*;

const SERVICES: &str = "  api: {image: registry.test/api:v1, DEPLOY, restart: always, HEALTHCHECK,
    depends_on: {migrate: {condition: service_completed_successfully}}}
  ui: {image: registry.test/ui:v1, DEPLOY, restart: always}
  migrate: {image: registry.test/migrate:v1}";

impl Project {
    fn push(&self, images: &[(&str, char)]) {
        for (name, digit) in images {
            self.node
                .fakes
                .images
                .set_tag(&format!("registry.test/{name}:v1").parse().unwrap(), digest(*digit));
        }
    }

    /// Lists the services and tasks that have an image from [`Self::push`].
    fn pushed(&self) -> String {
        let spec = self.node.cluster().projects.values().next().unwrap().spec();
        let pushed = spec.workloads().filter_map(|(name, container, _)| {
            let digit = ('a'..='f').find(|digit| container.image.digest == Some(digest(*digit)))?;
            Some(format!("{name}={digit}"))
        });
        pushed.collect::<Vec<_>>().join(" ")
    }

    async fn automatic_deploys(&self) -> usize {
        self.root.expect("history", Exit::Ok).await.matches("auto-update").count()
    }
}

#[test]
fn images_of_one_check_are_one_deploy_with_their_migration() {
    run_test(async || {
        let project = Project::deployed(SERVICES).await;
        project.push(&[("migrate", 'b')]);
        project.check().await;
        assert_eq!(project.pushed(), "");

        project.push(&[("api", 'b'), ("ui", 'b')]);
        project.check().await;
        assert_eq!(project.pushed(), "api=b ui=b migrate=b");
        assert_eq!(project.automatic_deploys().await, 1);
    });
}

#[test]
fn failed_image_holds_the_others_until_it_has_a_successor() {
    run_test(async || {
        let project = Project::deployed(SERVICES).await;
        let containers = &project.node.fakes.containers;
        containers.script(digest('e').as_str(), unhealthy());
        project.push(&[("api", 'e'), ("ui", 'b')]);
        project.check().await;
        project.check().await;
        project.root.expect("up", Exit::Ok).await;
        assert_eq!((project.pushed().as_str(), project.automatic_deploys().await), ("", 1));

        project.push(&[("api", 'c')]);
        project.check().await;
        assert_eq!(project.pushed(), "api=c ui=b");
    });
}

#[test]
fn tag_that_is_refused_or_cannot_be_checked_holds_the_others() {
    run_test(async || {
        let project = Project::deployed("  db: {APP, DEPLOY}\n  ui: {image: other.test/ui:v1, DEPLOY}").await;
        project.node.fakes.images.set_tag(&"other.test/ui:v1".parse().unwrap(), digest('e'));
        project.node.fakes.images.fail_next(PullError::NoSuchImage { image: tag().into() });
        project.check().await;
        assert_eq!(project.pushed(), "db=a");

        project.declare_volume('b', "/new");
        for _ in 0..4 {
            project.release('b').await;
        }
        let status = project.root.run("status").await.text;
        assert!(status.contains("another `VOLUME`"), "{status}");
        assert!(status.contains("belongs to one update with registry.test/app:v1"), "{status}");
        assert_eq!(project.pushed(), "db=a");

        project.release('c').await;
        assert_eq!(project.pushed(), "db=c ui=e");
    });
}

#[test]
fn rollback_names_the_service_that_keeps_its_new_version() {
    run_test(async || {
        let services = "  db: {APP, DEPLOY, volumes: ['data:/data']}
  ui: {image: registry.test/ui:v1, DEPLOY, HEALTHCHECK, depends_on: [db]}";
        let project = Project::deployed(services).await;
        let store = tempfile::tempdir().unwrap();
        set_store(&project.node.api(), &store).await;
        project.root.expect("backup schedule nightly", Exit::Ok).await;

        project.node.fakes.containers.script(digest('e').as_str(), unhealthy());
        project.push(&[("ui", 'e')]);
        for _ in 0..2 {
            project.release('b').await;
            pass(secs(5)).await;
            let status = project.root.run("status").await.text;
            let history = project.root.run("history").await.text;
            assert!(status.contains("; the new version stays in `db`"), "{status}{history}");
        }
    });
}

#[test]
fn migration_of_a_service_without_updates_follows_only_that_service() {
    run_test(async || {
        let project = Project::deployed(&SERVICES.replacen("DEPLOY, ", "", 1)).await;
        project.push(&[("api", 'b'), ("migrate", 'b'), ("ui", 'c')]);
        project.check().await;
        assert_eq!(project.pushed(), "ui=c");

        project.root.expect("rollback", Exit::Ok).await;
        project.root.expect("up", Exit::Ok).await;
        assert_eq!(project.pushed(), "api=b migrate=b");
    });
}

#[test]
fn image_that_has_waited_is_checked_again_when_another_joins_it() {
    run_test(async || {
        let project = Project::deployed(SERVICES).await;
        project.push(&[("ui", 'b')]);
        project.node.fakes.images.fail_next(PullError::NoSuchImage { image: tag().into() });
        project.check().await;

        project.push(&[("api", 'c'), ("ui", 'c')]);
        for _ in 0..4 {
            project.check().await;
        }
        assert_eq!((project.pushed().as_str(), project.automatic_deploys().await), ("api=c ui=c", 1));
    });
}
