//! Asks a credential helper for a login at a registry.
//!
//! A helper is a program called `docker-credential-NAME`, as Docker and podman use it. With the argument `get` it reads
//! the server from its input and writes `{"ServerURL": …, "Username": …, "Secret": …}`. It is asked whenever a registry
//! wants credentials, so that passwords that expire are renewed.

use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mill_model::image::DEFAULT_REGISTRY;
use mill_model::limits;
use mill_model::text::cut;
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::images::error::HelperError;
use crate::images::logins::{CredentialHelper, Login};

/// Name of Docker's registry in logins, a relic of its first API.
const DOCKER_SERVER: &str = "https://index.docker.io/v1/";

/// Answer of a helper that has no login for the server. Helpers say so on either output, and end with 1.
const NONE: &str = "credentials not found";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    username: String,
    secret: String,
}

/// Returns the helper's login for a registry. `None` if it has none.
pub(super) async fn login(
    helper: &CredentialHelper,
    registry: &str,
    patience: Duration,
) -> Result<Option<Login>, HelperError> {
    let program = helper.program();
    let server = if registry == DEFAULT_REGISTRY { DOCKER_SERVER } else { registry };
    let output = match tokio::time::timeout(patience, run(&program, server)).await {
        Ok(Ok(output)) => output,
        Ok(Err(source)) => return Err(HelperError::Unusable { program, source: Arc::new(source) }),
        Err(_) => return Err(HelperError::Silent { program, seconds: patience.as_secs() }),
    };
    if !output.status.success() {
        let words = [output.stdout, output.stderr].concat();
        let words = String::from_utf8_lossy(&words).trim().to_owned();
        return match words.contains(NONE) {
            true => Ok(None),
            false => Err(HelperError::Failed { program, words: cut(words, limits::SEEN_CHARS_MAX) }),
        };
    }
    match serde_json::from_slice::<Answer>(&output.stdout) {
        Ok(Answer { username, secret }) => Ok(Some(Login { user: username, password: secret })),
        // Its text isn't shown: there may be a password in it.
        Err(_) => Err(HelperError::Malformed { program }),
    }
}

async fn run(program: &str, server: &str) -> std::io::Result<Output> {
    let mut command = Command::new(program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // One that doesn't read it, because it serves one registry only, answers all the same.
        let _ = input.write_all(server.as_bytes()).await;
    }
    child.wait_with_output().await
}
