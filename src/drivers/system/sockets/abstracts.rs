//! Abstract Unix sockets that take connections or datagrams, by `/proc/net/unix` (proc_net_unix(5)).

use std::fmt;
use std::fs;

use super::proc::{ProcSockets, off_thread};
use super::{SocketHolder, SocketsError};

const TABLE: &str = "net/unix";

/// The flag of a socket that listens (`__SO_ACCEPTCON` in linux/net.h).
const LISTENS: u32 = 1 << 16;
/// `SOCK_DGRAM`: a bound socket receives without listening.
const DATAGRAM: u32 = 2;
/// The kernel gives a socket that binds no name one of so many hexadecimal digits (unix(7), "Autobind feature"). Clients
/// do that to get an answer.
const AUTOBIND_DIGITS: usize = 5;

/// A program that can be reached at an abstract name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbstractListener {
    /// The name, with `@` for its first byte.
    pub name: String,
    /// A process that holds the socket; `None`: it can't be found.
    pub process: Option<SocketHolder>,
}

impl fmt::Display for AbstractListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.process {
            Some(SocketHolder { name, pid, .. }) => {
                write!(f, "`{}` of process `{name}` (pid {pid})", self.name)
            }
            None => write!(f, "`{}`", self.name),
        }
    }
}

impl ProcSockets {
    pub(super) async fn read_abstract_listeners(&self) -> Result<Vec<AbstractListener>, SocketsError> {
        let this = self.clone();
        off_thread(move || {
            let path = this.proc().join(TABLE);
            let read = |source| SocketsError::Read { path: path.display().to_string(), source };
            // Names are bytes.
            let table = fs::read(&path).map_err(read)?;
            let rows: Vec<(u64, String)> = String::from_utf8_lossy(&table).lines().filter_map(row).collect();
            let links = this.links(rows.iter().map(|(inode, _)| *inode).collect());
            let listener = |(inode, name)| AbstractListener {
                name,
                process: links.get(&inode).and_then(|link| this.process(link)),
            };
            Ok(rows.into_iter().map(listener).collect())
        })
        .await
    }
}

/// The inode and the name of a socket that can be reached at an abstract name. The columns are an address, a count of
/// references, the protocol, flags, the type, the state, the inode, and the path.
fn row(line: &str) -> Option<(u64, String)> {
    let mut fields = line.split(' ');
    let number = |text: &str| u32::from_str_radix(text, 16).ok();
    let (flags, kind) = (number(fields.nth(3)?)?, number(fields.next()?)?);
    let rest = line.split_once(" @")?;
    let inode = rest.0.split_whitespace().last()?.parse().ok()?;
    let is_unnamed = rest.1.len() == AUTOBIND_DIGITS && rest.1.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_reachable = flags & LISTENS != 0 || kind == DATAGRAM && !is_unnamed;
    is_reachable.then(|| (inode, format!("@{}", rest.1)))
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram, UnixListener, UnixStream};

    use super::*;

    #[test]
    fn listeners_and_named_datagram_sockets_are_told_from_connections_and_paths() {
        let table = "\
Num       RefCount Protocol Flags    Type St Inode Path
0000000000000000: 00000002 00000000 00010000 0001 01 16978 @ISCSIADM_ABSTRACT_NAMESPACE
0000000000000000: 00000002 00000000 00010000 0005 01   812 @udev control
0000000000000000: 00000003 00000000 00000000 0001 03 16979 @ISCSIADM_ABSTRACT_NAMESPACE
0000000000000000: 00000002 00000000 00000000 0002 01 20001 @journal
0000000000000000: 00000002 00000000 00000000 0002 01 20002 @00a3f
0000000000000000: 00000002 00000000 00010000 0001 01 20003 /run/at @sign.sock
0000000000000000: 00000002 00000000 00000000 0001 01 20004
";
        let found: Vec<(u64, String)> = table.lines().filter_map(row).collect();
        let wanted = [(16978, "@ISCSIADM_ABSTRACT_NAMESPACE"), (812, "@udev control"), (20001, "@journal")];
        assert_eq!(found, wanted.map(|(inode, name)| (inode, name.to_owned())));
    }

    #[tokio::test]
    async fn abstract_listeners_are_found_with_their_process() {
        let name = |kind: &str| format!("mill-test-{kind}-{}", std::process::id());
        let address = |kind: &str| SocketAddr::from_abstract_name(name(kind)).unwrap();
        let _listener = UnixListener::bind_addr(&address("stream")).unwrap();
        let _client = UnixStream::connect_addr(&address("stream")).unwrap();
        let _datagrams = UnixDatagram::bind_addr(&address("datagram")).unwrap();
        let found = ProcSockets::default().read_abstract_listeners().await.unwrap();
        for kind in ["stream", "datagram"] {
            let wanted = format!("@{}", name(kind));
            let ours: Vec<_> = found.iter().filter(|listener| listener.name == wanted).collect();
            assert_eq!(ours.len(), 1, "{found:?}");
            assert_eq!(ours[0].process.as_ref().unwrap().pid, std::process::id());
        }
    }
}
