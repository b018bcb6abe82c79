//! Connects to an SFTP server again after its connection was lost, so that a short outage fails no backup and no restore.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::Files;
use super::sftp::Sftp;

/// Time that ssh gets to exit after a failed request. It closes its streams first.
const EXIT_TIME: Duration = Duration::from_millis(500);

type Connect = Box<dyn Fn() -> io::Result<Sftp> + Send + Sync>;

pub(super) struct ReconnectingSftp {
    connect: Connect,
    current: Mutex<Arc<Sftp>>,
}

impl ReconnectingSftp {
    /// The first connection isn't repeated, because a wrong key or address is its likely problem.
    pub(super) fn new(connect: Connect) -> io::Result<Self> {
        Ok(Self { current: Mutex::new(Arc::new(connect()?)), connect })
    }

    fn connection(&self) -> io::Result<Arc<Sftp>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.ends_within(Duration::ZERO) {
            *current = Arc::new((self.connect)()?);
        }
        Ok(Arc::clone(&current))
    }

    /// Makes one attempt, and marks its error as temporary if the connection is lost.
    fn request<T>(&self, work: impl FnOnce(&Sftp) -> io::Result<T>) -> io::Result<T> {
        let temporary = |error| io::Error::new(io::ErrorKind::Interrupted, error);
        let sftp = self.connection().map_err(temporary)?;
        work(&sftp).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => error,
            _ if sftp.ends_within(EXIT_TIME) => temporary(error),
            _ => error,
        })
    }
}

impl Files for ReconnectingSftp {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.request(|sftp| sftp.list(directory))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.request(|sftp| sftp.read(path, range))
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.request(|sftp| sftp.write(path, content))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.request(|sftp| sftp.remove(path))
    }

    fn create(&self) -> io::Result<()> {
        self.request(Sftp::create)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use mill_model::Timings;
    use tokio::process::Command;

    use super::*;
    use crate::files::RetryingFiles;

    #[test]
    fn write_outlasts_a_lost_connection_and_a_refused_one() {
        const SERVERS: [&str; 3] = [
            "exec /usr/lib/openssh/sftp-server < <(dd bs=1 count=2000 status=none)",
            "exit 255",
            "exec /usr/lib/openssh/sftp-server",
        ];
        let store = tempfile::tempdir().unwrap();
        let root = store.path().to_str().unwrap().to_owned();
        let connections = AtomicU32::new(0);
        let connect = move || {
            let mut server = Command::new("bash");
            server.args(["-c", SERVERS[connections.fetch_add(1, Ordering::Relaxed) as usize]]);
            Sftp::over(server, root.clone(), &Timings::default())
        };
        let files = RetryingFiles {
            files: Box::new(ReconnectingSftp::new(Box::new(connect)).unwrap()),
            retry_time: Duration::from_secs(60),
            is_read_only: false,
            watch: Arc::default(),
        };

        let content = Bytes::from(vec![7; 10_000]);
        files.write("data/pack", content.clone()).unwrap();
        assert_eq!(files.read("data/pack", None).unwrap(), content);
    }
}
