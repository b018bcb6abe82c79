//! Writes the part of a golden log in which a newer image is found and deployed.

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
    for stage in
        [UpdateStage::Reported, UpdateStage::Refused("no store".to_owned()), UpdateStage::Waiting, backing_up]
    {
        let newer = Some(NewerImage { from: from.clone(), to: to.clone(), stage });
        let check =
            ImageCheck { at: Timestamp(4), failure: Some("status 429".to_owned()), newer, attempt: None };
        author.writes(4, Command::RecordImageCheck(project.clone(), tag.clone(), Box::new(check)));
    }
    let backups = [("data".parse().unwrap(), "1f2e".to_owned())].into();
    author.writes(4, Command::DeployNewerImage(project.clone(), tag.clone(), backups));
    finish(author, &project);
    assert!(
        author.cluster.projects[&project].spec().containers().all(|it| it.image == tag.pinned(to.clone()))
    );
}

fn finish(author: &mut Author, project: &ProjectName) {
    let deploy = author.cluster.active_deploy(project).unwrap().id;
    author.writes(4, Command::AdvanceStep { deploy, name: name(1), state: StepState::Done, reason: None });
    projects::finish(author, project);
}
