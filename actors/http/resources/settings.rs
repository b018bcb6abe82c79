//! Shows and changes the settings of the cluster.

use mill_api::{ApiError, Code, settings};
use mill_fsm::Command;
use mill_model::container_network::{RANGE_PREFIXES, SUBNET_PREFIX};
use mill_model::limits::TRUSTED_PROXIES_MAX;
use mill_model::settings::{LOG_BYTES, LOG_RETENTION_SECONDS};
use mill_model::{ClusterSettings, Ipv4Net, NODE_TIMEOUT_SECONDS, SettingsChange};

use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(settings::GET, show).serve(settings::CHANGE, change);
}

async fn show(Call { cluster, .. }: Call) -> Answer<ClusterSettings> {
    Ok(cluster.settings.clone())
}

async fn change(Call { server, caller, .. }: Call, change: SettingsChange) -> Answer<ClusterSettings> {
    if change.trusted_proxies.as_ref().is_some_and(|networks| networks.len() > TRUSTED_PROXIES_MAX) {
        return Err(ApiError::new(Code::BadRequest, "the trusted proxies can't be set")
            .because(format!("the list has more than {TRUSTED_PROXIES_MAX} networks"))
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
    if let Some(range) = change.container_network {
        check_range(range)?;
    }
    check_log_limits(&change)?;
    let settings = server.cluster().settings.changed(&change);
    let caller = caller.answering(&settings);
    server
        .write(&caller, Command::ChangeSettings(change.clone()), |cluster, _| {
            cluster.settings.changed(&change) == cluster.settings
        })
        .await?;
    Ok(settings)
}

fn check_log_limits(change: &SettingsChange) -> Result<(), ApiError> {
    if change.log_retention_seconds.is_some_and(|seconds| !LOG_RETENTION_SECONDS.contains(&seconds)) {
        return Err(ApiError::new(Code::BadRequest, "the log retention can't be set")
            .because(format!("the maximum is {} days", LOG_RETENTION_SECONDS.end() / 86_400))
            .hint("to keep logs for longer, send them to a collector with `mill ship set`"));
    }
    match change.log_bytes.filter(|bytes| !LOG_BYTES.contains(bytes)) {
        Some(bytes) => Err(ApiError::new(Code::BadRequest, "the log size can't be set")
            .because(format!("{bytes} is out of range"))
            .hint(format!("choose a size from {} to {}", LOG_BYTES.start(), LOG_BYTES.end()))),
        None => Ok(()),
    }
}

fn check_range(range: Ipv4Net) -> Result<(), ApiError> {
    let (shortest, longest) = RANGE_PREFIXES.into_inner();
    let [first, ..] = range.addr().octets();
    let reason = if !RANGE_PREFIXES.contains(&range.prefix_len()) {
        format!("its prefix isn't from /{shortest} to /{longest}: each node needs a /{SUBNET_PREFIX}")
    } else if range != range.trunc() {
        format!("the network's address is {}", range.trunc())
    } else if first == 0 || first >= 224 || range.addr().is_loopback() || range.addr().is_link_local() {
        "these addresses are reserved".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::BadRequest, format!("the container network can't be {range}"))
        .because(reason)
        .hint("choose a private range, such as 10.200.0.0/16"))
}
