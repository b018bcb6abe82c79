//! Revokes a certificate by its own key (RFC 8555 §7.6).
//!
//! `instant-acme` revokes only by the account, and the cluster has another one by then.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, Limited};
use instant_acme::Problem;
use mill_model::limits::ACME_RESPONSE_BYTES_MAX;
use reqwest::{Client, Response};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::AcmeError;
use super::client::detail;

/// The reason `keyCompromise` (RFC 5280 §5.3.1).
const KEY_COMPROMISE: u8 = 1;

/// Requests after which a server that refuses each nonce counts as unreachable (§6.5).
const ATTEMPTS: usize = 5;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    new_nonce: String,
    revoke_cert: String,
}

pub(super) async fn revoke(
    client: &Client,
    directory: &str,
    chain: &str,
    key: &[u8],
) -> Result<(), AcmeError> {
    let unreachable = |error: reqwest::Error| AcmeError::Unreachable(error.into());
    let directory: Directory = body(client.get(directory).send().await.map_err(unreachable)?).await?;
    for _ in 0..ATTEMPTS {
        let answer = client.head(&directory.new_nonce).send().await.map_err(unreachable)?;
        let nonce =
            answer.headers().get("replay-nonce").and_then(|nonce| nonce.to_str().ok()).unwrap_or_default();
        let signed = sign(&directory.revoke_cert, nonce, chain, key);
        let signed = signed
            .ok_or_else(|| AcmeError::Refused("the certificate or its key can't be read".to_owned()))?;
        let request =
            client.post(&directory.revoke_cert).header(CONTENT_TYPE, "application/jose+json").body(signed);
        let answer = request.send().await.map_err(unreachable)?;
        let status = answer.status();
        if status.is_success() {
            return Ok(());
        }
        let problem: Problem = body(answer).await?;
        match problem.r#type.as_deref().and_then(|kind| kind.strip_prefix("urn:ietf:params:acme:error:")) {
            Some("alreadyRevoked") => return Ok(()),
            Some("badNonce") => {}
            kind if kind == Some("rateLimited") || status.is_server_error() => {
                return Err(AcmeError::Unreachable(detail(&problem).into()));
            }
            _ => return Err(AcmeError::Refused(detail(&problem))),
        }
    }
    Err(AcmeError::Deadline)
}

/// The request as a JWS (§6.2).
fn sign(url: &str, nonce: &str, chain: &str, key: &[u8]) -> Option<String> {
    let (random, key) = (SystemRandom::new(), PrivatePkcs8KeyDer::from_pem_slice(key).ok()?);
    let key =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.secret_pkcs8_der(), &random).ok()?;
    // An uncompressed point: one byte, then both coordinates (SEC 1 §2.3.3).
    let (x, y) = key.public_key().as_ref().get(1..)?.split_at_checked(32)?;
    let jwk = json!({ "kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y) });
    let certificate = BASE64.encode(CertificateDer::from_pem_slice(chain.as_bytes()).ok()?);
    let protected =
        BASE64.encode(json!({ "alg": "ES256", "jwk": jwk, "nonce": nonce, "url": url }).to_string());
    let payload = BASE64.encode(json!({ "certificate": certificate, "reason": KEY_COMPROMISE }).to_string());
    let signature = key.sign(&random, format!("{protected}.{payload}").as_bytes()).ok()?;
    Some(
        json!({ "protected": protected, "payload": payload, "signature": BASE64.encode(signature) })
            .to_string(),
    )
}

async fn body<T: DeserializeOwned>(answer: Response) -> Result<T, AcmeError> {
    let body = Limited::new(http::Response::from(answer).into_body(), ACME_RESPONSE_BYTES_MAX);
    let bytes = body.collect().await.map_err(AcmeError::Unreachable)?.to_bytes();
    serde_json::from_slice(&bytes).map_err(|error| AcmeError::Protocol(error.into()))
}
