//! Encodes and decodes `auto-update`, the checks of tags, and their commands.

use std::collections::BTreeMap;

use mill_model::names::VolumeName;
use mill_model::spec::{AutoUpdate, UpdateAction};
use mill_model::{DeployId, ImageRef, ProjectName};
use mill_protos::v1 as pb;
use mill_protos::v1::newer_image::Stage;

use super::Wire;
use super::read::{Malformed, required, text, texts, time};
use crate::Command;
use crate::image_update::{ImageAttempt, ImageCheck, NewerImage, UpdateStage};

impl Wire for AutoUpdate {
    type Message = pb::AutoUpdate;

    fn wire(&self) -> pb::AutoUpdate {
        pb::AutoUpdate {
            deploys: self.action == UpdateAction::Deploy,
            schedule: self.schedule.clone(),
            time_zone: self.time_zone.clone(),
            rehearse: self.rehearse,
            is_pinned: self.is_pinned,
            tasks: self.tasks.iter().map(ToString::to_string).collect(),
        }
    }
}

pub(super) fn read_policy(message: pb::AutoUpdate) -> Result<AutoUpdate, Malformed> {
    let action = if message.deploys { UpdateAction::Deploy } else { UpdateAction::Notify };
    Ok(AutoUpdate {
        action,
        schedule: message.schedule,
        time_zone: message.time_zone,
        rehearse: message.rehearse,
        is_pinned: message.is_pinned,
        tasks: texts(&message.tasks, "task name")?,
    })
}

pub(super) fn to_message((tag, check): (&ImageRef, &ImageCheck)) -> pb::ImageCheck {
    let attempt = |it: &ImageAttempt| pb::ImageAttempt { digest: it.digest.to_string(), deploy: it.deploy.0 };
    pb::ImageCheck {
        tag: tag.to_string(),
        at_ms: check.at.0,
        failure: check.failure.clone(),
        newer: check.newer.as_ref().map(newer_to_message),
        attempt: check.attempt.as_ref().map(attempt),
    }
}

pub(super) fn read(message: pb::ImageCheck) -> Result<(ImageRef, ImageCheck), Malformed> {
    let attempt = |it: pb::ImageAttempt| {
        text(&it.digest, "digest").map(|digest| ImageAttempt { digest, deploy: DeployId(it.deploy) })
    };
    let check = ImageCheck {
        at: time(message.at_ms),
        failure: message.failure,
        newer: message.newer.map(read_newer).transpose()?,
        attempt: message.attempt.map(attempt).transpose()?,
    };
    Ok((text(&message.tag, "image")?, check))
}

pub(super) fn record_to_message(
    project: &ProjectName,
    tag: &ImageRef,
    check: &ImageCheck,
) -> pb::RecordImageCheck {
    pb::RecordImageCheck { project: project.to_string(), check: Some(to_message((tag, check))) }
}

pub(super) fn read_record(message: pb::RecordImageCheck) -> Result<Command, Malformed> {
    let (tag, check) = read(required(message.check, "check")?)?;
    Ok(Command::RecordImageCheck(text(&message.project, "project name")?, tag, Box::new(check)))
}

pub(super) fn deploy_to_message(
    project: &ProjectName,
    tags: &[ImageRef],
    backups: &BTreeMap<VolumeName, String>,
) -> pb::DeployNewerImage {
    let mut tags = tags.iter().map(ToString::to_string);
    let mut message = pb::DeployNewerImage {
        project: project.to_string(),
        tag: tags.next().unwrap_or_default(),
        further_tags: tags.collect(),
        ..Default::default()
    };
    message.backups.extend(backups.iter().map(|(volume, id)| (volume.to_string(), id.clone())));
    message
}

pub(super) fn read_deploy(message: pb::DeployNewerImage) -> Result<Command, Malformed> {
    let mut backups = BTreeMap::new();
    for (volume, id) in message.backups {
        backups.insert(text(&volume, "volume")?, id);
    }
    let mut tags = vec![text(&message.tag, "image")?];
    tags.extend(texts::<ImageRef>(&message.further_tags, "image")?);
    Ok(Command::DeployNewerImage(text(&message.project, "project name")?, tags, backups))
}

fn newer_to_message(newer: &NewerImage) -> pb::NewerImage {
    let stage = match &newer.stage {
        UpdateStage::Reported => None,
        UpdateStage::Refused(reason) => Some(Stage::Refused(reason.clone())),
        UpdateStage::Suspect(reason) => Some(Stage::Suspect(reason.clone())),
        UpdateStage::Deployed => Some(Stage::Deployed(true)),
        UpdateStage::Waiting => Some(Stage::Waiting(true)),
        UpdateStage::BackingUp { since } => Some(Stage::BackingUpSinceMs(since.0)),
    };
    pb::NewerImage {
        from: newer.from.to_string(),
        to: newer.to.to_string(),
        stage,
        task_images: newer.task_images.iter().map(ToString::to_string).collect(),
        same_as: newer.same_as.iter().map(ToString::to_string).collect(),
    }
}

fn read_newer(message: pb::NewerImage) -> Result<NewerImage, Malformed> {
    let stage = match message.stage {
        None => UpdateStage::Reported,
        Some(Stage::Refused(reason)) => UpdateStage::Refused(reason),
        Some(Stage::Suspect(reason)) => UpdateStage::Suspect(reason),
        Some(Stage::Deployed(_)) => UpdateStage::Deployed,
        Some(Stage::Waiting(_)) => UpdateStage::Waiting,
        Some(Stage::BackingUpSinceMs(since)) => UpdateStage::BackingUp { since: time(since) },
    };
    Ok(NewerImage {
        from: text(&message.from, "digest")?,
        to: text(&message.to, "digest")?,
        stage,
        task_images: texts(&message.task_images, "image")?,
        same_as: texts(&message.same_as, "digest")?,
    })
}
