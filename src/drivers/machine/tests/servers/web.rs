//! A small HTTP server that answers what a test says, over TLS if it has a certificate.

use std::sync::{Arc, Mutex};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Answers a request, given its first line and its credentials: status with headers, and body.
type Answers = Arc<dyn Fn(&str, Option<&str>) -> (String, String) + Send + Sync>;

/// See the module's header. Ends with the test.
pub(crate) struct Web {
    pub(crate) port: u16,
    asked: Arc<Mutex<Vec<String>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Web {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Web {
    pub(crate) async fn start(
        address: &str,
        tls: Option<&Certificate>,
        answers: impl Fn(&str, Option<&str>) -> (String, String) + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let asked = Arc::new(Mutex::new(vec![]));
        let (noted, tls, answers) = (Arc::clone(&asked), tls.map(Certificate::acceptor), Arc::new(answers));
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (noted, tls, answers) =
                    (Arc::clone(&noted), tls.clone(), Arc::clone(&answers) as Answers);
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => {
                            // A client that doesn't trust it goes away.
                            if let Ok(stream) = tls.accept(stream).await {
                                serve(stream, &noted, &answers).await;
                            }
                        }
                        None => serve(stream, &noted, &answers).await,
                    }
                });
            }
        });
        Self { port, asked, task }
    }

    /// Returns the requests since the last call, with their credentials.
    pub(crate) fn asked(&self) -> Vec<String> {
        std::mem::take(&mut self.asked.lock().unwrap())
    }
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    asked: &Mutex<Vec<String>>,
    answers: &Answers,
) {
    let mut bytes = vec![];
    while !bytes.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            // The beginning of TLS isn't HTTP.
            Ok(0x16) if bytes.is_empty() => return,
            Ok(byte) => bytes.push(byte),
            Err(_) => return,
        }
    }
    let text = String::from_utf8(bytes).unwrap();
    let line = text.lines().next().unwrap().to_owned();
    let authorization = text.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        name.eq_ignore_ascii_case("authorization").then_some(value)
    });
    asked.lock().unwrap().push(format!("{line} {}", authorization.unwrap_or("-")));
    let (head, body) = answers(&line, authorization);
    let body = if line.starts_with("HEAD") { String::new() } else { body };
    let answer =
        format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    drop(stream.write_all(answer.as_bytes()).await);
    drop(stream.shutdown().await);
}

fn ca(names: Vec<String>) -> CertificateParams {
    let mut params = CertificateParams::new(names).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// A server's certificate, as PEM.
pub(crate) struct Certificate {
    pub(crate) certificate: String,
    /// Certificate of the CA, which a client has to trust.
    pub(crate) authority: String,
    pub(crate) key: KeyPair,
}

impl Certificate {
    /// One for `name`, signed by a CA of its own.
    pub(crate) fn signed(name: &str) -> Self {
        let authority = CertifiedIssuer::self_signed(ca(vec![]), KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let certificate = certificate.signed_by(&key, &authority).unwrap().pem();
        Self { certificate, authority: authority.pem(), key }
    }

    /// One for `name`, signed by itself and marked as a CA's, as `openssl req -x509` makes it.
    pub(crate) fn self_signed(name: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let certificate = ca(vec![name.to_owned()]).self_signed(&key).unwrap().pem();
        Self { authority: certificate.clone(), certificate, key }
    }

    fn acceptor(&self) -> TlsAcceptor {
        // Refused if it was there already.
        mill_local::tls::install_provider();
        let der = CertificateDer::from_pem_slice(self.certificate.as_bytes()).unwrap();
        let key = PrivateKeyDer::try_from(self.key.serialize_der()).unwrap();
        let config = ServerConfig::builder_with_provider(mill_local::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![der], key)
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    }
}
