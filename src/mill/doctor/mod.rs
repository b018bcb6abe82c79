//! Runs the checks of `mill doctor` on this machine.

mod abstracts;
mod findings;
mod firewall;
mod host;
mod mirrors;
mod private_mode;
mod units;
mod upkeep;

use std::path::PathBuf;

use mill_api::client;
use mill_api::doctor::{Check, Finding, Report};
use mill_cli::doctor::{DoctorArgs, answer};
use mill_cli::ui::Ui;
use mill_cli::{CONFIG_FILE, CliError, DaemonArgs, Exit, NodeArgs};
use mill_drivers_network::datapath::Mode;

use crate::settings::{CGROUP_PARENT, CONTAINERD_SOCKET, Containerd, DATA_DIR, NodeConfig};

pub(crate) async fn run(ui: &mut Ui<'_>, args: &DoctorArgs) -> Result<(), CliError> {
    let daemon = match args.api() {
        Ok(api) => api.doctor().await.map_err(CliError::from),
        // Without a daemon and a context there is no node to ask. A wrong flag is an error all the same.
        Err(error) if error.exit == Exit::Unreachable => Err(error),
        Err(error) => return Err(error),
    };
    answer(ui, &with_daemon(here(args).await, daemon))
}

/// Parts of a machine that a node uses.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// Directory in which the daemon keeps its data.
    pub(crate) data_dir: PathBuf,
    /// Socket of the node's containerd. `None` if the node brings its own.
    pub(crate) containerd: Option<PathBuf>,
    pub(crate) port: u16,
    /// The cgroup that holds those of its containers.
    pub(crate) cgroup_parent: String,
    /// Mode in which the node maps ports, if it runs and has chosen one.
    pub(crate) mode: Option<Mode>,
}

impl Node {
    /// As it is set up.
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let containerd = match &config.containerd {
            Containerd::Socket(socket) | Containerd::Auto(socket) => Some(socket.clone()),
            Containerd::Own => None,
        };
        Self {
            data_dir: config.data_dir.clone(),
            containerd,
            port: config.listen.port(),
            cgroup_parent: config.cgroup_parent.clone(),
            mode: None,
        }
    }
}

/// Returns the findings about the machine for a node.
pub(crate) async fn findings(node: &Node) -> Vec<Finding> {
    findings::judge(&host::look(node).await)
}

/// Returns the report for the node that a daemon started here would be.
async fn here(args: &DoctorArgs) -> Report {
    let said = NodeArgs { data_dir: args.data_dir.clone(), ..NodeArgs::default() };
    let (node, wrong) = match NodeConfig::of_daemon(&DaemonArgs { config: None, node: said }) {
        Ok(config) => (Node::of(&config), None),
        Err(error) => {
            let data_dir = args.data_dir.as_deref().unwrap_or(DATA_DIR).into();
            let (containerd, port) = (Some(CONTAINERD_SOCKET.into()), client::DEFAULT_PORT);
            let cgroup_parent = CGROUP_PARENT.to_owned();
            (Node { data_dir, containerd, port, cgroup_parent, mode: None }, Some(settings(&error)))
        }
    };
    Report { node: None, findings: wrong.into_iter().chain(findings(&node).await).collect() }
}

/// A daemon wouldn't start with these settings.
fn settings(error: &CliError) -> Finding {
    let why = error.because.iter().map(|because| because.reason.as_str());
    let what: Vec<&str> = std::iter::once(error.message.as_str()).chain(why).collect();
    let fix = error.hint.clone().unwrap_or_else(|| format!("fix the errors in {CONFIG_FILE}"));
    Finding::fail(Check::Settings, what.join(": "), fix)
}

/// Adds what the daemon found, where it knows more.
fn with_daemon(mut report: Report, daemon: Result<Report, CliError>) -> Report {
    match daemon {
        Ok(of_daemon) => {
            report.node = of_daemon.node;
            report.findings.push(Finding::ok(Check::Daemon, "running and responding"));
            for finding in of_daemon.findings {
                match report.findings.iter_mut().find(|ours| ours.check == finding.check) {
                    // It knows how it is set up.
                    Some(ours) => *ours = finding,
                    None => report.findings.push(finding),
                }
            }
        }
        Err(error) => {
            let why = error.because.first().map_or(error.message.as_str(), |because| &because.reason);
            let fix = Check::Daemon.advice().todo;
            report.findings.push(Finding::warn(Check::Daemon, format!("not reachable: {why}"), fix));
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use mill_api::doctor::Level;
    use mill_cli::doctor::render;
    use mill_cli::ui::Terminal;

    use super::*;
    use crate::settings::{RunMode, Sources};

    /// Compares a text with a file in `golden`, which `UPDATE_GOLDEN=1` rewrites.
    fn check_golden(name: &str, text: &str) {
        let path = format!("{}/doctor/golden/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(&path, text).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), text);
    }

    #[test]
    fn findings_come_with_their_fixes() {
        let report = Report { node: None, findings: findings::judge(&findings::tests::broken()) };
        check_golden("doctor", &render(&report, &Terminal::plain()));
        assert!(report.is_failed());
        let narrow = Terminal { width: Some(40), ..Terminal::plain() };
        check_golden("doctor_narrow", &render(&report, &narrow));
        for columns in [40, 80, 100] {
            let terminal = Terminal { width: Some(columns), ..Terminal::plain() };
            let text = render(&report, &terminal);
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            assert_eq!(words(&text), words(&render(&report, &Terminal::plain())), "nothing is lost");
            let longest = text.lines().map(|line| line.chars().count()).max();
            assert!(longest <= Some(columns), "{longest:?} of {columns}:\n{text}");
        }
    }

    #[test]
    fn the_daemon_adds_what_it_knows_better() {
        let ours = Report {
            node: None,
            findings: vec![Finding::ok(Check::Disk, "fine"), Finding::ok(Check::Kernel, "fine")],
        };
        let daemons = Report {
            node: Some("node-1".parse().unwrap()),
            findings: vec![
                Finding::fail(Check::Disk, "writes fail", "look at dmesg"),
                Finding::ok(Check::Kernel, "6.1"),
                Finding::ok(Check::Clock, "kept"),
            ],
        };
        let both = with_daemon(ours.clone(), Ok(daemons));
        let levels: Vec<(&str, Level)> = both.findings.iter().map(|f| (f.check.as_str(), f.level)).collect();
        assert_eq!(
            levels,
            [("disk", Level::Fail), ("kernel", Level::Ok), ("daemon", Level::Ok), ("clock", Level::Ok)]
        );
        let alone =
            with_daemon(ours, Err(CliError::new(Exit::Unreachable, "no").because("connection refused")));
        assert_eq!(alone.findings[2].level, Level::Warn);
        assert!(!alone.is_failed(), "a machine before its first start is no failure");
    }

    #[test]
    fn settings_that_no_daemon_would_start_with_are_a_finding() {
        let wrong = NodeArgs { listen: Some("x".into()), ..NodeArgs::default() };
        let error = NodeConfig::resolve(
            &wrong,
            RunMode::Daemon,
            &Sources { env: &|_| None, file: None, hostname: "n" },
        )
        .unwrap_err();
        let finding = settings(&error);
        assert!(finding.what.starts_with("--listen can't be `x`: "), "{finding:?}");
        assert!(finding.fix.unwrap().contains("0.0.0.0:4400"));
    }

    #[tokio::test]
    async fn this_machine_can_be_looked_at_without_a_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().to_owned();
        let node =
            Node { data_dir, containerd: None, port: 4400, cgroup_parent: CGROUP_PARENT.into(), mode: None };
        let findings = findings::judge(&host::look(&node).await);
        let of = |check: &str| findings.iter().find(|f| f.check == check).unwrap();
        assert!(of("kernel").what.contains('.'), "{:?}", of("kernel"));
        assert!(of("disk").what.contains("free"), "{:?}", of("disk"));
        assert!(findings.iter().all(|f| f.level == Level::Ok || f.fix.is_some()), "{findings:?}");
    }
}
