//! Records rehearsals: a project's latest backups are restored into a sealed copy, and a config is deployed there.
//!
//! The rehearsal of a whole cluster's restore is something else: see [`Cluster::is_rehearsal`].
//!
//! # Why
//! - **The cluster runs it, not the client.** The weekly verification and `auto-update` have none.
//! - **The copy is a preview with an expiry.** So it yields to other projects, and is deleted whatever becomes of its rehearsal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_model::compose::{Preview, ProjectOrigin};
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::names::VolumeName;
use mill_model::text::cut;
use mill_model::{Bytes, DeployId, ImageRef, NodeId, Pin, ProjectName, ProjectSpec, Timestamp, VolumeId};

use crate::data_origin::DataOrigin;
use crate::invariants::ChangedState;
use crate::transfer::TransferState;
use crate::{ApplyResult, Cluster, CommandOutput, DataRefusal, DeployKind, NewDeploy, Outcome, Rejected};

/// Longest rehearsal. It covers the download of about 500 GB at 100 Mbit/s.
pub const REHEARSAL_MAX: Duration = Duration::from_hours(12);

/// Time for which the copy waits for the client that has asked, which reads the result and the logs of a failure.
const RESULT_KEPT_FOR: Duration = Duration::from_mins(1);

/// The author that history and events show for the copy's deploy.
const AUTHOR: &str = "rehearsal";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rehearsal {
    pub cause: Cause,
    /// It also identifies the rehearsal.
    pub begun_at: Timestamp,
    pub volumes: Vec<RehearsedVolume>,
    /// The copy's config, until it is deployed.
    pub target: Option<Arc<ProjectSpec>>,
    pub deploy: Option<DeployId>,
    pub restored_at: Option<Timestamp>,
    pub end: Option<RehearsalEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    Request,
    Verification,
    /// Holds the first of the newer images.
    Update(ImageRef),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RehearsedVolume {
    pub name: VolumeName,
    pub backup: String,
    pub saved_at: Timestamp,
    pub bytes: Bytes,
    pub size: Option<Bytes>,
    pub node: NodeId,
    pub origin: DataOrigin,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RehearsalEnd {
    pub at: Timestamp,
    /// `None` if all services have become healthy.
    pub failure: Option<String>,
}

/// A time names the rehearsal that began then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RehearsalStep {
    /// Holds the values of the target's pins that belong to the copy. They get their final numbers when they are stored.
    Begin(Box<Rehearsal>, Vec<(Pin, Vec<u8>)>),
    Deploy(Timestamp),
    /// Holds the reason for a failure.
    End(Timestamp, Option<String>),
    /// Cancels it if it still runs.
    DeleteCopy(Timestamp),
    /// Records that a verification can't rehearse the project, for this reason.
    Refuse(String),
}

impl Cluster {
    /// Returns the rehearsal whose copy this is.
    pub fn rehearsal_in(&self, copy: &ProjectName) -> Option<&Rehearsal> {
        let original: ProjectName = copy.rehearsed()?.parse().ok()?;
        self.rehearsals.get(&original).filter(|_| self.is_preview(copy))
    }

    /// Returns true until nothing of a project's copy is left.
    pub fn has_copy(&self, project: &ProjectName) -> bool {
        project.rehearsal_copy().is_some_and(|copy| {
            self.origins.contains_key(&copy)
                || self.projects.contains_key(&copy)
                || self.volumes.keys().any(|id| id.project == copy)
        })
    }

    /// Returns true if a copy may take disk space on this node.
    pub fn has_copy_on(&self, node: NodeId) -> bool {
        self.rehearsals.iter().any(|(project, rehearsal)| {
            rehearsal.volumes.iter().any(|volume| volume.node == node)
                && project.rehearsal_copy().is_some_and(|copy| self.is_preview(&copy))
        })
    }

    /// Returns the disk space that a copy's remaining restores take on a node.
    pub fn space_for_copy(&self, copy: &ProjectName, node: NodeId) -> Option<Bytes> {
        let volumes = self.rehearsal_in(copy)?.volumes.iter().filter(|volume| {
            volume.node == node && !self.volumes.contains_key(&VolumeId::new(copy, &volume.name))
        });
        Some(Bytes(volumes.map(|volume| volume.size.unwrap_or(volume.bytes).0).fold(0, u64::saturating_add)))
    }

    /// Refuses a config from outside for a copy. It could serve the data, or send it away.
    pub(crate) fn check_seal(&self, target: &ProjectSpec) -> Result<(), Rejected> {
        if self.rehearsal_in(&target.name).is_some() && !target.containers().all(|it| it.options.sealed) {
            return Err(DataRefusal::SealedCopy(target.name.clone()).into());
        }
        Ok(())
    }

    pub(crate) fn advance_rehearsal(
        &mut self,
        project: &ProjectName,
        step: RehearsalStep,
        touched: &mut ChangedState,
    ) -> ApplyResult {
        match step {
            RehearsalStep::Begin(new, secrets) => self.begin_rehearsal(project, *new, secrets, touched)?,
            RehearsalStep::Deploy(begun_at) => self.deploy_copy(project, begun_at)?,
            RehearsalStep::End(begun_at, failure) => self.end_rehearsal(project, begun_at, failure)?,
            RehearsalStep::DeleteCopy(begun_at) => {
                if self.running_rehearsal(project, begun_at).is_ok() {
                    self.end_rehearsal(project, begun_at, Some("it was cancelled".to_owned()))?;
                }
                if self.rehearsals.get(project).is_some_and(|it| it.begun_at == begun_at) {
                    self.expire_copy(project, self.time);
                }
            }
            RehearsalStep::Refuse(reason) => {
                let end = RehearsalEnd { at: self.time, failure: Some(reason) };
                self.verified_starts.insert(project.clone(), end);
            }
        }
        Ok(CommandOutput::Plain)
    }

    fn begin_rehearsal(
        &mut self,
        project: &ProjectName,
        mut new: Rehearsal,
        secrets: Vec<(Pin, Vec<u8>)>,
        touched: &mut ChangedState,
    ) -> Result<(), Rejected> {
        let target = new.target.as_mut().filter(|it| Some(&it.name) == project.rehearsal_copy().as_ref());
        let target = Arc::make_mut(target.ok_or(Rejected::WrongProject)?);
        if self.has_copy(project) {
            return Err(DataRefusal::CopyExists(target.name.clone()).into());
        }

        let mut versions = BTreeMap::new();
        for (pin, sealed) in secrets {
            versions.insert(pin.clone(), self.next_secret_version(&pin.secret));
            self.set_secret(pin.secret, sealed, AUTHOR.to_owned(), touched)?;
        }
        for pin in target.containers_mut().flat_map(|container| &mut container.pins) {
            pin.version = versions.get(pin).copied().unwrap_or(pin.version);
        }
        // A config that is refused must fail before the download.
        self.clone().begin_deploy(deploy_of(Arc::new(target.clone())), BTreeSet::new())?;

        let expires_at = Some(self.time.after(REHEARSAL_MAX + RESULT_KEPT_FOR));
        let origin = ProjectOrigin {
            name: self.origins.get(project).map_or_else(|| project.to_string(), |it| it.name.clone()),
            application: Some(project.clone()),
            preview: Some(Preview { like: AUTHOR.to_owned(), expires_at, ..Preview::default() }),
            ..ProjectOrigin::default()
        };
        self.origins.insert(target.name.clone(), origin);
        for other in self.rehearsals.clone().keys() {
            if !self.projects.contains_key(other) && !self.has_copy(other) {
                self.rehearsals.remove(other);
            }
        }
        self.rehearsals.insert(project.clone(), Rehearsal { begun_at: self.time, ..new });
        Ok(())
    }

    fn deploy_copy(&mut self, project: &ProjectName, begun_at: Timestamp) -> Result<(), Rejected> {
        let mut rehearsal = self.running_rehearsal(project, begun_at)?;
        let target = rehearsal.target.take().ok_or(DataRefusal::Overtaken)?;
        let mut next = self.clone();
        if let Err(rejected) = next.begin_deploy(deploy_of(target), BTreeSet::new()) {
            return self.end_rehearsal(project, begun_at, Some(rejected.to_string()));
        }
        rehearsal.deploy = Some(self.next_deploy);
        rehearsal.restored_at = Some(self.time);
        *self = next;
        self.rehearsals.insert(project.clone(), rehearsal);
        Ok(())
    }

    fn end_rehearsal(
        &mut self,
        project: &ProjectName,
        begun_at: Timestamp,
        failure: Option<String>,
    ) -> Result<(), Rejected> {
        let rehearsal = self.running_rehearsal(project, begun_at)?;
        let at = self.time;
        let end = RehearsalEnd { at, failure: failure.map(|reason| cut(reason, PROBLEM_CHARS_MAX)) };
        if rehearsal.cause == Cause::Verification {
            self.verified_starts.insert(project.clone(), end.clone());
        }

        let copy = project.rehearsal_copy();
        self.end_transfers(|it| {
            (Some(&it.project) == copy.as_ref()).then_some(TransferState::Cancelled { at })
        });
        if let Some(id) =
            rehearsal.deploy.filter(|id| self.deploys.get(id).is_some_and(|it| it.outcome.is_none()))
        {
            self.cancel_deploy(id, Outcome::Cancelled)?;
        }
        self.expire_copy(
            project,
            if rehearsal.cause == Cause::Request { at.after(RESULT_KEPT_FOR) } else { at },
        );
        self.rehearsals.insert(project.clone(), Rehearsal { target: None, end: Some(end), ..rehearsal });
        Ok(())
    }

    fn running_rehearsal(&self, project: &ProjectName, begun_at: Timestamp) -> Result<Rehearsal, Rejected> {
        let running = self.rehearsals.get(project).filter(|it| it.begun_at == begun_at && it.end.is_none());
        Ok(running.ok_or(DataRefusal::Overtaken)?.clone())
    }

    fn expire_copy(&mut self, project: &ProjectName, at: Timestamp) {
        let origin = project.rehearsal_copy().and_then(|copy| self.origins.get_mut(&copy));
        if let Some(preview) = origin.and_then(|origin| origin.preview.as_mut()) {
            preview.expires_at = Some(at);
        }
    }
}

fn deploy_of(target: Arc<ProjectSpec>) -> NewDeploy {
    NewDeploy::new(DeployKind::Deploy, target, AUTHOR)
}
