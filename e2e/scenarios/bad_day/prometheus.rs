//! The bad day in a real Prometheus, with the alert rules and the Grafana dashboard of the package.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::PROBLEMS;
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, Running, until};

const RULES: &str = include_str!("../../../src/mill/package/alerts.yml");
const DASHBOARD: &str = include_str!("../../../src/mill/package/grafana-dashboard.json");

/// Queries that have a result only if something was counted.
const COUNTED: [&str; 7] = [
    r#"sum(mill_deploy_duration_seconds_count{outcome="failed"}) == 1"#,
    r#"sum(mill_task_duration_seconds_count{project="shop",task="report",outcome="succeeded"}) == 1"#,
    r#"mill_image_pull_duration_seconds_sum{outcome="succeeded"} > 0"#,
    "mill_raft_commit_duration_seconds_sum > 0",
    "mill_scheduler_round_duration_seconds_sum > 0",
    r#"mill_dns_queries_total{outcome="answered"} > 0"#,
    r#"mill_notifications_total{outcome="succeeded"} > 0"#,
];

pub(super) struct Prometheus {
    ca: PathBuf,
    token: String,
    page: PathBuf,
    _process: Running,
}

impl Prometheus {
    pub(super) fn start(folder: &Path, hosts: &Hosts) -> Result<Self, Failed> {
        let token =
            hosts.all[0].mill.json(&["token", "create", "--role", "metrics"])?.text("/token")?.to_owned();
        let ca = folder.join("ca.pem");
        let pem =
            hosts.all[0].run(&format!("cat {}", hosts.all[0].node.data().join("keys/ca.pem").display()))?;
        let config = format!(
            r#"global: {{scrape_interval: 2s, evaluation_interval: 2s}}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: mill
    scheme: https
    metrics_path: /v1/metrics
    authorization: {{credentials: "{token}"}}
    tls_config: {{ca_file: ca.pem}}
    static_configs: [{{targets: ["10.77.0.1:4400", "10.77.0.2:4400", "10.77.0.3:4400"]}}]
"#
        );
        for (name, text) in [("ca.pem", pem.as_str()), ("alerts.yml", RULES), ("prometheus.yml", &config)] {
            fs::write(folder.join(name), text).or_fail(name)?;
        }
        let mut command = Command::new("prometheus");
        command.current_dir(folder).args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]);
        command.arg("--web.listen-address=127.0.0.1:9090");
        let process = Running::start(command).or_fail("can't run prometheus (`cargo xtask install`)")?;
        Ok(Self { ca, token, page: folder.join("metrics.txt"), _process: process })
    }

    pub(super) fn alerts_and_plots(&self) -> Result<(), Failed> {
        let alerts = PROBLEMS.map(|(kind, subject)| {
            format!(r#"ALERTS{{alertname="MillProblem",kind="{kind}",subject="{subject}"}}"#)
        });
        let down = r#"ALERTS{alertname="MillNodeUnreachable",instance="10.77.0.3:4400"}"#;
        let dashboard: Value = serde_json::from_str(DASHBOARD).or_fail("the dashboard")?;
        let plots = dashboard
            .list("/panels")?
            .iter()
            .map(|panel| Ok(panel.text("/targets/0/expr")?.replace("$__rate_interval", "1m")));
        let plots = plots.collect::<Result<Vec<String>, Failed>>()?;
        // A rule whose metric doesn't exist would never fire.
        let of_rules = RULES
            .split(|it: char| it != '_' && !it.is_ascii_lowercase())
            .filter(|word| word.starts_with("mill_"));
        for query in
            alerts.iter().chain(&plots).map(String::as_str).chain([down]).chain(of_rules).chain(COUNTED)
        {
            until(&format!("Prometheus has a result for {query}"), SETTLES_WITHIN, || {
                let curl =
                    Tool::new("curl").args(["-sS", "http://127.0.0.1:9090/api/v1/query", "--data-urlencode"]);
                let answer = curl.args([format!("query={query}")]).run()?;
                Ok(PollResult::at(answer.contains(r#""result":[{"#), answer))
            })?;
        }

        let get = |route: &str| {
            let curl = Tool::new("curl").args([
                "-sS",
                "-H",
                &format!("Authorization: Bearer {}", self.token),
                "--cacert",
            ]);
            curl.args([&self.ca]).args([format!("https://10.77.0.1:4400/v1/{route}")]).run()
        };
        let refused = get("status")?;
        expect(refused.contains("forbidden"), "the token opens nothing else", refused)?;
        fs::write(&self.page, get("metrics")?).or_fail("the page")?;
        let page = fs::File::open(&self.page).or_fail("the page")?;
        let checked = Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(page)
            .output()
            .or_fail("can't run promtool")?;
        expect(checked.status.success() && checked.stderr.is_empty(), "promtool is content", &checked)
    }
}
