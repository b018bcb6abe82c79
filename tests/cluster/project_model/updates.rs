//! Draws releases for several platforms, checks, deploys and full disks for a project with `auto-update`.
//!
//! After each step the database runs on its own data. A check deploys all newer images or none, tries a broken one only once,
//! and deploys a set that works.

use std::collections::{BTreeMap, BTreeSet};

use mill_cli::Exit;
use mill_drivers_runtime::images::{ImageConfig, architecture};
use mill_drivers_system::random::SeededRandom;
use mill_model::{ContainerName, Digest, ImageRef};

use super::steps::Dice;
use crate::cluster::backups::set_store;
use crate::cluster::client::{Client, only_node};
use crate::cluster::image_updates::{DEPLOY, HEALTHCHECK, jump_to_next_check, run_check, unhealthy};
use crate::cluster::machine::TestNode;
use crate::cluster::{pass, secs};

const STEPS: usize = 40;

const SERVICES: [&str; 3] = ["db", "api", "ui"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quality {
    Works,
    Unhealthy,
    /// It declares another `VOLUME` than the service mounts.
    MovesData,
}

/// The image for the node's platform. Several digests of a tag can have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Build {
    number: u64,
    quality: Quality,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Release(&'static str, Quality),
    /// The tag gets a new digest, and the node's platform the same image.
    RebuildElsewhere(&'static str),
    Check,
    /// A command after an edit of the database's variables.
    Deploy(&'static str),
    FillDisk(bool),
}

struct World {
    node: TestNode,
    root: Client,
    builds: BTreeMap<Digest, Build>,
    latest: BTreeMap<&'static str, Build>,
    /// The builds that have failed in a deploy with no other fault. Otherwise the other one may have been the cause.
    failed: BTreeSet<u64>,
    /// True once a deploy of the user has failed, which counts against all of its images.
    has_user_failed: bool,
    is_disk_full: bool,
    edits: u32,
}

pub(super) async fn run(seed: u64) {
    let dice = Dice(SeededRandom::new(seed));
    let store = tempfile::tempdir().unwrap();
    let mut world = World::new().await;
    set_store(&world.node.api(), &store).await;
    world.root.expect("backup schedule nightly", Exit::Ok).await;

    let mut steps = vec![];
    for _ in 0..STEPS {
        let step = draw(&dice);
        steps.push(step);
        if let Err(broken) = world.run(step).await {
            panic!("seed {seed}: {broken}, after {steps:#?}\n{}", world.root.run("status").await.text);
        }
    }
}

fn draw(dice: &Dice) -> Step {
    match dice.below(20) {
        0..4 => Step::Release(dice.pick(&SERVICES), Quality::Works),
        4 | 5 => Step::Release(dice.pick(&["api", "ui"]), Quality::Unhealthy),
        6 => Step::Release("db", Quality::MovesData),
        7..9 => Step::RebuildElsewhere(dice.pick(&SERVICES)),
        9..15 => Step::Check,
        15..18 => Step::Deploy(dice.pick(&["up", "up", "compose up -d", "up --pull always"])),
        _ => Step::FillDisk(dice.percent(40)),
    }
}

fn digest(number: u64) -> Digest {
    format!("sha256:{number:064x}").parse().unwrap()
}

impl World {
    async fn new() -> Self {
        let node = only_node().await;
        jump_to_next_check(&node);
        let root = Client::on_node(&node);
        let mut world = Self {
            node,
            root,
            builds: BTreeMap::new(),
            latest: BTreeMap::new(),
            failed: BTreeSet::new(),
            has_user_failed: false,
            is_disk_full: false,
            edits: 0,
        };
        for service in SERVICES {
            world.release(service, Quality::Works);
        }
        assert_eq!(world.deploy("up").await, Exit::Ok);
        world
    }

    async fn run(&mut self, step: Step) -> Result<(), &'static str> {
        let before = self.running();
        let started = self.node.fakes.containers.started().len();
        match step {
            Step::Release(service, quality) => self.release(service, quality),
            Step::RebuildElsewhere(service) => self.push(service, self.latest[service]),
            Step::Check => run_check(&self.node).await,
            Step::Deploy(line) => self.has_user_failed |= self.deploy(line).await == Exit::Failed,
            Step::FillDisk(is_full) => {
                self.is_disk_full = is_full;
                self.node.fakes.gauges.fill_disk(is_full);
            }
        }

        let launches = self.node.fakes.containers.started().into_iter().skip(started);
        let tried: Vec<Build> =
            launches.filter_map(|it| self.builds.get(it.image.digest.as_ref()?).copied()).collect();
        let after = self.running();
        if after.len() < SERVICES.len() || after.values().any(|(_, build)| build.quality != Quality::Works) {
            return Err("a service has no working container");
        }
        if tried.iter().any(|build| build.quality == Quality::MovesData) {
            return Err("the database has started without its data");
        }
        if self.is_disk_full && after["db"] != before["db"] {
            return Err("the database was stopped on a full disk");
        }
        if matches!(step, Step::Check) {
            self.judge_check(&before, &after, &tried)?;
        }
        let faults = self.latest.values().filter(|build| build.quality != Quality::Works).count();
        if faults == 1 && !self.is_disk_full {
            self.failed
                .extend(tried.iter().filter(|it| it.quality == Quality::Unhealthy).map(|it| it.number));
        }
        Ok(())
    }

    fn judge_check(&self, before: &Running, after: &Running, tried: &[Build]) -> Result<(), &'static str> {
        let is_latest = |service: &&str| after[service].1 == self.latest[service];
        let has_changed = |service: &&str| after[service].1 != before[service].1;
        let can_work =
            self.latest.values().all(|build| build.quality == Quality::Works) && !self.is_disk_full;
        // A database that has run its new version keeps it.
        if ["api", "ui"].iter().any(has_changed) && !SERVICES.iter().all(is_latest) {
            Err("a part of an update was deployed")
        } else if tried.iter().any(|build| self.failed.contains(&build.number)) {
            Err("a broken image was tried again")
        } else if SERVICES.iter().all(|it| before[it].1 == self.latest[it]) && !tried.is_empty() {
            Err("containers were replaced without a newer image")
        } else if can_work && !self.has_user_failed && !SERVICES.iter().all(is_latest) {
            Err("a working update wasn't deployed")
        } else {
            Ok(())
        }
    }

    fn release(&mut self, service: &'static str, quality: Quality) {
        let build = Build { number: 1000 + self.builds.len() as u64, quality };
        self.latest.insert(service, build);
        self.push(service, build);
    }

    fn push(&mut self, service: &str, build: Build) {
        let tag: ImageRef = format!("registry.test/{service}:v1").parse().unwrap();
        let index = digest(self.builds.len() as u64);
        let fakes = &self.node.fakes;
        let manifests =
            vec![(architecture().to_owned(), digest(build.number)), ("s390x".to_owned(), index.clone())];
        fakes.images.set_index(index.clone(), manifests);
        fakes.images.set_tag(&tag, index.clone());

        let path = if build.quality == Quality::MovesData { "/db" } else { "/db/data" };
        let volumes = (service == "db").then(|| [(path.to_owned(), serde_json::json!({}))].into());
        fakes
            .images
            .set_config(&tag.pinned(index.clone()), ImageConfig { volumes, ..ImageConfig::default() });
        if build.quality == Quality::Unhealthy {
            fakes.containers.script(index.as_str(), unhealthy());
        }
        self.builds.insert(index, build);
    }

    async fn deploy(&mut self, line: &str) -> Exit {
        self.edits += 1;
        let settings = DEPLOY.replacen('{', "{update: {deadline: 20s}, ", 1);
        let service =
            |name: &str| format!("{name}: {{image: registry.test/{name}:v1, {HEALTHCHECK}, {settings}");
        let db =
            format!("{}, volumes: ['data:/db/data'], environment: {{EDIT: {}}}", service("db"), self.edits);
        let file = format!(
            "services:\n  {db}}}\n  {}}}\n  {}}}\nvolumes: {{data: {{}}}}",
            service("api"),
            service("ui")
        );
        self.root.write("compose.yaml", &file);
        let exit = self.root.run(line).await.exit;
        pass(secs(5)).await;
        exit
    }

    fn running(&self) -> Running {
        let containers = &self.node.fakes.containers;
        let running = containers.running();
        let launches = containers.started().into_iter().filter(|launch| running.contains(&launch.name));
        let describe = |launch: mill_drivers_runtime::containers::Launch| {
            let service = SERVICES.into_iter().find(|name| *name == launch.image.repository)?;
            Some((service, (launch.name, self.builds[launch.image.digest.as_ref()?])))
        };
        launches.filter_map(describe).collect()
    }
}

/// The container of each service.
type Running = BTreeMap<&'static str, (ContainerName, Build)>;
