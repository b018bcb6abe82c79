//! Shows and changes the settings of the cluster.

use mill_api::{ApiError, Code, settings};
use mill_fsm::Command;
use mill_model::limits::TRUSTED_PROXIES_MAX;
use mill_model::{ClusterSettings, NODE_TIMEOUT_SECONDS, SettingsChange};

use crate::backend::Backend;
use crate::http::router::{Answer, Call, Router};

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(settings::GET, show).serve(settings::CHANGE, change);
}

async fn show<B: Backend>(Call { cluster, .. }: Call<B>) -> Answer<ClusterSettings> {
    Ok(cluster.settings.clone())
}

async fn change<B: Backend>(
    Call { server, caller, .. }: Call<B>,
    change: SettingsChange,
) -> Answer<ClusterSettings> {
    if change.trusted_proxies.as_ref().is_some_and(|networks| networks.len() > TRUSTED_PROXIES_MAX) {
        return Err(ApiError::new(Code::BadRequest, "the trusted proxies can't be set")
            .because(format!("they are more than {TRUSTED_PROXIES_MAX} networks"))
            .hint("name fewer and larger networks"));
    }
    if let Some(seconds @ 1..) = change.node_timeout_seconds
        && !NODE_TIMEOUT_SECONDS.contains(&seconds)
    {
        let (min, max) = NODE_TIMEOUT_SECONDS.into_inner();
        return Err(ApiError::new(Code::BadRequest, "the node timeout can't be set")
            .because(format!("{seconds} s is out of range"))
            .hint(format!("choose a timeout from {min} to {max} s")));
    }
    let settings = server.cluster().settings.changed(&change);
    let caller = caller.answering(&settings);
    server
        .write(&caller, Command::ChangeSettings(change.clone()), |cluster, _| {
            cluster.settings.changed(&change) == cluster.settings
        })
        .await?;
    Ok(settings)
}
