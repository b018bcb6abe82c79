//! Lists projects and their deploys, and purges projects.

use mill_api::projects::{self, HistoryEntry, Project, ProjectDeploy, Purge};
use mill_fsm::Command;
use mill_fsm::rehearsal::RehearsalStep;
use mill_model::ProjectName;
use mill_model::compose::DeployedProject;

use super::backups;
use crate::lookup;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(projects::LIST, list)
        .serve(projects::HISTORY, history)
        .serve(projects::LATEST, latest)
        .serve(projects::STATE, state)
        .serve(projects::PURGE, purge);
}

async fn state(Call { server, cluster, .. }: Call, name: ProjectName) -> Answer<DeployedProject> {
    Ok(DeployedProject {
        // A port of a project that the caller can't see is taken too.
        taken_ports: mill_views::project_state::taken_ports(&server.cluster()),
        ..mill_views::project_state::of(&cluster, &name, &server.node_name())
    })
}

async fn list(Call { server, cluster, .. }: Call) -> Answer<Vec<Project>> {
    Ok(mill_views::projects::projects(&cluster, &server.down()))
}

async fn history(Call { cluster, .. }: Call, name: ProjectName) -> Answer<Vec<HistoryEntry>> {
    let project = lookup::project(&cluster, &name)?;
    Ok(mill_views::projects::history(&cluster, project))
}

async fn latest(Call { cluster, .. }: Call) -> Answer<Vec<ProjectDeploy>> {
    Ok(mill_views::projects::latest(&cluster))
}

async fn purge(call: Call, project: ProjectName) -> Answer<Purge> {
    let Call { server, caller, cluster, .. } = &call;
    if let Some(rehearsal) = cluster.rehearsals.get(&project).filter(|_| cluster.has_copy(&project)) {
        let delete = Command::Rehearse(project.clone(), RehearsalStep::DeleteCopy(rehearsal.begun_at));
        server.propose(&caller.for_part("/rehearsal").doing("rehearsal"), delete).await?;
        server.reaches(|cluster| !cluster.has_copy(&project)).await;
    }

    // A backup may be useless without the key that encrypts its rows. No one returns to a preview.
    let is_preview = cluster.is_preview(&project);
    let has_secrets = !server.cluster().project_data(&project).secrets.is_empty();
    let keeps_secrets = has_secrets && !is_preview && backups::may_exist(&call, &project).await;

    let mut data = server.cluster().project_data(&project);
    let purge = Purge {
        kept_secrets: if keeps_secrets { std::mem::take(&mut data.secrets) } else { vec![] },
        recoverable: data
            .volumes
            .iter()
            .filter(|id| super::volumes::keeps_data(cluster, id))
            .cloned()
            .collect(),
        volumes: data.volumes,
        secrets: data.secrets,
        images: data.images.len(),
        certificates: data.certificates,
    };
    let command = Command::PurgeProject { project: project.clone(), by: caller.name.clone(), keeps_secrets };
    server
        .write(&caller.answering(&purge), command, |cluster, _| {
            !cluster.projects.contains_key(&project) && !cluster.origins.contains_key(&project)
        })
        .await?;
    Ok(purge)
}
