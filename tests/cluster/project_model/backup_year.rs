//! Draws a year of a deployer's commands, and checks P21 after each day.
//!
//! The node's clock jumps from one night to the next. The model only remembers each backup that it has known in the store, with the
//! rows and the password of that time.

use std::fs;
use std::time::Duration;

use mill_api::backups::{LIST, NIGHTLY, SET_SCHEDULE, ScheduleChange, StoredBackup};
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_drivers_system::clock::Clock as _;
use mill_drivers_system::random::SeededRandom;
use mill_model::retention::{DAY, PROTECTED_DAYS};
use mill_model::{Timestamp, VolumeId};

use super::steps::Dice;
use crate::cluster::backups::set_store;
use crate::cluster::client::{Client, only_node};
use crate::cluster::machine::TestNode;
use crate::cluster::points_in_time::{has_rows, rows};
use crate::cluster::{ms, pass, secs, until};

const DAYS: u64 = 365;

const VOLUME: &str = "notes/data";

const POLICIES: [&str; 6] = [
    "",
    r#"backup schedule="0 3 * * *" keep=1;"#,
    r#"backup schedule="0 3 * * *" { keep daily=2 weekly=2; };"#,
    r#"backup schedule="0 * * * *" keep=1;"#,
    r#"backup schedule="0 3 1 1 *" keep=1;"#,
    r#"backup schedule="never";"#,
];

#[derive(Debug, Clone, Copy)]
enum Step {
    Update {
        crashes: bool,
    },
    SetPolicy(usize),
    RequestBackups,
    EmptyVolume,
    ReplacePassword,
    /// Deletes the secret after this command, and then restores one of the protected days.
    Destroy(&'static str),
    Dismiss,
}

struct KnownBackup {
    backup: StoredBackup,
    rows: String,
    password: u32,
}

struct Year {
    node: TestNode,
    /// On the node, because a remote client would refuse the certificates of the node's future. Only [`Step::Dismiss`] needs an admin.
    deployer: Client,
    dice: Dice,
    known: Vec<KnownBackup>,
    rows: String,
    password: u32,
    version: u32,
    policy: usize,
    /// The last good backup before the volume was emptied.
    last_good: Option<String>,
    /// True from the first scheduled backup until an admin dismisses a problem.
    expects_backups: bool,
}

pub(super) async fn run(seed: u64) {
    let node = only_node().await;
    let store = tempfile::tempdir().unwrap();
    set_store(&node.api(), &store).await;
    let nightly = ScheduleChange { backups: Some(NIGHTLY.to_owned()), ..ScheduleChange::default() };
    node.api().call(SET_SCHEDULE, &(), &nightly).await.unwrap();
    node.fakes.containers.script("crash", Script { ends: Some((ms(100), 1)), ..Script::default() });

    let mut year = Year {
        deployer: Client::on_node(&node),
        node,
        dice: Dice(SeededRandom::new(seed)),
        known: vec![],
        rows: String::new(),
        password: 0,
        version: 0,
        policy: 0,
        last_good: None,
        expects_backups: false,
    };
    year.deployer.expect("secret set notes/key 0", Exit::Ok).await;
    year.deploy("db").await;
    for day in 0..DAYS {
        year.write(format!("{day:0100}"));
        if let Some(step) = year.draw() {
            eprintln!("day {day}: {step:?}");
            year.step(step).await;
        }
        year.pass_night().await;
        year.check().await;
    }
}

impl Year {
    fn pick(&self, count: usize) -> usize {
        usize::try_from(self.dice.below(count as u64)).unwrap()
    }

    fn draw(&self) -> Option<Step> {
        Some(match self.pick(60) {
            0..=4 => Step::Update { crashes: self.pick(3) == 0 },
            5..=7 => Step::SetPolicy(self.pick(POLICIES.len())),
            8 | 9 => Step::SetPolicy(1),
            10 => Step::RequestBackups,
            11 => Step::EmptyVolume,
            12 => Step::ReplacePassword,
            13 | 14 => Step::Destroy(["down", "down --volumes --yes", "down --purge --yes"][self.pick(3)]),
            15 => Step::Dismiss,
            _ => return None,
        })
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Update { crashes } => {
                self.version += 1;
                self.deploy(if crashes { "crash" } else { "db" }).await;
            }
            Step::SetPolicy(policy) => {
                self.policy = policy;
                self.deploy("db").await;
            }
            Step::RequestBackups => {
                for _ in 0..=PROTECTED_DAYS {
                    self.deployer.expect("volume backup notes/data", Exit::Ok).await;
                    self.note_backups().await;
                }
            }
            Step::EmptyVolume => self.write(String::new()),
            Step::ReplacePassword => {
                for _ in 0..=mill_model::limits::HISTORY_KEPT {
                    self.deployer
                        .expect(&format!("secret set notes/key {} --roll", self.password + 1), Exit::Ok)
                        .await;
                    self.password += 1;
                }
            }
            Step::Destroy(line) => self.destroy_and_restore(line).await,
            Step::Dismiss => {
                if self.deployer.run("backup dismiss notes/data").await.exit == Exit::Ok {
                    self.last_good = None;
                    self.expects_backups = false;
                }
            }
        }
    }

    async fn deploy(&mut self, image: &str) {
        let config = format!(
            r#"project "notes"
            service "db" {{
                image "registry.test/{image}:v{}"
                env {{ KEY "${{secret(key)}}"; }}
                volume "data" path="/data" {{ {} }}
            }}"#,
            self.version, POLICIES[self.policy]
        );
        self.deployer.write("mill.kdl", &config);
        self.deployer.expect("deploy", if image == "db" { Exit::Ok } else { Exit::Failed }).await;
        self.settle().await;
    }

    async fn destroy_and_restore(&mut self, line: &str) {
        // The oldest may expire in the day that passes here.
        let protected: Vec<Timestamp> = self.protected().iter().skip(2).map(|it| it.backup.at).collect();
        if protected.is_empty() {
            return;
        }
        self.deployer.expect(line, Exit::Ok).await;
        self.deployer.expect("secret delete notes/key --yes", Exit::Ok).await;
        // After a day, nothing but the backups is left.
        self.node.fakes.clock.jump_forward(DAY + secs(60));
        pass(secs(120)).await;

        let at = protected[self.pick(protected.len())];
        self.deployer.expect(&format!("volume restore --all -p notes --at {at} --yes"), Exit::Ok).await;
        let known = self.known.iter().find(|it| it.backup.at == at).unwrap();
        has_rows(&self.node, VOLUME, &known.rows).await;
        assert_eq!(self.deployer.expect("secret get notes/key", Exit::Ok).await, known.password.to_string());
        self.rows = known.rows.clone();
        self.password = known.password;
        self.deploy("db").await;
    }

    fn write(&mut self, text: String) {
        fs::write(rows(&self.node, VOLUME), &text).unwrap();
        self.rows = text;
    }

    async fn pass_night(&mut self) {
        let now = self.node.fakes.clock.now();
        let night = mill_model::schedule::next_time(NIGHTLY, None, now).unwrap();
        self.node.fakes.clock.jump_forward(night.since(now) + secs(1));
        // A write makes the node look at its clock.
        self.node.api().set_secret(&"tick".parse().unwrap(), b"1".to_vec().into()).await.unwrap();
        self.settle().await;
        self.expects_backups |= self.policy < 4;
    }

    /// Waits until no backup is due, and notes the new ones.
    async fn settle(&mut self) {
        let id: VolumeId = VOLUME.parse().unwrap();
        until("no backup is due", async || {
            let is_due =
                mill_control::backups::is_wanted(&self.node.cluster(), &id, self.node.fakes.clock.now());
            if is_due { Err("one is".to_owned()) } else { Ok(()) }
        })
        .await;
        self.note_backups().await;
    }

    async fn stored(&self) -> Vec<StoredBackup> {
        let all = self.node.api().call(LIST, &(), &()).await.unwrap();
        all.into_iter().filter(|backup| backup.volume.is_some()).collect()
    }

    async fn note_backups(&mut self) {
        for backup in self.stored().await {
            if self.known.iter().any(|it| it.backup.id == backup.id) {
                continue;
            }
            if let Some(good) = self.known.last().filter(|it| !it.rows.is_empty() && self.rows.is_empty()) {
                self.last_good = Some(good.backup.id.clone());
            }
            self.known.push(KnownBackup { backup, rows: self.rows.clone(), password: self.password });
        }
    }

    /// Lists the first backup of each of the last days.
    fn protected(&self) -> Vec<&KnownBackup> {
        let day = |known: &KnownBackup| known.backup.at.since(Timestamp(0)).as_secs() / DAY.as_secs();
        let firsts = self.known.chunk_by(|one, other| day(one) == day(other)).map(|day| &day[0]);
        firsts.filter(|it| self.age(it) < DAY * PROTECTED_DAYS).collect()
    }

    fn age(&self, known: &KnownBackup) -> Duration {
        self.node.fakes.clock.now().since(known.backup.at)
    }

    async fn check(&self) {
        let stored = self.stored().await;
        let cluster = self.node.cluster();
        let named = cluster.deploys.values().flat_map(|deploy| deploy.backups.values());
        for id in self.protected().into_iter().map(|it| &it.backup.id).chain(named).chain(&self.last_good) {
            assert!(stored.iter().any(|backup| backup.id == *id), "the backup {id} is gone");
        }
        assert!(cluster.retained_secrets.len() <= stored.len() + 50, "unneeded secrets stay");

        let warnings = self.node.api().status().await.unwrap().warnings.concat();
        assert_eq!(warnings.contains("much smaller"), self.last_good.is_some(), "{warnings}");
        let have_stopped = self.known.last().is_some_and(|it| self.age(it) > DAY + secs(3 * 3600));
        if self.expects_backups && have_stopped {
            assert!(warnings.contains("backups have stopped"), "{warnings}");
        } else if self.policy < 4 {
            assert!(!warnings.contains("backups have stopped"), "{warnings}");
        }
    }
}
