//! Creates a cluster, and explains the answers of a daemon that is to become a member of one.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use mill_api::daemon::{DaemonState, InitRequest, Initialized};
use mill_api::{Api, ClientError};
use mill_model::node::parse_label;
use mill_model::{LabelName, LabelValue, Roles, ShareScheme};

use crate::connection::ConnectionTarget;
use crate::connection::contexts::{self, Context, Contexts};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

pub(crate) fn warn_of_shares(ui: &mut Ui<'_>, seal: Option<ShareScheme>) -> Result<(), CliError> {
    let Some(needed) = seal.map(ShareScheme::needed) else { return Ok(()) };
    ui.say(&format!(
        "store the shares separately, and not on the nodes: without {needed} of them, all secrets \
         are lost when all nodes reboot together"
    ))
}

/// Makes the cluster. Returns the file in which its token can be kept.
pub(crate) async fn create(api: &Api, request: &InitRequest) -> Result<(Initialized, PathBuf), CliError> {
    // Found out first: a token that can't be kept is better not made.
    let path = contexts::path(&|name| std::env::var(name).ok())?;
    Contexts::load(&path)?;
    Ok((api.init(request).await.map_err(unanswered)?, path))
}

/// An address that this machine hasn't is mostly a slip, and it can't be known from here whether others reach it.
pub(crate) fn warn_of(ui: &mut Ui<'_>, advertise: Option<IpAddr>) -> Result<(), CliError> {
    match advertise.filter(|address| !mill_local::host::has_address(*address)) {
        Some(address) => ui.say(&format!(
            "warning: this machine doesn't have the address {address}; it works only if NAT \
             forwards it to this machine"
        )),
        None => Ok(()),
    }
}

/// Other commands may find a cluster elsewhere; this one needs a daemon here.
pub(crate) fn no_daemon(error: CliError) -> CliError {
    match error.exit {
        Exit::Unreachable => CliError {
            message: "no daemon runs on this machine".to_owned(),
            hint: Some("start it: `systemctl start mill`, or `mill daemon &`".to_owned()),
            ..error
        },
        _ => error,
    }
}

/// Converts the error of a request to the daemon. An error that the daemon returned stays as it is, also if it
/// reports that another node can't be reached.
pub(crate) fn unanswered(error: ClientError) -> CliError {
    match error {
        ClientError::Refused(_) => error.into(),
        _ => no_daemon(error.into()),
    }
}

pub(crate) fn keep_token(ui: &mut Ui<'_>, path: &Path, answer: &Initialized) -> Result<(), CliError> {
    ui.say(&format!("context `{}` written to {}", remember(path, answer)?, path.display()))
}

fn remember(path: &Path, answer: &Initialized) -> Result<String, CliError> {
    let context = Context::new(answer.url.clone(), answer.admin_token.clone());
    Ok(Contexts::change(path, |contexts| contexts.add(answer.node.as_str(), context))?)
}

/// Options for the place of a new node in its cluster.
#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// Node roles: `primary` takes part in Raft consensus, `secondary` runs containers
    #[arg(long, value_name = "ROLE,…", default_value = "primary,secondary")]
    pub(crate) role: Roles,
    /// Set a node label, such as `zone=a`. Can be repeated
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(LabelName, LabelValue)>,
}

/// The lines that show new shares.
pub(crate) fn shares(shares: &[String]) -> String {
    shares
        .iter()
        .zip(1..)
        .map(|(share, number)| format!("{:<13}{share}\n", format!("Share {number}:")))
        .collect()
}

/// Connects to the cluster, and makes one if this machine's daemon has none.
pub(crate) async fn connect(ui: &mut Ui<'_>, invocation: &Invocation, yes: bool) -> Result<Api, CliError> {
    let api = invocation.api()?;
    let is_local = matches!(invocation.connection().way()?, ConnectionTarget::Socket(_));
    if is_local && api.daemon().await.map_err(unanswered)?.state == DaemonState::Idle {
        ui.confirm("This machine belongs to no cluster. Create a single-node cluster?", yes).map_err(
            |error| {
                error.hint("create a cluster with `mill up --yes` or `mill init`, or join one with `mill join HOST:4400`")
            },
        )?;
        let (answer, contexts) = create(&api, &InitRequest::default()).await?;
        ui.say(&format!(
            "created a cluster on {}; to add nodes, run `mill token create --join`",
            answer.node
        ))?;
        keep_token(ui, &contexts, &answer)?;
    }
    Ok(api)
}

#[cfg(test)]
mod tests {
    use mill_api::{ApiError, Code};

    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn without_a_daemon_it_says_how_to_start_one_and_other_refusals_are_left_alone() {
        let error =
            no_daemon(CliError::new(Exit::Unreachable, "no cluster").because("no socket").hint("addr"));
        assert!(error.hint.unwrap().contains("`mill daemon &`") && error.because[0].reason == "no socket");
        let error = no_daemon(CliError::new(Exit::Refused, "a cluster already").hint("see"));
        assert_eq!((error.message.as_str(), error.hint.as_deref()), ("a cluster already", Some("see")));
        let of_others = ApiError::new(Code::Unavailable, "10.0.0.1:4400 can't be reached");
        let error = unanswered(ClientError::Refused(Box::new(of_others)));
        assert_eq!(error.message, "10.0.0.1:4400 can't be reached");
    }

    #[test]
    fn a_new_cluster_is_remembered() {
        let answer = fixtures::initialized();
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("contexts.json");
        assert_eq!(remember(&path, &answer).unwrap(), "node-1");
        let kept = Contexts::load(&path).unwrap();
        assert_eq!(kept.current.as_deref(), Some("node-1"));
        assert_eq!(kept.contexts["node-1"], Context::new(answer.url, answer.admin_token));
    }
}
