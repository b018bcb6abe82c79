//! Runs BIND on an address of the scenario, with one zone that takes signed updates.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use super::tool::Tool;
use super::world::SETTLES_WITHIN;
use super::{Context as _, Failed, PollResult, until};

/// Debian's `AppArmor` profile lets BIND use this directory. The scenario mounts its own there.
const DIRECTORY: &str = "/var/cache/bind";

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The names below `eu` are aliases of a name in another zone. All others have the loopback address.
const RECORDS: &str = "$TTL 60
@ SOA localhost. root.localhost. 1 60 60 600 60
@ NS localhost.
@ A 127.0.0.1
* A 127.0.0.1
staging A 127.0.0.1
*.eu CNAME elsewhere.invalid.
";

/// A running name server, which ends when it is dropped.
pub struct NameServer {
    process: Child,
    pub address: SocketAddr,
    /// The output of `tsig-keygen`.
    pub key: String,
    log: PathBuf,
}

impl NameServer {
    pub fn start(folder: &Path, zone: &str, at: IpAddr) -> Result<Self, Failed> {
        Tool::new("mount").args(["-t", "tmpfs", "bind", DIRECTORY]).run()?;
        let key = Tool::new("tsig-keygen").args(["mill"]).run()?;
        let config = format!(
            r#"{key}
controls {{}};
options {{
    directory "{DIRECTORY}";
    listen-on {{ {at}; }};
    listen-on-v6 {{ none; }};
    pid-file none;
    session-keyfile none;
    recursion no;
    notify no;
    dnssec-validation no;
}};
zone "{zone}" {{ type primary; file "zone"; update-policy {{ grant mill zonesub TXT A AAAA; }}; }};
"#
        );
        for (name, text) in [("zone", RECORDS), ("named.conf", &config)] {
            fs::write(Path::new(DIRECTORY).join(name), text).or_fail("BIND's files")?;
        }

        let log = folder.join("named.log");
        let process = Command::new("named")
            .args(["-g", "-c", &format!("{DIRECTORY}/named.conf")])
            .stdin(Stdio::null())
            .stderr(fs::File::create(&log).or_fail("BIND's log")?)
            .spawn()
            .or_fail("can't run named (`cargo xtask install`)")?;
        let server = Self { process, address: SocketAddr::new(at, 53), key, log };
        server.wait_for_log("all zones loaded")?;
        Ok(server)
    }

    /// Returns the A records of a name.
    pub fn resolve(&self, name: &str) -> Result<BTreeSet<IpAddr>, Failed> {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(name).or_fail(name)?, RecordType::A));
        let socket = UdpSocket::bind((self.address.ip(), 0)).or_fail("a UDP socket")?;
        socket.set_read_timeout(Some(ANSWER_WITHIN)).or_fail("a UDP socket")?;
        socket.send_to(&query.to_vec().or_fail(name)?, self.address).or_fail("a DNS query")?;

        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).or_fail("a DNS response")?;
        let response = Message::from_vec(&buffer[..length]).or_fail("a DNS response")?;
        Ok(response.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
    }

    pub fn wait_for_log(&self, text: &str) -> Result<(), Failed> {
        until(&format!("BIND logs `{text}`"), SETTLES_WITHIN, || {
            let log = fs::read_to_string(&self.log).or_fail("BIND's log")?;
            Ok(PollResult::at(log.contains(text), log))
        })
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
