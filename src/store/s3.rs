//! A repository in a bucket of S3, or of a server with its API. The bucket is named in the path, which all of them take.

use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use mill_drivers::error_chain;
use mill_drivers::store::S3Login;
use mill_model::Timings;
use reqwest::header::RANGE;
use reqwest::{Client, RequestBuilder, StatusCode};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};
use tokio::runtime::Runtime;

use crate::backend::Files;

pub(crate) struct S3 {
    bucket: Bucket,
    prefix: String,
    credentials: Credentials,
    /// Time for which a signed request is good.
    validity: Duration,
    client: Client,
    runtime: Runtime,
}

impl S3 {
    pub(crate) fn new(
        endpoint: &str,
        bucket: String,
        prefix: String,
        login: &S3Login,
        timings: &Timings,
    ) -> io::Result<Self> {
        // The process may have installed one; then that is used.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let endpoint = endpoint.parse().map_err(io::Error::other)?;
        let client = Client::builder()
            .connect_timeout(timings.api_connect_deadline)
            .timeout(timings.store_stalled_after / 2);
        Ok(Self {
            bucket: Bucket::new(endpoint, UrlStyle::Path, bucket, login.region.clone())
                .map_err(io::Error::other)?,
            prefix,
            credentials: Credentials::new(&login.key_id, &login.secret),
            validity: timings.store_stalled_after,
            client: client.redirect(reqwest::redirect::Policy::none()).build().map_err(io::Error::other)?,
            runtime: crate::runtime()?,
        })
    }

    fn send(&self, request: RequestBuilder) -> io::Result<Bytes> {
        // The URL has the signature.
        let broken = |error: reqwest::Error| {
            io::Error::new(io::ErrorKind::Interrupted, error_chain(&error.without_url()))
        };
        let (status, body) = self
            .runtime
            .block_on(async {
                let answer = request.send().await?;
                Ok((answer.status(), answer.bytes().await?))
            })
            .map_err(broken)?;
        if status.is_success() {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body);
        let (code, message) = (element(&text, "Code"), element(&text, "Message"));
        let kind = match status {
            StatusCode::NOT_FOUND if code != "NoSuchBucket" => io::ErrorKind::NotFound,
            _ if status.is_server_error()
                || status == StatusCode::TOO_MANY_REQUESTS
                || code == "RequestTimeout" =>
            {
                io::ErrorKind::Interrupted
            }
            _ => io::ErrorKind::Other,
        };
        Err(io::Error::new(kind, format!("{status}: {code}: {message}")))
    }
}

/// The text of an element of an error's XML.
fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    xml.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default()
}

impl Files for S3 {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut found, mut token) = (vec![], None::<String>);
        loop {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(format!("{}{directory}/", self.prefix));
            // Else slashes in the names may come escaped.
            action.query_mut().remove("encoding-type");
            token.into_iter().for_each(|token| action.with_continuation_token(token));
            let page = self.send(self.client.get(action.sign(self.validity)))?;
            let page =
                ListObjectsV2::parse_response(&String::from_utf8_lossy(&page)).map_err(io::Error::other)?;
            let name = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
            found.extend(
                page.contents.iter().map(|object| (name(&object.key), object.size.unwrap_or_default())),
            );
            token = page.next_continuation_token.filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(found);
            }
        }
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let key = format!("{}{path}", self.prefix);
        let request =
            self.client.get(self.bucket.get_object(Some(&self.credentials), &key).sign(self.validity));
        self.send(match range {
            Some(range) => {
                request.header(RANGE, format!("bytes={}-{}", range.start, range.end.saturating_sub(1)))
            }
            None => request,
        })
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        let key = format!("{}{path}", self.prefix);
        self.send(
            self.client
                .put(self.bucket.put_object(Some(&self.credentials), &key).sign(self.validity))
                .body(content),
        )
        .map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let key = format!("{}{path}", self.prefix);
        self.send(
            self.client.delete(self.bucket.delete_object(Some(&self.credentials), &key).sign(self.validity)),
        )
        .map(drop)
    }

    /// A bucket has no directories, and is the operator's to create.
    fn create(&self) -> io::Result<()> {
        Ok(())
    }
}
