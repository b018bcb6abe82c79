//! Begins, shows and ends rehearsals.

use mill_actors::raft::ProposeError;
use mill_actors::rehearsal::{BeginError, Planner};
use mill_api::deploys::DeployRequest;
use mill_api::endpoint::EmptyAnswer;
use mill_api::rehearsals::{self, EndRequest, Rehearsal};
use mill_api::{ApiError, Code};
use mill_control::rehearsal::{Reach, Refusal, RehearsedDeploy};
use mill_drivers_system::error_chain;
use mill_fsm::Command;
use mill_fsm::level::REHEARSALS;
use mill_fsm::rehearsal::{Cause, RehearsalStep};
use mill_model::ProjectName;
use mill_views::rehearsals::last_of;

use super::submit;
use crate::refusal::not_proposed;
use crate::resources::backups;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(rehearsals::BEGIN, begin).serve(rehearsals::GET, show).serve(rehearsals::END, end);
}

async fn begin(Call { server, caller, cluster, .. }: Call, request: DeployRequest) -> Answer<Rehearsal> {
    if cluster.level < REHEARSALS {
        return Err(not_proposed(ProposeError::Level { needs: REHEARSALS, level: cluster.level }));
    }
    // A rehearsal is the way to find out about such an image.
    let request = DeployRequest { skips_refused_images: false, ..request };
    let wanted = Box::pin(submit::dry_run(&server, &caller, request)).await?;
    let project = wanted.target.name.clone();
    let snapshots = match cluster.backup_store {
        Some(_) => backups::visible(&server, &caller).await?,
        None => vec![],
    };

    let sent = wanted.secrets.values();
    let deploy = RehearsedDeploy {
        cause: Cause::Request,
        target: wanted.target,
        kind: wanted.kind,
        kept: wanted.kept,
    };
    let command = || {
        let seal = &*server.backend.drivers().seal;
        let planner = Planner {
            cluster: &server.cluster(),
            snapshots: &snapshots,
            down: &server.down(),
            seal,
            sent: &sent,
        };
        planner.begin(&deploy).map_err(|error| refused(&project, &error))
    };
    server.propose_sealed(&caller.doing(project.as_str()), command).await?;
    last_of(&server.cluster(), &project).ok_or_else(|| none(&project))
}

async fn show(Call { cluster, .. }: Call, project: ProjectName) -> Answer<Rehearsal> {
    last_of(&cluster, &project).ok_or_else(|| none(&project))
}

async fn end(
    Call { server, caller, .. }: Call,
    project: ProjectName,
    request: EndRequest,
) -> Answer<EmptyAnswer> {
    caller.may_deploy(&project)?;
    let command = Command::Rehearse(project, RehearsalStep::DeleteCopy(request.begun_at));
    server.propose(&caller.answering(&EmptyAnswer {}), command).await?;
    Ok(EmptyAnswer {})
}

fn none(project: &ProjectName) -> ApiError {
    ApiError::new(Code::NotFound, format!("`{project}` has had no rehearsal"))
        .hint("`mill up --rehearse` begins one")
}

fn refused(project: &ProjectName, error: &BeginError) -> ApiError {
    let hint = match error {
        BeginError::Refused(Refusal::NoBackup(id)) => {
            format!("run `mill volume backup {id}`. A volume with the schedule `never` starts empty")
        }
        BeginError::Refused(Refusal::OutdatedBackup(id)) => format!("run `mill volume backup {id}`"),
        BeginError::Refused(Refusal::Unsealable(it)) if matches!(it.reach, Reach::WritableMount(_)) => {
            "add `:ro` to the mount, or give it a `backup`".to_owned()
        }
        BeginError::Refused(Refusal::Unsealable(_)) => {
            "the copy could affect production with that. Rehearse with a further `-f` file that removes it"
                .to_owned()
        }
        BeginError::Refused(Refusal::NameTaken(other)) => {
            format!("remove that project with `mill down -p {other} --purge`")
        }
        BeginError::Refused(Refusal::Name) => {
            "rehearse a project whose name has at most 48 characters".to_owned()
        }
        _ => "`mill status` shows the problem; try again when it is fixed".to_owned(),
    };
    ApiError::new(Code::Conflict, format!("`{project}` can't be rehearsed"))
        .because(error_chain(error))
        .hint(hint)
}
