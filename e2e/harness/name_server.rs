//! Runs BIND on the scenario's loopback address, with one zone that takes signed updates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::tool::Tool;
use super::world::SETTLES_WITHIN;
use super::{Context as _, Failed, PollResult, until};

/// Debian's `AppArmor` profile lets BIND use this directory. The scenario mounts its own there.
const DIRECTORY: &str = "/var/cache/bind";

/// Every name in the zone has the loopback address.
const RECORDS: &str = "$TTL 60
@ SOA localhost. root.localhost. 1 60 60 600 60
@ NS localhost.
@ A 127.0.0.1
* A 127.0.0.1
staging A 127.0.0.1
";

/// A running name server, which ends when it is dropped.
pub struct NameServer {
    process: Child,
    /// The output of `tsig-keygen`.
    pub key: String,
    log: PathBuf,
}

impl NameServer {
    pub const ADDRESS: &str = "127.0.0.1:53";

    pub fn start(folder: &Path, zone: &str) -> Result<Self, Failed> {
        Tool::new("mount").args(["-t", "tmpfs", "bind", DIRECTORY]).run()?;
        let key = Tool::new("tsig-keygen").args(["mill"]).run()?;
        let config = format!(
            r#"{key}
controls {{}};
options {{
    directory "{DIRECTORY}";
    listen-on {{ 127.0.0.1; }};
    listen-on-v6 {{ none; }};
    pid-file none;
    session-keyfile none;
    recursion no;
    notify no;
    dnssec-validation no;
}};
zone "{zone}" {{ type primary; file "zone"; update-policy {{ grant mill zonesub TXT; }}; }};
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
        let server = Self { process, key, log };
        server.wait_for_log("all zones loaded")?;
        Ok(server)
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
