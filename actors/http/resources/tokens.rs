//! Tokens are made, listed and revoked; who asks is told who they are.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mill_actors::monitor::expiry;
use mill_api::names::closest;
use mill_api::token::{SECRET_BYTES, TokenKind};
use mill_api::tokens::{self, CreateToken, CreatedToken, TokenInfo, Whoami};
use mill_api::trust::{Fingerprint, Trust};
use mill_api::{ApiError, Code, Token};
use mill_fsm::level::JOIN_USES;
use mill_fsm::{Cluster, Command, CommandOutput, NewToken};
use mill_model::grant::Grant;
use mill_model::limits::{DURATION_MAX, GRANT_ENTRIES_MAX, TOKEN_PROJECTS_MAX};
use mill_model::spec::UpdateAction;
use mill_model::{Role, RoleName, Timestamp, TokenId, TokenName};

use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(tokens::WHOAMI, whoami)
        .serve(tokens::LIST, list)
        .serve(tokens::CREATE, create)
        .serve(tokens::REVOKE, revoke);
}

/// Longest life that a token can be given: longer is for ever. Ten years.
const LIFE_MAX: Duration = DURATION_MAX.saturating_mul(122);

async fn whoami(Call { server, caller, .. }: Call) -> Answer<Whoami> {
    let ca = match Trust::from_pem(&server.cluster().ca_certificate) {
        Ok(Trust::Certificate(ca)) => Some(Fingerprint::of(&ca)),
        Ok(Trust::Pinned(_)) | Err(_) => None,
    };
    Ok(Whoami {
        ca,
        role: caller.role.name(),
        projects: caller.role.named_projects(),
        project_patterns: caller.role.wildcards(),
        name: caller.name,
        expires_at: caller.expires_at,
        cluster: server.cluster().id.clone(),
        node: server.node_name().to_string(),
    })
}

async fn list(Call { server, .. }: Call) -> Answer<Vec<TokenInfo>> {
    let cluster = server.cluster();
    let mut tokens: Vec<&mill_fsm::Token> = cluster.tokens.values().collect();
    tokens.sort_by_key(|token| token.id);
    Ok(tokens.into_iter().map(|token| info(&server, token)).collect())
}

/// Returns the data of a token that users may see.
pub(super) fn info(server: &Server, token: &mill_fsm::Token) -> TokenInfo {
    let grant = (!token.grant.is_unlimited()).then(|| Grant::clone(&token.grant));
    TokenInfo {
        id: token.id,
        name: token.name.clone(),
        role: token.role.name(),
        projects: token.role.named_projects(),
        project_patterns: token.role.wildcards(),
        created_at: token.created_at,
        created_by: token.created_by.clone(),
        expires_at: token.expires_at,
        expired: token.is_expired(server.now()),
        ca_expires_at: expiry::end_of_ca(&server.cluster(), token),
        auto_updates: vec![],
        uses_left: token.uses_left,
        unlimited: grant.as_ref().map(tokens::absent_limits).unwrap_or_default(),
        grant,
        last_used: server.guard.last_used(token.id),
    }
}

async fn create(Call { server, caller, .. }: Call, request: CreateToken) -> Answer<CreatedToken> {
    let cluster = server.cluster();
    let role = request.scoped_role().ok_or_else(|| no_such_role(&request))?;
    if role.only().is_some_and(|only| only.len() > TOKEN_PROJECTS_MAX) {
        return Err(ApiError::new(Code::BadRequest, "the token names too many projects")
            .because(format!("a token can be scoped to at most {TOKEN_PROJECTS_MAX}"))
            .hint("a deployer token without a project list can access all projects"));
    }
    let grant = Arc::new(request.grant.unwrap_or_default());
    check_grant(&grant, &role)?;
    let is_join = role == Role::Join;
    check_uses(request.uses, is_join, cluster.level)?;
    let life = request.expires_in_ms.map(Duration::from_millis);
    let life = life.or(is_join.then_some(server.timings.join_token_life));
    let expires_at = life.map(|life| end(server.now(), life, server.timings.token_life_min)).transpose()?;
    let name = match request.name {
        Some(name) => name,
        None => free_name(&cluster, request.role)?,
    };
    let mut secret = [0; SECRET_BYTES];
    server.backend.draw(&mut secret)?;
    let ca = Trust::from_pem(&cluster.ca_certificate);
    let Ok(Trust::Certificate(ca)) = ca else {
        return Err(ApiError::new(Code::Crashed, "the cluster's CA certificate can't be read")
            .hint("this is a bug in Mill: please report it"));
    };
    let kind = if is_join { TokenKind::Join } else { TokenKind::Api };
    let token = Token::new(kind, secret, Fingerprint::of(&ca));
    let (hash, uses, by) = (token.secret_hash(), request.uses, caller.name.clone());
    let new = NewToken { name, role, grant, hash, expires_at, uses, by };
    let is_there = |cluster: &Cluster, _: &CommandOutput| cluster.tokens.contains_key(&hash);
    let (cluster, _) = server.write(&caller, Command::CreateToken(new), is_there).await?;
    let made = cluster.tokens.get(&hash).ok_or_else(|| {
        ApiError::new(Code::Conflict, "the token was made, and revoked before it could be shown")
            .hint("`mill token list` lists the tokens")
    })?;
    let join_at = is_join.then(|| api_address(&server, &cluster)).flatten();
    Ok(CreatedToken { token, info: info(&server, made), join_at })
}

/// Returns the address at which other machines reach this node's API.
fn api_address(server: &Server, cluster: &Cluster) -> Option<SocketAddr> {
    let port = server.bound.borrow().as_ref()?.port();
    let node = cluster.node_named(&server.node_name())?;
    Some(SocketAddr::new(node.facts.advertise, port))
}

fn no_such_role(request: &CreateToken) -> ApiError {
    let role = request.role;
    ApiError::new(Code::BadRequest, format!("invalid project list for the role {role}"))
        .because(match role {
            RoleName::Deployer => "an empty list of projects would allow no project",
            RoleName::Join | RoleName::Metrics | RoleName::Viewer | RoleName::Admin => {
                "only deployer tokens can be project-scoped"
            }
        })
        .hint("omit the projects, or use the deployer role")
}

fn check_grant(grant: &Grant, role: &Role) -> Result<(), ApiError> {
    let lengths = [
        grant.hosts.iter().flatten().count(),
        grant.images.iter().flatten().count(),
        grant.shared_secrets.iter().flatten().count(),
        grant.node_labels.len(),
    ];
    let reason = if !grant.is_unlimited() && role.only().is_none() {
        "only a project-scoped deployer token can have limits".to_owned()
    } else if lengths.iter().any(|length| *length > GRANT_ENTRIES_MAX) {
        format!("each list has at most {GRANT_ENTRIES_MAX} entries")
    } else if grant.max_lifetime.is_some_and(|time| time < Duration::from_secs(1) || time > DURATION_MAX) {
        format!("the lifetime of a preview is from 1s to {}", humantime::format_duration(DURATION_MAX))
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::BadRequest, "the token can't have these limits")
        .because(reason)
        .hint("see `mill token create --help`"))
}

/// Only join tokens have a number of uses, and it isn't zero.
fn check_uses(uses: Option<u32>, is_join: bool, level: u32) -> Result<(), ApiError> {
    let refused =
        |code, why: String| ApiError::new(code, "the token can't have a number of uses").because(why);
    match uses {
        None => Ok(()),
        Some(_) if !is_join => Err(refused(Code::BadRequest, "only a join token has one".to_owned())
            .hint("omit it; an API token can have an expiry instead")),
        Some(0) => Err(refused(Code::BadRequest, "with 0 uses it would admit no machine".to_owned())
            .hint("say how many machines may join with it")),
        Some(_) if level < JOIN_USES => {
            let why = "some nodes run a version of Mill that doesn't count a token's uses".to_owned();
            Err(refused(Code::Conflict, why).hint(
                "`mill nodes` shows the versions: upgrade the older ones, or make a token that admits any number of machines",
            ))
        }
        Some(_) => Ok(()),
    }
}

/// Returns the time at which a token with this lifetime expires.
fn end(now: Timestamp, life: Duration, shortest: Duration) -> Result<Timestamp, ApiError> {
    if life < shortest || life > LIFE_MAX {
        let shown = humantime::format_duration;
        return Err(ApiError::new(
            Code::BadRequest,
            format!("a token can't have a lifetime of {}", shown(life)),
        )
        .because(format!(
            "the lifetime must be at least {} and at most {} days",
            shown(shortest),
            LIFE_MAX.as_secs() / 86_400
        ))
        .hint("a token without an expiry is valid until it is revoked"));
    }
    Ok(now.after(life))
}

/// The first of `deployer-1`, `deployer-2` that is free.
fn free_name(cluster: &Cluster, role: RoleName) -> Result<TokenName, ApiError> {
    let free = |name: &TokenName| !cluster.tokens.values().any(|token| token.name == *name);
    let numbered =
        (1..=cluster.tokens.len() + 1).filter_map(|number| TokenName::new(format!("{role}-{number}")).ok());
    let name = numbered.into_iter().find(free);
    name.ok_or_else(|| {
        ApiError::new(Code::Conflict, "no default token name is available").hint("give the token a name")
    })
}

fn by_id(cluster: &Cluster, id: TokenId) -> Option<&mill_fsm::Token> {
    cluster.tokens.values().find(|token| token.id == id)
}

async fn revoke(Call { server, caller, .. }: Call, name: String) -> Answer<TokenInfo> {
    let cluster = server.cluster();
    let number = name.parse().ok().map(TokenId);
    let named = cluster.tokens.values().find(|token| token.name.as_str() == name);
    let token = named.or_else(|| by_id(&cluster, number?)).ok_or_else(|| no_such_token(&cluster, &name))?;
    let revoked = TokenInfo { auto_updates: auto_updates(&cluster, token), ..info(&server, token) };
    // Root on a node can create another admin token. A remote caller couldn't.
    let even_last_admin = caller.is_local();
    let command = Command::RevokeToken { token: token.id, even_last_admin };
    let caller = caller.answering(&revoked);
    server.write(&caller, command, |cluster, _| by_id(cluster, revoked.id).is_none()).await?;
    Ok(revoked)
}

/// Any deploy may have set these, or pointed them to a tag that the token's holder still controls.
fn auto_updates(cluster: &Cluster, token: &mill_fsm::Token) -> Vec<String> {
    let mut found = vec![];
    for project in cluster.projects.values().filter(|project| token.role.deploys(&project.name)) {
        for spec in project.services.values().map(|service| &service.spec) {
            if spec.auto_update.as_ref().is_some_and(|policy| policy.action == UpdateAction::Deploy) {
                found.push(format!("{}/{} ({})", project.name, spec.name, spec.container.image.unpinned()));
            }
        }
    }
    found
}

fn no_such_token(cluster: &Cluster, name: &str) -> ApiError {
    let shown: String = name.chars().take(mill_model::limits::NAME_LENGTH_MAX).collect();
    let similar = closest(name, cluster.tokens.values().map(|token| token.name.to_string()));
    ApiError::new(Code::NotFound, format!("there is no token `{shown}`")).hint(match similar.first() {
        Some(similar) => format!("did you mean `{similar}`?"),
        None => "`mill token list` lists the tokens".to_owned(),
    })
}
