//! Turns the intent of a command, the facts about a project and the completed request into a plan. It does no I/O.

use std::collections::BTreeMap;

use mill_api::plan::Plan as Forecast;
use mill_compose::{Seed, Variables};
use mill_model::WorkloadName;
use mill_model::names::VolumeName;

use crate::deployment::Deployment;
use crate::deployment::grants::OfferedGrant;
use crate::deployment::stored_files::ServerFiles;
use crate::error::ProjectError;
use crate::facts::Facts;
use crate::finding::{Finding, FindingKind};
use crate::images::builds::PendingBuilds;
use crate::intent::{Goal, Intent, Orphans};
use crate::request::CompletedRequest;
use crate::subjects::data::InitialData;
use crate::subjects::moves::DataMoves;
use crate::subjects::{choices, containers, exited, forecast, identity, links, mounts, passwords, twin};

/// All that a command would do to a project, and all that its user should know before.
pub struct Plan {
    /// The request. Its images that are still to be built are placeholders.
    pub deployment: Deployment,
    pub builds: PendingBuilds,
    /// The changes between the builds and the request, in order.
    pub steps: Vec<Step>,
    pub findings: Vec<Finding>,
    /// The changes that the cluster would make. A run and a restart have none.
    pub forecast: Option<Forecast>,
    /// The cluster's reason for refusing the request.
    pub rejection: Option<ProjectError>,
    /// The files to store for other checkouts once the cluster has accepted the request.
    pub server_files: Option<ServerFiles>,
}

/// A change that the request can't make itself.
pub enum Step {
    RestoreBackups(InitialData),
    CopyLocalData(Vec<Seed>),
    MoveData(DataMoves),
    /// Docker creates the missing sources of bind mounts too.
    CreateDirectories(Vec<String>),
    /// Each volume comes with its service.
    DeleteAnonymousVolumes(BTreeMap<VolumeName, WorkloadName>),
    RestartExited(Vec<WorkloadName>),
    StoreVariables(Variables),
}

impl Plan {
    /// Fails if the files belong to another project with the same name in the cluster.
    pub(crate) fn new(
        intent: &Intent,
        facts: Facts,
        request: CompletedRequest,
    ) -> Result<Self, ProjectError> {
        let CompletedRequest { deployment, grants, forecast } = request;
        let (mut forecast, rejection) = match forecast {
            Some(Ok(forecast)) => (Some(forecast), None),
            Some(Err(error)) => (None, Some(error)),
            None => (None, None),
        };
        if let Some(forecast) = &mut forecast {
            facts.builds.explain(forecast);
            deployment.locate_warnings(&mut forecast.warnings);
        }

        let steps = steps(&facts, intent, &deployment, forecast.as_ref());
        let mut findings = local_findings(&facts, intent, &deployment, &grants)?;
        findings.extend(move_findings(&facts, intent, &deployment));
        findings.extend(renewals(&deployment, intent));
        if let Some(forecast) = &forecast {
            findings.extend(forecast::findings(forecast, &deployment));
            if steps.iter().any(|step| matches!(step, Step::DeleteAnonymousVolumes(_))) {
                findings.extend(forecast::unplaceable_renewal(forecast));
            }
        }

        let Facts { builds, server_files, .. } = facts;
        Ok(Self {
            deployment,
            builds,
            steps,
            findings,
            forecast,
            rejection,
            server_files: server_files.update,
        })
    }
}

impl Step {
    /// Returns its lines in a printed plan.
    pub fn describe(&self) -> Vec<String> {
        match self {
            Self::RestoreBackups(data) => data.describe(),
            Self::CopyLocalData(seeds) => {
                let copied = seeds.iter().filter(|seed| !seed.is_withheld);
                copied
                    .map(|seed| format!("copy {} to the volume {}", seed.source.display(), seed.volume))
                    .collect()
            }
            Self::MoveData(moves) => moves.describe(),
            Self::CreateDirectories(paths) => paths.iter().map(|path| format!("create {path}")).collect(),
            Self::DeleteAnonymousVolumes(volumes) => volumes
                .iter()
                .map(|(volume, service)| format!("remove {service}, and delete the volume {volume}"))
                .collect(),
            Self::RestartExited(names) => {
                names.iter().map(|name| format!("restart {name}, which has exited")).collect()
            }
            Self::StoreVariables(variables) => {
                vec![format!("store the variables {}", choices::list(variables.keys()))]
            }
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::RestoreBackups(data) => data.is_empty(),
            Self::CopyLocalData(seeds) => seeds.is_empty(),
            Self::MoveData(moves) => moves.is_empty(),
            Self::CreateDirectories(paths) => paths.is_empty(),
            Self::DeleteAnonymousVolumes(volumes) => volumes.is_empty(),
            Self::RestartExited(names) => names.is_empty(),
            Self::StoreVariables(variables) => variables.is_empty(),
        }
    }
}

fn steps(facts: &Facts, intent: &Intent, deployment: &Deployment, forecast: Option<&Forecast>) -> Vec<Step> {
    if intent.goal == Goal::Restart {
        return vec![];
    }
    let mut steps = Vec::from_iter(facts.initial_data.clone().map(Step::RestoreBackups));
    steps.push(Step::CopyLocalData(seeds(facts, intent, deployment)));
    steps.push(Step::CreateDirectories(facts.node_paths.to_create(deployment, forecast)));
    if let Goal::Compose(own) = intent.goal
        && own.renews_anonymous_volumes
        && !containers::renews_in_deploy(deployment)
    {
        steps.push(Step::DeleteAnonymousVolumes(containers::anonymous_volumes(deployment, &intent.options)));
    }
    if let Some(forecast) = forecast
        && !facts.is_deploying
    {
        let names = exited::to_restart(deployment, &facts.allocs, &facts.builds, intent.goal, forecast);
        steps.push(Step::RestartExited(names));
    }
    steps.push(Step::StoreVariables(facts.proposal.variables.clone()));
    // This comes last, because services are down from its end until the deploy.
    if intent.options.move_data {
        steps.push(Step::MoveData(facts.moves.clone()));
    }
    steps.retain(|step| !step.is_empty());
    steps
}

/// Lists the local files for new volumes, except for the volumes that get the files of a node.
fn seeds(facts: &Facts, intent: &Intent, deployment: &Deployment) -> Vec<Seed> {
    let is_moved =
        |seed: &&Seed| intent.options.move_data && facts.moves.volumes().any(|id| id.name == seed.volume);
    mounts::seeds(deployment).iter().filter(|seed| !is_moved(seed)).cloned().collect()
}

fn move_findings(facts: &Facts, intent: &Intent, deployment: &Deployment) -> Vec<Finding> {
    let Facts { moves, volumes, allocs, .. } = facts;
    if !intent.options.move_data {
        return moves.outdated_copies(volumes, allocs);
    }
    if moves.is_empty() {
        let message = "`--move-data` has nothing to copy: no volume takes the place of a written directory";
        return vec![Finding::new(FindingKind::Warning, message)];
    }
    moves.obstacles(deployment, volumes)
}

/// Returns the findings that need no answer of the cluster to the request.
fn local_findings(
    facts: &Facts,
    intent: &Intent,
    deployment: &Deployment,
    grants: &[OfferedGrant],
) -> Result<Vec<Finding>, ProjectError> {
    let goal = intent.goal;
    let mut findings = facts.node_paths.findings();
    findings.extend(links::findings(&facts.links, deployment));
    findings.extend(mounts::undeployed_files(deployment));
    findings
        .extend(facts.builds.warnings().map(|warning| Finding::of_warning(FindingKind::Warning, warning)));
    findings.extend(facts.deployed.iter().flat_map(|deployed| mounts::emptied_uploads(deployment, deployed)));
    findings.extend(facts.versions.undone.iter().map(|undone| undone.finding()));
    match goal {
        Goal::Restart => {
            // A restart copies nothing, so there is nothing to decide.
            for finding in &mut findings {
                if matches!(finding.kind, FindingKind::FrozenCode | FindingKind::DataLeftOnNode) {
                    finding.kind = FindingKind::Warning;
                }
            }
            return Ok(findings);
        }
        Goal::Adopt => return Ok(findings),
        Goal::Deploy { .. } | Goal::Up | Goal::Compose(_) | Goal::Run => {}
    }

    findings.extend(deployment.unpullable.iter().map(|name| {
        Finding::new(FindingKind::Warning, format!("the image of {name} can't be pulled, so it runs a build"))
    }));
    findings.extend(twin::findings(&facts.twins, deployment));
    findings.extend(facts.server_files.findings(deployment));
    findings.extend(mounts::running_writer(deployment, &seeds(facts, intent, deployment), &facts.allocs));
    if let Some(project) = &deployment.compose {
        findings.extend(identity::finding(&deployment.spec.name, &project.model)?);
    }
    if goal == Goal::Run {
        return Ok(findings);
    }

    findings.extend(facts.proposal.finding(deployment));
    findings.extend(choices::reminders(deployment));
    findings.extend(passwords::findings(deployment, facts.deployed.as_ref()));
    findings.extend(facts.initial_data.iter().flat_map(|data| data.findings(deployment)));
    findings.extend(host_mounts(grants));
    if matches!(goal, Goal::Compose(own) if own.orphans == Orphans::Warn) {
        findings.extend(facts.orphans.iter().map(|orphan| {
            let message =
                format!("{orphan} isn't in the file, and keeps running; `--remove-orphans` removes it");
            Finding::new(FindingKind::Warning, message)
        }));
    }
    Ok(findings)
}

fn renewals(deployment: &Deployment, intent: &Intent) -> Vec<Finding> {
    let mut volumes = containers::anonymous_volumes(deployment, &intent.options);
    volumes.retain(|_, service| deployment.request.renew_volumes.contains(service));
    let note = |(volume, service)| {
        let message = format!("{service} gets a new volume, and {volume} is deleted if the deploy succeeds");
        Finding::new(FindingKind::Note, message)
    };
    volumes.into_iter().map(note).collect()
}

fn host_mounts(grants: &[OfferedGrant]) -> Option<Finding> {
    let message =
        "these services may mount paths of a node that are outside of the project, also in later deploys:";
    let finding = Finding {
        details: grants.iter().map(ToString::to_string).collect(),
        ..Finding::new(FindingKind::HostMounts, message)
    };
    (!grants.is_empty()).then_some(finding)
}
