//! Encodes and decodes new deploys, with their secrets and origins.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_model::DeployId;
use mill_protos::v1 as pb;

use super::deploy::{backups, commit, deploy_kind};
use super::read::{Malformed, duration, each, millis, required, text, texts};
use super::{Wire, origin, spec};
use crate::{NewDeploy, ProjectChange};

impl Wire for NewDeploy {
    type Message = pb::BeginDeploy;

    fn wire(&self) -> pb::BeginDeploy {
        pb::BeginDeploy {
            project: self.project.to_string(),
            kind: Some(self.kind.wire()),
            target: Some(self.target.wire()),
            replace: self.replace,
            by: self.by.clone(),
            deployer_projects: self.deployer_projects.iter().flatten().map(ToString::to_string).collect(),
            watch_ms: self.watch.map(millis),
            grace_ms: self.grace.map(millis),
            commit: self.commit.as_deref().map(Wire::wire),
            renewed: self.renewed.iter().map(ToString::to_string).collect(),
            awaited_backups: self.awaited_backups.iter().map(ToString::to_string).collect(),
            backups: self.backups.iter().map(|(name, id)| (name.to_string(), id.clone())).collect(),
        }
    }
}

pub(super) fn deploy(message: pb::BeginDeploy) -> Result<NewDeploy, Malformed> {
    let deployer_projects = BTreeSet::from_iter(texts(&message.deployer_projects, "project name")?);
    Ok(NewDeploy {
        project: text(&message.project, "project name")?,
        kind: deploy_kind(required(message.kind, "deploy kind")?)?,
        target: Arc::new(spec::project(required(message.target, "target")?)?),
        replace: message.replace,
        by: message.by,
        deployer_projects: (!deployer_projects.is_empty()).then_some(deployer_projects),
        watch: message.watch_ms.map(duration),
        grace: message.grace_ms.map(duration),
        commit: message.commit.map(commit),
        renewed: BTreeSet::from_iter(texts(&message.renewed, "service name")?),
        awaited_backups: BTreeSet::from_iter(texts(&message.awaited_backups, "volume name")?),
        backups: backups(message.backups)?,
    })
}

impl Wire for ProjectChange {
    type Message = pb::ApplyProject;

    fn wire(&self) -> pb::ApplyProject {
        let secrets = self.secrets.iter();
        pb::ApplyProject {
            deploy: Some(self.deploy.wire()),
            base_revision: self.base_revision.map(|revision| revision.0),
            kept: self.kept.iter().map(ToString::to_string).collect(),
            secrets: secrets
                .map(|(id, sealed)| pb::SentSecret { secret: id.to_string(), sealed: sealed.clone() })
                .collect(),
            origin: self.origin.as_ref().map(|own| origin::to_message((&self.deploy.project, own))),
        }
    }
}

pub(super) fn read(message: pb::ApplyProject) -> Result<ProjectChange, Malformed> {
    Ok(ProjectChange {
        deploy: deploy(required(message.deploy, "deploy")?)?,
        base_revision: message.base_revision.map(DeployId),
        kept: BTreeSet::from_iter(texts(&message.kept, "service name")?),
        secrets: each(message.secrets, |sent| Ok((text(&sent.secret, "secret")?, sent.sealed)))?,
        origin: message.origin.map(origin::read).transpose()?.map(|(_, origin)| origin),
    })
}
