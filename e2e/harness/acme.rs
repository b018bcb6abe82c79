//! An ACME server: Debian's `pebble`, with a name server of its own that leads every name to one address.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::tool::Tool;
use super::{Context as _, Failed, PollResult, until};

/// Time limit for the ACME server to answer.
const READY_WITHIN: Duration = Duration::from_secs(20);

/// A running ACME server. It ends with its value.
pub struct AcmeServer {
    pebble: Child,
    names: Child,
    pub directory: String,
    /// The file with the certificate that its API shows.
    pub ca: PathBuf,
    /// The file with the CA that issues certificates.
    pub root: PathBuf,
    /// A program that sets TXT records at its name server, as `--dns-hook` takes one.
    pub hook: PathBuf,
}

impl AcmeServer {
    /// Key id and key of the external account that it knows. It refuses other ones, and asks for none.
    pub const EXTERNAL_ACCOUNT: (&str, &str) =
        ("ops", "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W");

    /// Starts one at an address. It asks the node at `hosts` for the answers to its challenges.
    pub fn start(folder: &Path, at: IpAddr, hosts: IpAddr) -> Result<Self, Failed> {
        Self::with_resolver(folder, at, hosts, &format!("{at}:8053"))
    }

    /// Starts one that sends its DNS queries to `resolver`.
    pub fn with_resolver(folder: &Path, at: IpAddr, hosts: IpAddr, resolver: &str) -> Result<Self, Failed> {
        let folder = folder.join("acme");
        fs::create_dir_all(&folder).or_fail("the ACME server's folder")?;
        let file = |name: &str| folder.join(name);
        let (ca, key, root) = (file("api.pem"), file("api.key"), file("root.pem"));
        Tool::new("openssl")
            .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"])
            .args(["-days", "2", "-subj", "/CN=pebble", "-addext", &format!("subjectAltName=IP:{at}")])
            .args(["-addext", "basicConstraints=critical,CA:FALSE"])
            .args([Path::new("-out"), &ca, Path::new("-keyout"), &key])
            .run()?;
        let (id, mac) = Self::EXTERNAL_ACCOUNT;
        let config = format!(
            r#"{{"pebble": {{"listenAddress": "{at}:14000", "managementListenAddress": "{at}:15000",
            "certificate": "{}", "privateKey": "{}", "httpPort": 80, "tlsPort": 443,
            "externalAccountMACKeys": {{"{id}": "{mac}"}}}}}}"#,
            ca.display(),
            key.display()
        );
        fs::write(file("config.json"), config).or_fail("the ACME server's config")?;
        let start = |program: &str, args: &[&str]| {
            let log = fs::File::create(folder.join(format!("{program}.log"))).or_fail("a log")?;
            Command::new(program)
                .args(args)
                // Otherwise it sleeps for up to 15 s before it asks a host.
                .env("PEBBLE_VA_NOSLEEP", "1")
                // Otherwise it refuses valid nonces at random, and an order that fails waits longer than a scenario.
                .env("PEBBLE_WFE_NONCEREJECT", "0")
                .stdin(Stdio::null())
                .stdout(log.try_clone().or_fail("a log")?)
                .stderr(log)
                .spawn()
                .or_fail(format_args!("can't run {program} (`cargo xtask install`)"))
        };
        let names = start(
            "pebble-challtestsrv",
            &[
                "-defaultIPv4",
                &hosts.to_string(),
                "-defaultIPv6=",
                "-dns01",
                &format!("{at}:8053"),
                "-http01=",
                "-https01=",
                "-tlsalpn01=",
                "-management",
                &format!("{at}:8055"),
            ],
        )?;
        let config = file("config.json");
        let config = config.to_str().or_fail("a path that is text")?;
        let pebble = start("pebble", &["-config", config, "-dnsserver", resolver])?;
        let hook = write_hook(&folder, at)?;
        let server = Self { pebble, names, directory: format!("https://{at}:14000/dir"), ca, root, hook };
        server.fetch_root(at)?;
        Ok(server)
    }

    fn fetch_root(&self, at: IpAddr) -> Result<(), Failed> {
        let roots = format!("https://{at}:15000/roots/0");
        let pem = until("the ACME server answers", READY_WITHIN, || {
            let answer = Tool::new("curl").args(["-sS", "--cacert"]).args([&self.ca]).args([&roots]).run();
            Ok(match answer {
                Ok(pem) if pem.contains("BEGIN CERTIFICATE") => PollResult::Yes(pem),
                other => PollResult::No(format!("{other:?}")),
            })
        })?;
        fs::write(&self.root, pem).or_fail("the ACME server's root")
    }
}

fn write_hook(folder: &Path, at: IpAddr) -> Result<PathBuf, Failed> {
    let script = format!(
        r#"#!/bin/sh
[ "$1" = present ] && call=set-txt || call=clear-txt
exec curl -sS --fail -d "{{\"host\": \"$2\", \"value\": \"$3\"}}" http://{at}:8055/$call
"#
    );
    let hook = folder.join("hook");
    fs::write(&hook, script)
        .and_then(|()| fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)))
        .or_fail("a hook")?;
    Ok(hook)
}

impl AcmeServer {
    /// The serial numbers of the certificates that it has issued, by its log.
    pub fn serials(&self) -> Result<Vec<String>, Failed> {
        let log =
            fs::read_to_string(self.ca.with_file_name("pebble.log")).or_fail("the ACME server's log")?;
        Ok(log
            .lines()
            .filter_map(|line| {
                Some(line.split_once("Issued certificate serial ")?.1.split(' ').next()?.to_owned())
            })
            .collect())
    }

    pub fn is_revoked(&self, serial: &str) -> Result<bool, Failed> {
        let url = self.directory.replace(":14000/dir", &format!(":15000/cert-status-by-serial/{serial}"));
        Ok(Tool::new("curl")
            .args(["-sS", "--fail", "--cacert"])
            .args([&self.ca])
            .args([&url])
            .run()?
            .contains("Revoked"))
    }
}

impl Drop for AcmeServer {
    fn drop(&mut self) {
        for child in [&mut self.pebble, &mut self.names] {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
