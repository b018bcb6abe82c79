//! Converts AppArmor profiles, `logging`, the MTU of networks and the propagation of bind mounts.
//!
//! A cluster with nodes of an earlier version ignores these keys, as that version did.

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote, text};
use mill_model::Bytes;
use mill_model::spec::{DEFAULT_NETWORK, NetworkMode, Propagation};

use super::page::Line;
use super::{Converter, Workload};
use crate::tree::Node;
use crate::units;

pub(super) const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// The default of `max-file` for Docker's `local` driver. That of `json-file` is 1.
const LOCAL_DRIVER_FILES: u64 = 5;

impl Converter<'_> {
    pub(super) fn host_options(&mut self, workload: &mut Workload<'_>) {
        if self.model.deployed.lacks_host_options {
            return;
        }

        workload.lines.extend(apparmor(workload.service));
        workload.lines.extend(workload.service.get("logging").and_then(|logging| self.log_size(logging)));
        if workload.network == NetworkMode::Private {
            workload.lines.extend(self.mtu(workload.service));
        }
    }

    /// Adds the propagation of an item of `volumes` to its line.
    pub(super) fn with_propagation(&self, line: Line, volume: &Node) -> Line {
        if line.name != "mount" || self.model.deployed.lacks_host_options {
            return line;
        }

        let propagation = match volume.text_at("bind.propagation") {
            "slave" | "rslave" => Propagation::Slave,
            "shared" | "rshared" => Propagation::Shared,
            _ => return line,
        };
        line.field("propagation", text(propagation.word()))
    }

    fn log_size(&mut self, logging: &Node) -> Option<Line> {
        let line = Line::new("log-size", logging.key);
        let default_files = match logging.text_at("driver") {
            "none" => return Some(line.text("none")),
            "local" => LOCAL_DRIVER_FILES,
            _ => 1,
        };

        let size = logging.get("options.max-size").filter(|size| !matches!(size.text(), "" | "-1"))?;
        let Some(bytes) = units::bytes(size.text()).filter(|bytes| *bytes > 0) else {
            let problem = RawDiagnostic::new(
                Code::BadSize,
                size.span,
                format!("{} isn't a valid size", quote(size.text())),
            );
            self.warning(
                problem.because("the cluster's `log-size` applies instead").hint("for example `10m`"),
            );
            return None;
        };
        let files = logging.text_at("options.max-file").parse().unwrap_or(default_files);
        Some(line.text(&Bytes(bytes.saturating_mul(files.max(1))).to_string()))
    }

    /// A container has one interface, which gets the smallest MTU of its networks.
    fn mtu(&self, service: &Node) -> Option<Line> {
        let mut names: Vec<&str> = service.entries("networks").map(|(name, _)| name).collect();
        if names.is_empty() {
            names.push(DEFAULT_NETWORK);
        }

        let networks = self.model.tree.get("networks")?;
        let options = names
            .into_iter()
            .filter_map(|name| networks.child(name)?.child("driver_opts")?.child(MTU_OPTION));
        let values = options.filter_map(|option| Some((option.text().parse::<u32>().ok()?, option.span)));
        let (mtu, span) = values.filter(|(mtu, _)| *mtu > 0).min_by_key(|(mtu, _)| *mtu)?;
        Some(Line::new("mtu", span).value(mtu.to_string()))
    }
}

fn apparmor(service: &Node) -> Option<Line> {
    let (profile, span) = service.items("security_opt").iter().rev().find_map(|option| {
        Some((option.text().strip_prefix("apparmor")?.strip_prefix([':', '='])?, option.span))
    })?;
    (!matches!(profile, "" | "docker-default")).then(|| Line::new("apparmor", span).text(profile))
}
