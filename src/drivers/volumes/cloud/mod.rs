//! The real [`Cloud`]: requests, pages and actions, which work alike at all providers. Each provider is one file that knows its
//! paths and shapes.

mod digitalocean;
mod hetzner;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use mill_drivers_pki::trust::machine_tls;
use mill_drivers_storage::cloud::{Account, Change, Cloud, CloudError, VolumeListing};
use mill_model::cloud::{ProviderName, Server, ServerListing};
use mill_model::limits::{PROVIDER_ANSWER_BYTES_MAX, PROVIDER_PAGES_MAX};
use mill_model::{Bytes, Timings};
use reqwest::header::HeaderMap;
use reqwest::{Client, Method, StatusCode};
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// Devices of volumes have their links here. A volume with another path might be the node's own disk.
const DEVICES: &str = "/dev/disk/by-id/";

/// The paths and shapes of one provider.
struct Dialect {
    endpoint: &'static str,
    /// Its word for servers, in paths and in lists.
    servers: &'static str,
    /// The queries that together list all servers.
    server_filters: &'static [&'static str],
    page_size: u32,
    /// JSON pointer to a value that isn't null if another page follows.
    next_page: &'static str,
    /// JSON pointer to the text of a refusal.
    message: &'static str,
    /// The statuses of an action that goes on, and of one that has succeeded.
    statuses: [&'static str; 2],
    server: fn(&Value) -> Option<ServerListing>,
    volume: fn(&Value) -> Option<VolumeListing>,
    /// Body that creates a volume of this name and so many GiB in a region.
    creation: fn(&str, u64, &str) -> Value,
    /// Path and body that begin an action. `None` for a change that is none.
    action: fn(&VolumeListing, Change) -> Option<(String, Value)>,
    /// Path of the action with this id.
    action_path: fn(&VolumeListing, u64) -> String,
}

#[derive(Debug, Clone)]
pub struct HttpCloud {
    timings: Arc<Timings>,
    client: Arc<OnceLock<Client>>,
}

impl HttpCloud {
    pub fn new(timings: Arc<Timings>) -> Self {
        Self { timings, client: Arc::default() }
    }

    fn client(&self, url: &str) -> Result<Client, reqwest::Error> {
        let builder = || {
            Client::builder()
                .user_agent(concat!("mill/", env!("CARGO_PKG_VERSION")))
                .timeout(self.timings.provider_deadline)
                .redirect(reqwest::redirect::Policy::none())
                .tls_backend_preconfigured(machine_tls())
        };
        match self.client.get() {
            // A proxy would read the token.
            _ if !url.starts_with("https:") => builder().no_proxy().build(),
            Some(client) => Ok(client.clone()),
            None => builder().build().map(|client| self.client.get_or_init(|| client).clone()),
        }
    }

    async fn send(
        &self,
        account: &Account,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, CloudError> {
        let (dialect, unreachable) =
            (dialect(account), |error: reqwest::Error| CloudError::Unreachable(error.without_url()));
        let url = format!(
            "{}{path}",
            account.endpoint.as_deref().unwrap_or(dialect.endpoint).trim_end_matches('/')
        );
        let request =
            self.client(&url).map_err(unreachable)?.request(method, url).bearer_auth(account.token.expose());
        let request = body.iter().fold(request, reqwest::RequestBuilder::json);
        let (mut answer, mut bytes) = (request.send().await.map_err(unreachable)?, vec![]);
        while let Some(chunk) = answer.chunk().await.map_err(unreachable)? {
            bytes.extend(chunk);
            if bytes.len() > PROVIDER_ANSWER_BYTES_MAX {
                return Err(CloudError::Malformed);
            }
        }
        let (status, value) = (answer.status(), serde_json::from_slice::<Value>(&bytes).unwrap_or_default());
        if status.is_success() {
            return Ok(value);
        }
        let message = value.pointer(dialect.message).and_then(Value::as_str);
        // A proxy's own 404 doesn't say that a volume is gone.
        if message.is_none() && status == StatusCode::NOT_FOUND {
            return Err(CloudError::Malformed);
        }
        let message =
            message.or(status.canonical_reason()).unwrap_or_default().replace(account.token.expose(), "…");
        let retry_after = pause(answer.headers()).filter(|_| status == StatusCode::TOO_MANY_REQUESTS);
        Err(CloudError::Refused { status: status.as_u16(), message, retry_after })
    }

    async fn list(&self, account: &Account, kind: &str, filter: &str) -> Result<Vec<Value>, CloudError> {
        let (dialect, mut all) = (dialect(account), vec![]);
        for page in 1..=PROVIDER_PAGES_MAX {
            let path = format!("/{kind}?page={page}&per_page={}{filter}", dialect.page_size);
            let answer = self.send(account, Method::GET, &path, None).await?;
            all.extend(answer[kind].as_array().ok_or(CloudError::Malformed)?.iter().cloned());
            if answer.pointer(dialect.next_page).is_none_or(Value::is_null) {
                return Ok(all);
            }
        }
        Err(CloudError::Malformed)
    }

    /// Waits for the end of an action.
    async fn follow(
        &self,
        account: &Account,
        volume: &VolumeListing,
        mut action: Value,
    ) -> Result<(), CloudError> {
        let (dialect, limit, begun) =
            (dialect(account), self.timings.provider_action_deadline, Instant::now());
        let [running, done] = dialect.statuses;
        loop {
            match action["status"].as_str().ok_or(CloudError::Malformed)? {
                status if status == done => return Ok(()),
                status if status != running => {
                    let message = action["error"]["message"].as_str().unwrap_or(status).to_owned();
                    return Err(CloudError::ActionFailed { message });
                }
                _ if begun.elapsed() >= limit => {
                    return Err(CloudError::ActionPending { seconds: limit.as_secs() });
                }
                _ => sleep(self.timings.provider_poll).await,
            }
            let path = (dialect.action_path)(volume, action["id"].as_u64().ok_or(CloudError::Malformed)?);
            action = self.send(account, Method::GET, &path, None).await?["action"].clone();
        }
    }
}

#[async_trait]
impl Cloud for HttpCloud {
    async fn servers(&self, account: &Account) -> Result<Vec<ServerListing>, CloudError> {
        let mut all = vec![];
        for filter in dialect(account).server_filters {
            all.extend(self.list(account, dialect(account).servers, filter).await?);
        }
        // A server that two lists have would match its node twice, which counts as no match.
        all.sort_by_key(|server| server["id"].as_u64());
        all.dedup_by_key(|server| server["id"].as_u64());
        all.iter().map(|server| (dialect(account).server)(server).ok_or(CloudError::Malformed)).collect()
    }

    async fn volumes(&self, account: &Account, name: Option<&str>) -> Result<Vec<VolumeListing>, CloudError> {
        let all = self
            .list(account, "volumes", &name.map(|name| format!("&name={name}")).unwrap_or_default())
            .await?;
        let asked = all.iter().filter(|it| name.is_none_or(|name| it["name"] == name));
        asked.map(|volume| read_volume(account, volume)).collect()
    }

    async fn volume(&self, account: &Account, id: &str) -> Result<Option<VolumeListing>, CloudError> {
        match self.send(account, Method::GET, &format!("/volumes/{id}"), None).await {
            Err(CloudError::Refused { status: 404, .. }) => Ok(None),
            answer => Some(read_volume(account, &answer?["volume"])?)
                .filter(|it| it.id == id)
                .ok_or(CloudError::Malformed)
                .map(Some),
        }
    }

    async fn create(
        &self,
        account: &Account,
        name: &str,
        size: Bytes,
        near: &Server,
    ) -> Result<VolumeListing, CloudError> {
        let body = (dialect(account).creation)(name, size.0 >> 30, &near.region);
        let answer = self.send(account, Method::POST, "/volumes", Some(body)).await?;
        let volume = read_volume(account, &answer["volume"])?;
        if !answer["action"].is_null() {
            self.follow(account, &volume, answer["action"].clone()).await?;
        }
        Ok(volume)
    }

    async fn change(
        &self,
        account: &Account,
        volume: &VolumeListing,
        change: Change,
    ) -> Result<(), CloudError> {
        let Some((path, body)) = (dialect(account).action)(volume, change) else {
            return self
                .send(account, Method::DELETE, &format!("/volumes/{}", volume.id), None)
                .await
                .map(drop);
        };
        let action = self.send(account, Method::POST, &path, Some(body)).await?["action"].clone();
        self.follow(account, volume, action).await
    }
}

const fn dialect(account: &Account) -> &'static Dialect {
    match account.provider {
        ProviderName::DigitalOcean => &digitalocean::DIALECT,
        ProviderName::Hetzner => &hetzner::DIALECT,
    }
}

fn read_volume(account: &Account, value: &Value) -> Result<VolumeListing, CloudError> {
    let is_word =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let is_sound =
        |it: &VolumeListing| is_word(&it.id) && it.device.strip_prefix(DEVICES).is_some_and(is_word);
    (dialect(account).volume)(value).filter(is_sound).ok_or(CloudError::Malformed)
}

/// The pause that a rate limit asks for: in seconds, else until a Unix time.
fn pause(headers: &HeaderMap) -> Option<Duration> {
    let seconds = |name: &str| Some(Duration::from_secs(headers.get(name)?.to_str().ok()?.parse().ok()?));
    seconds("retry-after")
        .or_else(|| seconds("ratelimit-reset")?.checked_sub(SystemTime::UNIX_EPOCH.elapsed().ok()?))
}

fn text(value: &Value, pointer: &str) -> Option<String> {
    value.pointer(pointer)?.as_str().map(str::to_owned)
}

fn gibibytes(value: &Value) -> Option<Bytes> {
    value.as_u64()?.checked_mul(1 << 30).map(Bytes)
}
