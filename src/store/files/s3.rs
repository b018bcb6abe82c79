//! A repository in a bucket of S3, or of a server with its API. The bucket is named in the path, which all of them take.

use std::io;
use std::ops::Range;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use md5::{Digest as _, Md5};
use mill_drivers_storage::store::S3Login;
use mill_drivers_system::error_chain;
use mill_model::Timings;
use reqwest::header::{HeaderValue, RANGE};
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};
use tokio::runtime::Runtime;

use super::Files;

/// The start tag of a listing as Amazon writes it. Google and others use other namespaces, which the parser would refuse.
const LISTING_TAG: &str = r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#;

pub(crate) struct S3 {
    endpoint: Url,
    /// It is replaced when the server names another region.
    bucket: RwLock<Bucket>,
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
        mill_local::tls::install_provider();
        let endpoint: Url = endpoint.parse().map_err(io::Error::other)?;
        let client = Client::builder()
            .connect_timeout(timings.api_connect_deadline)
            .timeout(timings.store_stalled_after / 2);
        let bucket = Bucket::new(endpoint.clone(), UrlStyle::Path, bucket, login.region.clone());
        Ok(Self {
            endpoint,
            bucket: RwLock::new(bucket.map_err(io::Error::other)?),
            prefix,
            credentials: Credentials::new(&login.key_id, &login.secret),
            validity: timings.store_stalled_after,
            client: client.redirect(reqwest::redirect::Policy::none()).build().map_err(io::Error::other)?,
            runtime: super::runtime()?,
        })
    }

    /// Sends a request, and once more if the server names another region for the bucket.
    fn send(&self, request: impl Fn(&Bucket) -> RequestBuilder) -> io::Result<Bytes> {
        let bucket = self.bucket.read().unwrap_or_else(PoisonError::into_inner).clone();
        let mut answer = self.exchange(request(&bucket))?;
        if let Some(region) = answer.region().filter(|region| region != bucket.region()) {
            let endpoint = in_region(&self.endpoint, &region);
            let moved = Bucket::new(endpoint, UrlStyle::Path, bucket.name().to_owned(), region);
            let moved = moved.map_err(io::Error::other)?;
            answer = self.exchange(request(&moved))?;
            *self.bucket.write().unwrap_or_else(PoisonError::into_inner) = moved;
        }
        answer.into_body()
    }

    fn exchange(&self, request: RequestBuilder) -> io::Result<Answer> {
        let answer = self.runtime.block_on(async {
            let answer = request.send().await?;
            let named_region = answer.headers().get("x-amz-bucket-region").cloned();
            Ok(Answer { status: answer.status(), named_region, body: answer.bytes().await? })
        });
        // The URL has the signature.
        answer.map_err(|error: reqwest::Error| {
            io::Error::new(io::ErrorKind::Interrupted, error_chain(&error.without_url()))
        })
    }
}

struct Answer {
    status: StatusCode,
    named_region: Option<HeaderValue>,
    body: Bytes,
}

impl Answer {
    /// The bucket's region, if the server has redirected or refused the request and names one.
    fn region(&self) -> Option<String> {
        if !self.status.is_redirection()
            && !matches!(self.status, StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN)
        {
            return None;
        }
        let text = String::from_utf8_lossy(&self.body);
        let named = self.named_region.as_ref().and_then(|region| region.to_str().ok());
        let region = named.unwrap_or_else(|| element(&text, "Region"));
        is_region(region).then(|| region.to_owned())
    }

    fn into_body(self) -> io::Result<Bytes> {
        let Self { status, body, .. } = self;
        if status.is_success() {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body);
        let code = element(&text, "Code");
        let kind = match status {
            StatusCode::NOT_FOUND if code == "NoSuchKey" => io::ErrorKind::NotFound,
            // A proxy without a backend. The file may be the newest backup.
            StatusCode::NOT_FOUND if code.is_empty() => io::ErrorKind::Interrupted,
            StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED => io::ErrorKind::PermissionDenied,
            StatusCode::TOO_MANY_REQUESTS => io::ErrorKind::Interrupted,
            _ if status.is_server_error() || code == "RequestTimeout" => io::ErrorKind::Interrupted,
            _ => io::ErrorKind::Other,
        };
        let details = [code, element(&text, "Message")].into_iter().filter(|detail| !detail.is_empty());
        Err(io::Error::new(kind, details.fold(status.to_string(), |all, detail| format!("{all}: {detail}"))))
    }
}

/// A region becomes part of a host name, so it may have no dot.
fn is_region(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Amazon serves a bucket only at the endpoint of its region. Other servers have one endpoint.
fn in_region(endpoint: &Url, region: &str) -> Url {
    let mut regional = endpoint.clone();
    let is_amazon = |host: &str| host.starts_with("s3") && host.ends_with(".amazonaws.com");
    if endpoint.host_str().is_some_and(is_amazon) {
        // A host that can't be set leaves the endpoint as it was.
        let _ = regional.set_host(Some(&format!("s3.{region}.amazonaws.com")));
    }
    regional
}

fn with_amazon_namespace(listing: &str) -> String {
    let content = listing.split_once("<ListBucketResult").and_then(|(_, rest)| rest.split_once('>'));
    content.map_or_else(|| listing.to_owned(), |(_, content)| format!("{LISTING_TAG}{content}"))
}

/// The text of an element of an error's XML.
fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    xml.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default()
}

impl Files for S3 {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut found, mut token) = (vec![], None::<String>);
        loop {
            let page = self.send(|bucket| {
                let mut action = bucket.list_objects_v2(Some(&self.credentials));
                action.with_prefix(format!("{}{directory}/", self.prefix));
                // Else slashes in the names may come escaped.
                action.query_mut().remove("encoding-type");
                token.iter().for_each(|token| action.with_continuation_token(token.as_str()));
                self.client.get(action.sign(self.validity))
            })?;
            let page = with_amazon_namespace(&String::from_utf8_lossy(&page));
            let page = ListObjectsV2::parse_response(&page).map_err(io::Error::other)?;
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
        self.send(|bucket| {
            let request =
                self.client.get(bucket.get_object(Some(&self.credentials), &key).sign(self.validity));
            match &range {
                Some(range) => {
                    request.header(RANGE, format!("bytes={}-{}", range.start, range.end.saturating_sub(1)))
                }
                None => request,
            }
        })
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        let key = format!("{}{path}", self.prefix);
        // The server checks it. A bucket with Object Lock takes no upload without one.
        let checksum = BASE64.encode(Md5::digest(&content));
        let put = |bucket: &Bucket| {
            let mut action = bucket.put_object(Some(&self.credentials), &key);
            action.headers_mut().insert("content-md5", checksum.as_str());
            self.client.put(action.sign(self.validity)).header("content-md5", &checksum).body(content.clone())
        };
        self.send(put).map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let key = format!("{}{path}", self.prefix);
        let delete = |bucket: &Bucket| {
            self.client.delete(bucket.delete_object(Some(&self.credentials), &key).sign(self.validity))
        };
        self.send(delete).map(drop)
    }

    /// A bucket has no directories, and is the operator's to create.
    fn create(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_amazon_has_an_endpoint_for_each_region() {
        let moved = |endpoint: &str| in_region(&endpoint.parse().unwrap(), "eu-west-1").to_string();
        assert_eq!(moved("https://s3.amazonaws.com"), "https://s3.eu-west-1.amazonaws.com/");
        assert_eq!(moved("http://minio.test:9000"), "http://minio.test:9000/");
    }
}
