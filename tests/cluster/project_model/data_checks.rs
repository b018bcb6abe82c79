//! Runs the steps of [`super::data_model`] as a script would, and compares the containers' data with the prediction.

use std::fs;
use std::path::PathBuf;

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_model::{RoleName, VolumeId, Workload};

use super::data_model::{Data, Path, Project, Step, Up};
use crate::cluster::backups::set_store;
use crate::cluster::client::{Client, Output, only_node};
use crate::cluster::machine::TestNode;
use crate::cluster::{ms, until};

struct Checker {
    node: TestNode,
    client: Client,
    model: Project,
    is_running: bool,
    /// A renewed volume has another name, and a restore goes by names. The model doesn't follow that.
    has_renewed: bool,
}

/// Panics at the first step that breaks a promise. The test's output has the commands up to there.
pub(super) async fn run(steps: &[Step]) {
    let node = only_node().await;
    let store = tempfile::tempdir().unwrap();
    set_store(&node.api(), &store).await;
    node.fakes.containers.script("crash", Script { ends: Some((ms(100), 1)), ..Script::default() });
    let client = Client::remote(&node, &CreateToken::new(RoleName::Admin)).await;

    let mut checker =
        Checker { node, client, model: Project::default(), is_running: false, has_renewed: false };
    for (number, step) in steps.iter().enumerate() {
        eprintln!("step {number}: {step:?}");
        checker.step(*step).await;
        checker.settle().await;
        if checker.is_running {
            checker.check_rows(number);
        }
    }
}

impl Checker {
    async fn step(&mut self, step: Step) {
        let volume = |path: Option<Path>| path.map_or("--all", Path::name);
        match step {
            Step::Up(up) => self.up(Up { crashes: up.crashes && self.is_running, ..up }).await,
            Step::Rollback if self.is_running => {
                let Output { exit, text } = self.client.run("rollback").await;
                assert!(matches!(exit, Exit::Ok | Exit::Refused), "{text}");
            }
            Step::Rollback => {}
            Step::Down => self.down("down", &[]).await,
            Step::DownWithVolumes => self.down("down --volumes --yes", &Path::ALL).await,
            Step::Purge => self.down("down --purge --yes", &Path::ALL).await,
            Step::BackUp => {
                let mut has_volumes = false;
                for path in Path::ALL {
                    let versions = self.model.at(path);
                    versions.backups.extend(versions.present.clone());
                    has_volumes |= versions.present.is_some();
                }
                self.expect("backup now", has_volumes).await;
            }
            Step::Revert(path) => {
                let succeeds = match path {
                    Some(path) => self.model.revert(path),
                    None => self.model.revert_all(),
                };
                self.expect(&format!("volume revert {} --yes", volume(path)), succeeds).await;
            }
            Step::Restore(None) if self.has_renewed => {}
            Step::Restore(path) => {
                let paths = Path::ALL.into_iter().filter(|it| path.is_none_or(|named| named == *it));
                let restored = paths.filter(|path| self.model.restore(*path)).count();
                self.expect(&format!("volume restore {} --yes", volume(path)), restored > 0).await;
            }
        }
    }

    async fn expect(&self, line: &str, succeeds: bool) {
        let Output { exit, text } = self.client.run(line).await;
        assert_eq!(exit == Exit::Ok, succeeds, "mill {line}:\n{text}");
    }

    async fn down(&mut self, line: &str, deleted: &[Path]) {
        self.expect(line, true).await;
        self.model.deploys += usize::from(self.is_running);
        self.is_running = false;
        for path in deleted {
            self.model.delete(*path);
        }
    }

    async fn up(&mut self, up: Up) {
        self.client.write("compose.yaml", &compose_file(up));
        self.client.shell.variables.insert("DB_PASSWORD".to_owned(), format!("password-{}", up.password));
        let command = if up.renews { "compose up -d -V" } else { "up" };
        let plan =
            self.client.expect(if up.renews { "compose --dry-run up -d -V" } else { "plan" }, Exit::Ok).await;

        let needs_consent = plan.contains("this deploy needs confirmation");
        assert!(needs_consent || !self.model.is_partly_back(), "it doesn't ask:\n{plan}");
        assert!(!needs_consent || !self.model.is_whole_or_fresh(), "it asks without a reason:\n{plan}");
        let is_refused = needs_consent && !up.consents;
        self.expect(
            &format!("{command} {}", if up.consents { "--yes" } else { "" }),
            !is_refused && !up.crashes,
        )
        .await;
        if is_refused {
            return;
        }

        self.is_running = true;
        self.model.deploys += 1;
        if up.renews && !up.crashes {
            self.has_renewed = true;
            self.model.delete(Path::Queue);
        }
    }

    async fn settle(&self) {
        until("the node is idle", async || {
            let cluster = self.node.cluster();
            let services = cluster
                .projects
                .values()
                .flat_map(|it| it.services.values().map(move |service| (it, service)));
            let unsettled = services.filter(|(project, service)| {
                let workload = Workload { project: project.name.clone(), name: service.spec.name.clone() };
                !cluster.is_settled(&workload, service.target())
            });
            let left = [
                unsettled.count(),
                cluster.leftovers.len(),
                cluster.volumes.values().filter(|it| it.is_deleted).count(),
            ];
            if left == [0; 3] { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
    }

    /// Checks that a replica of each service has the rows that it has left, and writes new ones.
    fn check_rows(&mut self, step: usize) {
        for path in Path::ALL {
            let files = self.rows_files(path);
            let found: Vec<String> =
                files.iter().map(|file| fs::read_to_string(file).unwrap_or_default()).collect();
            let data = self.model.at(path).present.get_or_insert(Data { origin: step, rows: String::new() });
            let position = found.iter().position(|rows| *rows == data.rows);
            let file =
                &files[position.unwrap_or_else(|| panic!("{path:?} has {found:?} instead of {data:?}"))];
            data.rows = format!("{path:?} rows of step {step}");
            fs::write(file, &data.rows).unwrap();
        }
    }

    /// Returns the file of each running replica, the one with the oldest anonymous volume first.
    fn rows_files(&self, path: Path) -> Vec<PathBuf> {
        let cluster = self.node.cluster();
        let running = self.node.fakes.containers.running();
        let mut launches = self.node.fakes.containers.started();
        launches.retain(|launch| running.contains(&launch.name));
        launches.sort_by_key(|launch| {
            let alloc = &cluster.allocs[&launch.name.alloc];
            let mount = alloc.anonymous_volumes.first()?;
            Some(cluster.volumes[&VolumeId::new(&alloc.workload.project, &mount.name)].owner.as_ref()?.slot)
        });
        let mounts = launches.into_iter().flat_map(|launch| launch.mounts);
        mounts
            .filter(|mount| mount.path == format!("/{}", path.name()))
            .map(|mount| mount.source.join("rows"))
            .collect()
    }
}

fn compose_file(Up { replicas, crashes, .. }: Up) -> String {
    let image = if crashes { "crash" } else { "web" };
    let common = "restart: always, environment: {DB_PASSWORD: '${DB_PASSWORD}'}";
    format!(
        "services:
  db: {{image: registry.test/db:v1, {common}, volumes: ['data:/data']}}
  queue: {{image: registry.test/queue:v1, {common}, scale: {replicas}, volumes: [/queue]}}
  web: {{image: registry.test/{image}:v1, {common}, scale: {replicas}, depends_on: [queue], volumes: ['uploads:/uploads']}}
volumes: {{data: {{}}, uploads: {{}}}}"
    )
}
