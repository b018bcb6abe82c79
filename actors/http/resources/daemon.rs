//! The daemon about itself and its machine.

use futures::FutureExt as _;
use mill_actors::monitor::container_paths::{self, Origins};
use mill_api::daemon::{self, Daemon, DaemonState, InitRequest, Initialized};
use mill_api::doctor::{self, Check, Finding, Report};
use mill_api::join::{self, JoinCluster, JoinedCluster};
use mill_api::recovery::Quorum;
use mill_api::{ApiError, Code};
use mill_fsm::Cluster;
use mill_fsm::certificate::HostCertificate;
use mill_model::{NodeName, Timestamp, Timings};
use mill_views::backups;
use mill_views::status::certificate_problems;

use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(daemon::GET, daemon)
        .serve(daemon::INIT, init)
        .serve(join::JOIN, join)
        .serve(doctor::GET, doctor);
}

async fn daemon(Call { server, .. }: Call) -> Answer<Daemon> {
    let member = server.member.borrow().clone();
    let leads = server.published.role.borrow().leader.is_some();
    let state = match member {
        None => DaemonState::Idle,
        Some(_) if server.cluster().is_bootstrapped() && leads => DaemonState::Member,
        Some(_) => DaemonState::Starting,
    };
    let listen = *server.bound.borrow();
    Ok(Daemon {
        state,
        node: server.node_name(),
        version: server.about.version.clone(),
        pid: std::process::id(),
        since: server.about.since,
        data_dir: server.data_dir(),
        listen,
        plane_pid: server.backend.plane_pid(),
    })
}

async fn doctor(Call { server, cluster: visible, .. }: Call) -> Answer<Report> {
    let mut findings = server.backend.doctor().await;
    let cluster = server.cluster();
    if cluster.nodes.len() > 1 {
        findings.push(voters(&server.quorum()));
        findings.push(nodes(&server.view(&cluster).pairs_apart()));
    }
    findings.extend(container_paths::finding(&server, &cluster, Origins::All).await);
    findings.extend(certificates(&visible, server.now(), &server.timings));
    findings.extend(backups::finding(&visible, server.now()));
    findings.extend(backups::floor_finding(&visible));
    Ok(Report { node: Some(server.node_name()), findings })
}

/// Judges whether all living nodes of the cluster reach each other.
fn nodes(apart: &[[NodeName; 2]]) -> Finding {
    let pairs: Vec<String> = apart.iter().map(|[one, other]| format!("{one} and {other}")).collect();
    match pairs.is_empty() {
        true => Finding::ok(Check::Nodes, "all nodes that are up reach each other"),
        false => {
            let what = format!("{} don't reach each other", pairs.join(", "));
            Finding::warn(Check::Nodes, what, Check::Nodes.advice().todo)
        }
    }
}

/// Judges whether all websites have certificates. `None`: none needs one.
fn certificates(cluster: &Cluster, now: Timestamp, timings: &Timings) -> Option<Finding> {
    let problems = certificate_problems(cluster, now, timings);
    let is_issued = |host: &HostCertificate| host.issued.is_some();
    match problems.is_empty() {
        true if !cluster.certificates.hosts.values().any(is_issued) => None,
        true => Some(Finding::ok(Check::Certificates, "all hosts have valid certificates")),
        false => {
            let fix = Check::Certificates.advice().todo;
            Some(Finding::warn(Check::Certificates, problems.join(". "), fix))
        }
    }
}

/// Judges whether the cluster can change anything.
fn voters(quorum: &Quorum) -> Finding {
    let (up, away) = (quorum.voters_that_are(true), quorum.voters_that_are(false).join(", "));
    match &quorum.leader {
        Some(leader) => Finding::ok(
            Check::Quorum,
            format!("{leader} leads, {} of {} voters are up", up.len(), quorum.voters.len()),
        ),
        None if up.len() >= quorum.needed() => {
            Finding::warn(Check::Quorum, "there is no leader at the moment", "check again in a few seconds")
        }
        None => Finding::fail(
            Check::Quorum,
            format!(
                "{} of {} voters are needed; voters up: {}",
                quorum.needed(),
                quorum.voters.len(),
                up.join(", ")
            ),
            format!("start {away} again; if that isn't possible, run `mill recover` on a surviving node"),
        ),
    }
}

/// Creates a cluster. The work continues if the client hangs up, so that no incomplete cluster remains. A killed
/// daemon does leave one. So a node that has an identity is itself asked if it belongs to a cluster.
async fn init(Call { server, .. }: Call, request: InitRequest) -> Answer<Initialized> {
    is_free(&server)?;
    let backend = server.backend.clone();
    to_its_end(async move { backend.init(request).await }).await
}

async fn join(Call { server, .. }: Call, request: JoinCluster) -> Answer<JoinedCluster> {
    is_free(&server)?;
    let backend = server.backend.clone();
    to_its_end(async move { backend.join(request).await }).await
}

pub(super) fn is_free(server: &Server) -> Result<(), ApiError> {
    if !server.cluster().is_bootstrapped() {
        return Ok(());
    }
    Err(ApiError::new(Code::Conflict, "this node belongs to a cluster already")
        .because(format!("its data is in {}", server.data_dir().display()))
        .hint("`mill status` shows the cluster; if its token is lost, run `mill token create --role admin` here as root"))
}

/// Completes the work even if the caller has hung up.
pub(super) async fn to_its_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    tokio::spawn(work.boxed()).await.unwrap_or_else(|_| {
        Err(ApiError::new(Code::Crashed, "the daemon hit an internal error")
            .hint("see the daemon's log for details; it is safe to try again"))
    })
}
