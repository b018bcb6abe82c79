//! Debian's docker-registry with a password file.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::web::Certificate;

/// The password of its user `ann`.
pub(crate) const PASSWORD: &str = "hunter2-5000";
/// `PASSWORD`, as htpasswd(1) writes it with bcrypt.
const HTPASSWD: &str = "ann:$2y$05$abcdefghijklmnopqrstuu6eBJreeWWI7.HKZAbcJlWinHP6Zdmky\n";

/// See the module's header. Ends with the test.
pub(crate) struct DockerRegistry {
    pub(crate) port: u16,
    child: Child,
    _dir: tempfile::TempDir,
}

impl Drop for DockerRegistry {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl DockerRegistry {
    /// Starts one at a free port of this address, with TLS if it has a certificate.
    pub(crate) fn start(address: &str, tls: Option<&Certificate>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = std::net::TcpListener::bind((address, 0)).unwrap().local_addr().unwrap().port();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let tls = tls.map(|tls| {
            let (certificate, key) =
                (file("tls.pem", &tls.certificate), file("key.pem", &tls.key.serialize_pem()));
            format!(", tls: {{certificate: \"{certificate}\", key: \"{key}\"}}")
        });
        let config = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: \"{}\"}}}}\n\
             http: {{addr: \"{address}:{port}\"{}}}\nauth: {{htpasswd: {{realm: test, path: \"{}\"}}}}\n",
            dir.path().join("storage").display(),
            tls.unwrap_or_default(),
            file("htpasswd", HTPASSWD)
        );
        let child = Command::new("docker-registry")
            .arg("serve")
            .arg(file("config.yml", &config))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("docker-registry is installed");
        let registry = Self { port, child, _dir: dir };
        let end = Instant::now() + Duration::from_secs(20);
        while TcpStream::connect((address, port)).is_err() {
            assert!(Instant::now() < end, "the registry doesn't listen on {port}");
            std::thread::yield_now();
        }
        registry
    }
}
