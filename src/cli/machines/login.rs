//! Logs this client in to a cluster that it has reached over SSH.

use std::collections::BTreeMap;

use mill_api::client::{Address, DEFAULT_PORT};
use mill_api::nodes::Node;
use mill_api::tokens::{CreatedToken, TokenInfo};

use mill_api::{Api, Token};
use mill_local::ssh::Input;
use mill_model::{NodeName, RoleName};

use super::machine::{Machine, is_same_cluster};
use super::setup::Candidate;
use crate::connection::contexts::{self, Context, Contexts, SshLogin};
use crate::connection::shell::Shell;
use crate::error::CliError;
use crate::exit::Exit;

pub(super) struct Login {
    pub(super) context: String,
    pub(super) url: String,
    pub(super) api: Api,
}

/// Saves a context for the cluster of these members, and makes it current. `token` is that of a new cluster.
pub(super) async fn log_in(
    members: &[Candidate],
    token: Option<Token>,
    name: Option<&str>,
) -> Result<Login, CliError> {
    let path = contexts::path(&|name| std::env::var(name).ok())?;
    let logins = ssh_logins(members).await;
    let mut statuses = members.iter().filter_map(|member| Some((&member.machine, member.status.as_ref()?)));
    let (first, status) =
        statuses.next().ok_or_else(|| CliError::new(Exit::Failed, "no machine has joined"))?;
    let mut addresses = addresses(first, &status.node, &status.nodes, &logins).await;
    addresses.dedup();

    let mut known = Contexts::load(&path)?.contexts;
    known.retain(|_, context| {
        token.is_none() && addresses.iter().any(|address| context.is_at(&address.to_string()))
    });
    let mut found = None;
    for (old_name, context) in known {
        if let Ok((address, api)) = connect(&addresses, &context.token, &status.nodes).await {
            found = Some((old_name, Context { url: address.to_string(), ..context }, api));
            break;
        }
    }
    let (default_name, mut context, api) = match found {
        Some(found) => found,
        None => {
            let (context, api) = new_context(first, &addresses, token, &status.nodes).await?;
            (status.node.to_string(), context, api)
        }
    };
    context.ssh.extend(logins);
    context.learn(&api.nodes().await?);
    let url = context.url.clone();
    let context = Contexts::change(&path, |contexts| contexts.add(name.unwrap_or(&default_name), context))?;
    Ok(Login { context, url, api })
}

/// Returns the way to each member's machine.
pub(crate) async fn ssh_logins(members: &[Candidate]) -> BTreeMap<NodeName, SshLogin> {
    let mut logins = BTreeMap::new();
    for member in members {
        if let Some(status) = &member.status {
            logins.insert(status.node.clone(), member.machine.login().await);
        }
    }
    logins
}

/// Returns the addresses to try: behind NAT only the one of SSH works, and behind a jump host perhaps only the advertised one.
/// SSH itself comes last.
async fn addresses(
    machine: &Machine,
    name: &NodeName,
    nodes: &[Node],
    logins: &BTreeMap<NodeName, SshLogin>,
) -> Vec<Address> {
    let script = r#"sed -n 's/^[[:space:]]*listen[[:space:]]*"[^"]*:\([0-9]*\)".*/\1/p' /etc/mill/node.kdl"#;
    let setting = machine.run("read the settings", script, &[], Input::Nothing).await.unwrap_or_default();
    let port = setting.trim().parse().unwrap_or(DEFAULT_PORT);
    let advertised = nodes.iter().filter(|node| node.name == *name).map(|node| node.advertise.to_string());
    let hosts = logins.get(name).map(|login| login.host.clone()).into_iter().chain(advertised);
    hosts
        .map(|host| Address::new(host, port))
        .chain([Address::over_ssh(machine.name().clone(), port)])
        .collect()
}

async fn new_context(
    machine: &Machine,
    addresses: &[Address],
    token: Option<Token>,
    nodes: &[Node],
) -> Result<(Context, Api), CliError> {
    let mut created = None;
    let token = match token {
        Some(token) => token,
        None => {
            let new: CreatedToken =
                machine.mill(&["token", "create", "--role=admin"], Input::Nothing).await?;
            created.insert(new).token.clone()
        }
    };
    match connect(addresses, &token, nodes).await {
        Ok((address, api)) => Ok((Context::new(address.to_string(), token), api)),
        Err(error) => {
            if let Some(created) = &created {
                revoke(machine, created).await;
            }
            Err(error)
        }
    }
}

/// Returns the first address at which the token is an admin's in the cluster of `nodes`.
async fn connect(addresses: &[Address], token: &Token, nodes: &[Node]) -> Result<(Address, Api), CliError> {
    let port = addresses.first().map_or(DEFAULT_PORT, |address| address.port);
    let mut error =
        CliError::new(Exit::Unreachable, "the cluster runs, but this machine can't reach its API").hint(
            format!(
                "allow TCP port {port} from here, also in your provider's firewall, or TCP forwarding in sshd, and run the command again"
            ),
        );
    for address in addresses {
        let api = crate::connection::remote::connect(address.clone(), token, &Shell::of_process())?;
        let attempt = async {
            let is_admin = api.whoami().await?.role == RoleName::Admin;
            Ok::<_, CliError>(is_admin && is_same_cluster(&api.nodes().await?, nodes))
        };
        error = match attempt.await {
            Ok(true) => return Ok((address.clone(), api)),
            Ok(false) => error.because(format!("{address} is another cluster")),
            Err(cause) => error.because(cause.in_a_line()),
        };
    }
    Err(error)
}

/// Revokes a token that is no longer needed. A failure is no reason to stop: no one else has seen the token.
pub(super) async fn revoke(machine: &Machine, token: &CreatedToken) {
    let result: Result<TokenInfo, _> =
        machine.mill(&["token", "revoke", token.info.name.as_str()], Input::Nothing).await;
    if let Err(error) = result {
        tracing::debug!(error = error.in_a_line(), "a token wasn't revoked");
    }
}
