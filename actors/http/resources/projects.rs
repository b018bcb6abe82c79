//! Lists projects and their deploys.

use mill_api::projects::{self, HistoryEntry, Project};
use mill_model::ProjectName;

use crate::http::backend::Backend;
use crate::http::lookup;
use crate::http::router::{Answer, Call, Router};

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(projects::LIST, list).serve(projects::HISTORY, history);
}

async fn list<B: Backend>(Call { cluster, .. }: Call<B>) -> Answer<Vec<Project>> {
    Ok(mill_views::projects::projects(&cluster))
}

async fn history<B: Backend>(Call { cluster, .. }: Call<B>, name: ProjectName) -> Answer<Vec<HistoryEntry>> {
    let project = lookup::project(&cluster, &name)?;
    Ok(mill_views::projects::history(&cluster, project))
}
