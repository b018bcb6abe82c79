//! Lets containers reach the outside and their node's name server, whatever else filters the node's packets.
//!
//! # Why
//! - **A packet must pass every table.** Mill's own nftables table masquerades, but can't accept what Docker, ufw or firewalld drops.
//!   So these get rules too.
//! - **A reload may remove any of them,** so they are checked after each change of the ruleset. No isolation between containers depends on them.

mod firewalld;
mod forwarding;
mod forwarding6;
mod guard;
mod input;
mod iptables;
mod nftables;

use std::io::{self, Write as _};
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use mill_drivers_system::files;
use mill_model::Ipv4Net;
use tracing::info;

use self::firewalld::Firewalld;
use self::forwarding6::Ipv6Forwarding;
pub use self::guard::TableGuard;
pub use self::input::InputRules;
use super::VETH_PREFIX;
use super::error::{NetworkError, at};

const SCRIPT: &str = "firewall.nft";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::datapath) struct FirewallSpec {
    pub(super) range: Ipv4Net,
    pub(super) subnet: Ipv4Net,
    /// Its address is also that of the node's mapped ports.
    pub(super) name_server: SocketAddrV4,
    pub(super) has_ipv6: bool,
}

#[derive(Debug)]
pub(in crate::datapath) struct Firewall {
    /// Lists the interfaces on which Mill has enabled forwarding. It exists while the firewall may have rules of Mill.
    record: PathBuf,
    /// The copy of the table from which the plane restores it.
    script: PathBuf,
    applied: Option<AppliedRules>,
    firewalld: Firewalld,
    ipv6: Ipv6Forwarding,
}

#[derive(Debug)]
struct AppliedRules {
    spec: FirewallSpec,
    script: String,
    /// The table as `nft` printed it afterwards.
    listing: Option<String>,
}

impl Firewall {
    /// `state` is a directory of this Mill's own that doesn't survive a reboot.
    pub(in crate::datapath) fn new(state: &Path) -> Self {
        Self {
            record: state.join("forwarding"),
            script: state.join(SCRIPT),
            applied: None,
            firewalld: Firewalld::default(),
            ipv6: Ipv6Forwarding(state.join("forwarding6")),
        }
    }

    /// Applies the rules. Unless `must_check` is set, it runs no program if this process has applied the same rules before.
    pub(in crate::datapath) fn ensure(
        &mut self,
        spec: &FirewallSpec,
        must_check: bool,
    ) -> Result<(), NetworkError> {
        let forwarding = forwarding::plan(&self.record)?;
        let mut script = nftables::ipv4_script(spec, &forwarding);
        if spec.has_ipv6 || self.ipv6.is_own() {
            script.push_str(&nftables::ipv6_script(&forwarding, self.ipv6.needs_guard()));
        }
        let known = self.applied.take().filter(|applied| applied.script == script && applied.spec == *spec);
        let applied = match known {
            Some(applied) if !must_check => applied,
            known => {
                let is_intact = known.is_some_and(|applied| applied.listing == nftables::list());
                if !is_intact {
                    files::replace(&self.script, &[script.as_bytes()]).map_err(at(&self.script))?;
                    nftables::apply(&script)?;
                    info!("wrote the nftables rules of the container network");
                }
                let rules = iptables::ensure(spec)?;
                self.firewalld.trust(rules)?;
                AppliedRules { spec: spec.clone(), script, listing: nftables::list() }
            }
        };
        self.applied = Some(applied);
        if spec.has_ipv6 {
            self.ipv6.enable()?;
        }
        forwarding.enable()
    }

    pub(in crate::datapath) fn is_left(&self) -> bool {
        self.record.exists()
    }

    pub(in crate::datapath) fn clean(&mut self) -> Result<(), NetworkError> {
        if !self.is_left() {
            return Ok(());
        }
        self.applied = None;
        forwarding::disable(&self.record)?;
        self.ipv6.disable()?;
        files::unless_gone(std::fs::remove_file(&self.script)).map_err(at(&self.script))?;
        nftables::remove()?;
        iptables::remove()?;
        self.firewalld.distrust();
        std::fs::remove_file(&self.record).map_err(at(&self.record))
    }
}

/// Runs a program to its success, and returns its output. `None`: it isn't installed.
fn run(program: &'static str, arguments: &[&str], input: &str) -> Result<Option<String>, NetworkError> {
    // These programs aren't on every user's PATH.
    let search = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("PATH", search)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        child => child.map_err(at(program))?,
    };
    if let Some(mut stdin) = child.stdin.take() {
        // A program that ends without reading says why.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(at(program))?;
    if output.status.success() {
        return Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()));
    }
    Err(NetworkError::Program {
        program,
        code: output.status.code(),
        output: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    })
}
