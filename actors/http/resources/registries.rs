//! Adds, lists and removes the cluster's registry logins. A received password is sealed before it is written, and
//! never given out again.

use mill_actors::credentials::logins;
use mill_api::endpoint::EmptyAnswer;
use mill_api::registries::{self, RegistryInfo, SetRegistry};
use mill_api::{ApiError, Code};
use mill_fsm::{Command, RegistryLogin};
use mill_model::image::password_life;
use mill_model::limits::{NAME_LENGTH_MAX, REGISTRY_PASSWORD_BYTES_MAX};
use mill_model::{RegistryHost, SecretBox};

use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(registries::LIST, list).serve(registries::SET, set).serve(registries::DELETE, forget);
}

/// Returns the data of a login that users may see.
pub(super) fn info(host: &RegistryHost, login: &RegistryLogin) -> RegistryInfo {
    RegistryInfo {
        host: host.clone(),
        user: login.user.clone(),
        set_at: login.set_at,
        set_by: login.set_by.clone(),
        expires_at: login.expires_at(),
    }
}

async fn list(Call { server, .. }: Call) -> Answer<Vec<RegistryInfo>> {
    Ok(server.cluster().registries.iter().map(|(host, login)| info(host, login)).collect())
}

async fn set(
    Call { server, caller, .. }: Call,
    SetRegistry { host, user, password }: SetRegistry,
) -> Answer<RegistryInfo> {
    let password = SecretBox::new(password.into_bytes());
    check(&user, password.expose())?;
    // Sealed anew each time: only this text can tell it to who asks again.
    let (set_at, set_by) = (server.now(), caller.name.clone());
    let expires_at = password_life(&user).map(|life| set_at.after(life));
    let told = RegistryInfo { host: host.clone(), user: user.clone(), set_at, set_by, expires_at };
    let caller = caller.answering(&told);
    let mut sealed = vec![];
    let command = || {
        sealed = server.backend.drivers().seal.seal(&logins::label(&host), &password).map_err(|error| {
            ApiError::new(Code::Unavailable, "the password can't be encrypted")
                .because(error.to_string())
                .hint("check that `keys/cluster.key` in the node's data directory wasn't modified")
        })?;
        let (host, user, by) = (host.clone(), user.clone(), caller.name.clone());
        Ok(Command::SetRegistry { host, user, sealed: sealed.clone(), by })
    };
    server.propose_sealed(&caller, command).await?;
    server
        .readable(|cluster| cluster.registries.get(&host).is_some_and(|login| login.sealed == sealed))
        .await?;
    Ok(told)
}

/// Checks that HTTP's basic authentication can carry the user and the password (RFC 7617 §2). A password may have several
/// lines, though the RFC forbids it: Google's is a JSON file.
fn check(user: &str, password: &[u8]) -> Result<(), ApiError> {
    let bad = |what: &str, why: String| {
        Err(ApiError::new(Code::BadRequest, format!("the {what} can't be used"))
            .because(why)
            .hint("is it the right one?"))
    };
    let most = 8 * NAME_LENGTH_MAX;
    match () {
        () if user.is_empty() || user.len() > most => {
            bad("user", format!("it must be 1 to {most} bytes long"))
        }
        () if user.contains(':') || user.chars().any(char::is_control) => {
            bad("user", "it has a colon or a control character".to_owned())
        }
        () if password.is_empty() || password.len() > REGISTRY_PASSWORD_BYTES_MAX => {
            bad("password", format!("it must be 1 to {REGISTRY_PASSWORD_BYTES_MAX} bytes long"))
        }
        () if password.iter().any(|byte| byte.is_ascii_control() && !b"\t\r\n".contains(byte)) => {
            bad("password", "it has a control character".to_owned())
        }
        () => Ok(()),
    }
}

async fn forget(Call { server, caller, .. }: Call, host: RegistryHost) -> Answer<EmptyAnswer> {
    let command = Command::DeleteRegistry { host: host.clone() };
    let caller = caller.answering(&EmptyAnswer {});
    server.write(&caller, command, |cluster, _| !cluster.registries.contains_key(&host)).await?;
    Ok(EmptyAnswer {})
}
