//! Implements `mill init USER@HOST…`.

use mill_api::daemon::{InitRequest, Initialized, MeshKind};
use mill_api::nodes::Node;
use mill_api::status::Status;
use mill_api::tokens::CreatedToken;
use mill_api::{Api, Token};
use mill_local::ssh::{Destination, Input};
use serde::Serialize;

use super::setup::{self, Candidate, Identity, Invitation, JOIN_TOKEN_LIFE, SetupArgs};
use super::{login, membership, public_address};
use crate::connection::contexts::{self, Contexts};
use crate::connection::{self, logins};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::signals::interruptible;
use crate::ui::{Ui, render};

/// A cluster to form.
pub(crate) struct NewCluster<'a> {
    pub(crate) hosts: &'a [Destination],
    pub(crate) request: &'a InitRequest,
    pub(crate) setup: &'a SetupArgs,
    /// The name for the new context.
    pub(crate) context: Option<&'a str>,
}

#[derive(Serialize)]
struct Answer {
    context: String,
    url: String,
    nodes: Vec<Node>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shares: Vec<String>,
}

/// Forms the cluster and logs in. Returns a connection to it.
pub(crate) async fn run(ui: &mut Ui<'_>, cluster: &NewCluster<'_>) -> Result<Api, CliError> {
    cluster.context.map_or(Ok(()), logins::check_name)?;
    // A login that can't be saved should fail before any machine is changed.
    Contexts::load(&contexts::path(&|name| std::env::var(name).ok())?)?;
    let mut candidates = setup::check(ui, cluster.hosts, cluster.identity()).await?;
    // The first member leads the way, so that a repeated command creates no second cluster.
    candidates.sort_by_key(|candidate| candidate.status.is_none());
    if let Some(status) = candidates.first().and_then(|first| first.status.as_ref()) {
        setup::require_cluster(&candidates, &status.nodes)?;
    }
    setup::offer_rules(ui, &mut candidates, cluster.setup, cluster.request.mesh != Some(MeshKind::None))?;
    let members = candidates.first().and_then(|first| first.status.as_ref()).map_or(0, |it| it.nodes.len());
    setup::offer_drbd(ui, &mut candidates, cluster.setup, members)?;
    interruptible(Box::pin(form(ui, cluster, &mut candidates))).await
}

async fn form(
    ui: &mut Ui<'_>,
    cluster: &NewCluster<'_>,
    candidates: &mut [Candidate],
) -> Result<Api, CliError> {
    setup::prepare(ui, candidates, cluster.setup).await?;
    let no_machine = || CliError::new(Exit::Usage, "no machine was given");
    let (first, others) = candidates.split_first_mut().ok_or_else(no_machine)?;
    let (token, shares) = create(ui, cluster, first).await?;
    if others.iter().any(|other| other.status.is_none()) {
        let (uses, life) =
            (format!("--uses={}", others.len()), format!("--expires={}s", JOIN_TOKEN_LIFE.as_secs()));
        let token: CreatedToken =
            first.machine.mill(&["token", "create", "--join", &uses, &life], Input::Nothing).await?;
        let nodes = first.status.iter().flat_map(|status| status.nodes.clone()).collect::<Vec<_>>();
        let invitation = Invitation { token: &token, identity: cluster.identity(), options: vec![] };
        let joined = setup::join(ui, others, &nodes, invitation).await;
        login::revoke(&first.machine, &token).await;
        joined?;
    }
    public_address::record(ui, candidates).await?;
    let login = login::log_in(candidates, token, cluster.context).await?;
    let answer = Answer { context: login.context, url: login.url, nodes: login.api.nodes().await?, shares };
    ui.answer(&answer, |answer, terminal| render::nodes::render(&answer.nodes, terminal))?;
    ui.say(&format!("logged in to {}; context `{}` is in use", answer.url, answer.context))?;
    if let Some(note) = connection::unheeded(&answer.context) {
        ui.say(&note)?;
    }
    Ok(login.api)
}

/// Creates the cluster unless the machine has one. Returns the admin token and the shares of a new cluster.
async fn create(
    ui: &mut Ui<'_>,
    cluster: &NewCluster<'_>,
    first: &mut Candidate,
) -> Result<(Option<Token>, Vec<String>), CliError> {
    let InitRequest { mesh, mesh_cidr, service_cidr, seal, .. } = *cluster.request;
    let (name, scheme) = (first.machine.name(), seal.map(String::from));
    let keep = |ui: &mut Ui<'_>, status: &Status| {
        ui.say(&format!(
            "{name}: already belongs to a cluster as {}, which keeps its settings",
            status.node
        ))?;
        if let Some(scheme) = &scheme {
            ui.say(&format!(
                "if you don't have its shares, run `mill unseal --split {scheme}` on {} now",
                name.host()
            ))?;
        }
        Ok((None, vec![]))
    };
    if let Some(status) = &first.status {
        return keep(ui, status);
    }
    let mut options = first.options(cluster.identity(), &[]).await?;
    options.extend(
        mesh.map(|mesh| format!("--mesh={}", if mesh == MeshKind::None { "none" } else { "wireguard" })),
    );
    options.extend(mesh_cidr.map(|cidr| format!("--mesh-cidr={cidr}")));
    options.extend(service_cidr.map(|cidr| format!("--service-cidr={cidr}")));
    options.extend(scheme.as_ref().map(|scheme| format!("--seal={scheme}")));
    let args: Vec<&str> = ["init"].into_iter().chain(options.iter().map(String::as_str)).collect();
    let created: Initialized = match first.machine.mill(&args, Input::Nothing).await {
        // An interrupted run may have created the cluster since the machine was checked.
        Err(error) if error.exit == Exit::Refused => {
            return keep(ui, first.status.insert(first.machine.status().await?.ok_or(error)?));
        }
        result => result?,
    };
    ui.say(&format!("{name}: created the cluster as {}", created.node))?;
    if !created.shares.is_empty() {
        // They are shown at once, since a later step may fail.
        ui.say(membership::shares(&created.shares).trim_end())?;
        membership::warn_of_shares(ui, seal)?;
    }
    first.status = Some(first.machine.mill(&["status"], Input::Nothing).await?);
    Ok((Some(created.admin_token), created.shares))
}

impl NewCluster<'_> {
    const fn identity(&self) -> Identity<'_> {
        Identity { name: self.request.name.as_ref(), advertise: self.request.advertise }
    }
}
