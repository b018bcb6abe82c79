//! Writes the part of a golden log in which a newer image is found and deployed.

use mill_model::spec::{AutoUpdate, UpdateAction};
use mill_model::{Digest, ImageRef};

use super::*;
use crate::image_update::{ImageCheck, NewerImage, UpdateStage};

pub(super) fn deploys_a_newer_image(author: &mut Author) {
    let project: ProjectName = "current".parse().unwrap();
    let tag: ImageRef = "r.test/app:v1".parse().unwrap();
    let [from, to] =
        ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)).parse::<Digest>().unwrap());
    let target = ProjectSpec {
        name: project.clone(),
        services: vec![ServiceSpec::new(name(0), tag.pinned(from.clone()))],
        tasks: vec![TaskSpec::new(name(1), tag.pinned(from.clone()))],
    };
    author.writes(4, Command::BeginDeploy(NewDeploy::new(DeployKind::Deploy, Arc::new(target), "ann")));
    finish(author, &project);

    let backing_up = UpdateStage::BackingUp { since: Timestamp(4) };
    for stage in [
        UpdateStage::Reported,
        UpdateStage::Refused("no store".to_owned()),
        UpdateStage::Suspect("it has failed".to_owned()),
        UpdateStage::Waiting,
        backing_up,
    ] {
        let newer = Some(NewerImage::new(from.clone(), to.clone(), stage));
        let check =
            ImageCheck { at: Timestamp(4), failure: Some("status 429".to_owned()), newer, attempt: None };
        author.writes(4, Command::RecordImageCheck(project.clone(), tag.clone(), Box::new(check)));
    }
    let backups = [("data".parse().unwrap(), "1f2e".to_owned())].into();
    author.writes(4, Command::DeployNewerImage(project.clone(), vec![tag.clone()], backups));
    finish(author, &project);
    assert!(
        author.cluster.projects[&project].spec().containers().all(|it| it.image == tag.pinned(to.clone()))
    );
}

pub(super) fn deploys_several_images(author: &mut Author) {
    let project: ProjectName = "together".parse().unwrap();
    let [ui, api, migration] =
        ["ui", "api", "migrate"].map(|it| format!("r.test/{it}:v1").parse::<ImageRef>().unwrap());
    let [from, to, twin] =
        ["a", "b", "c"].map(|digit| format!("sha256:{}", digit.repeat(64)).parse::<Digest>().unwrap());
    let auto_update = Some(AutoUpdate {
        action: UpdateAction::Deploy,
        schedule: "0 4 * * *".to_owned(),
        time_zone: None,
        rehearse: false,
        is_pinned: false,
        tasks: vec![name(1)],
    });
    let service = |index, tag: &ImageRef| ServiceSpec {
        auto_update: auto_update.clone(),
        ..ServiceSpec::new(name(index), tag.pinned(from.clone()))
    };
    let target = ProjectSpec {
        name: project.clone(),
        services: vec![service(0, &ui), service(2, &api)],
        tasks: vec![TaskSpec::new(name(1), migration.pinned(from.clone()))],
    };
    author.writes(4, Command::BeginDeploy(NewDeploy::new(DeployKind::Deploy, Arc::new(target), "ann")));
    finish_both(author, &project);

    for tag in [&ui, &api] {
        let newer = Some(NewerImage {
            task_images: vec![migration.pinned(to.clone())],
            same_as: vec![twin.clone()],
            ..NewerImage::new(from.clone(), to.clone(), UpdateStage::BackingUp { since: Timestamp(4) })
        });
        let check = ImageCheck { at: Timestamp(4), newer, ..ImageCheck::default() };
        author.writes(4, Command::RecordImageCheck(project.clone(), tag.clone(), Box::new(check)));
    }
    author.writes(4, Command::DeployNewerImage(project.clone(), vec![ui, api], [].into()));
    finish_both(author, &project);
    assert!(
        author.cluster.projects[&project].spec().containers().all(|it| it.image.digest == Some(to.clone()))
    );
}

fn finish_both(author: &mut Author, project: &ProjectName) {
    let deploy = author.cluster.active_deploy(project).unwrap().id;
    author.writes(4, Command::AdvanceStep { deploy, name: name(2), state: StepState::Done, reason: None });
    finish(author, project);
}

fn finish(author: &mut Author, project: &ProjectName) {
    let deploy = author.cluster.active_deploy(project).unwrap().id;
    author.writes(4, Command::AdvanceStep { deploy, name: name(1), state: StepState::Done, reason: None });
    projects::finish(author, project);
}
