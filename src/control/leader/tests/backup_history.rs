//! Tests which backups and secrets are kept over weeks, and the reports of backups that shrink or stop.

use mill_fsm::DataCommand;
use mill_fsm::backup::{SavedBackup, StoreSchedule};
use mill_model::Pin;
use mill_model::backup::{SavedVolume, Snapshot};
use mill_model::retention::{DAY, Tiers};
use mill_model::spec::BackupPolicy;

use super::backups::{hour, id, nightly, of_volume, saved, with_policies};
use super::volumes::{deploy, mounting};
use super::*;
use crate::backups::{History, Trouble, interval_days, secrets_of, troubles};

/// The volume `shop/x` and its backups. Their ids are `x` and their hour.
struct Store {
    world: World,
    all: Vec<Snapshot>,
    bytes: Bytes,
}

impl Store {
    fn new(policy: BackupPolicy) -> Self {
        Self { world: with_policies(vec![policy]), all: vec![], bytes: Bytes(1000) }
    }

    fn configure(&mut self, policy: BackupPolicy) {
        deploy(
            &mut self.world,
            vec![ServiceSpec { backups: vec![policy], ..mounting("a", &["x", "y"], false) }],
        );
    }

    /// Saves, expires and reports, as a node does.
    fn back_up(&mut self, at: u64) {
        self.world.now = hour(at);
        let cluster = &self.world.cluster;
        let record = Some(History::new(cluster, &self.all).record(&id("x"), hour(at)));
        let volume = SavedVolume { record, ..saved(&self.world, "x") };
        self.all.push(Snapshot { bytes: self.bytes, ..of_volume("own", at, volume) });
        let expired = History::new(cluster, &self.all).expired_volumes(&id("x").project, hour(at));
        self.all.retain(|snapshot| !expired.contains(&snapshot.id));

        let last = SavedBackup {
            id: format!("x{at}"),
            begun_at: hour(at),
            bytes: self.bytes,
            pause: None,
            interval_days: interval_days(cluster, &id("x"), hour(at)),
        };
        self.apply(DataCommand::ReportBackup { volume: Some(id("x")), result: Ok(last) }.into());
    }

    fn pass_nights(&mut self, days: std::ops::Range<u64>) {
        days.for_each(|day| self.back_up(day * 24 + 3));
    }

    fn apply(&mut self, command: Command) {
        self.world.apply(command).unwrap();
    }

    /// Lists the days of the backups that were made at 03:00.
    fn nights(&self) -> Vec<u64> {
        let hours = self.all.iter().map(|snapshot| snapshot.at.0 / hour(1).0);
        hours.filter(|hour| hour % 24 == 3).map(|hour| hour / 24).collect()
    }

    fn troubles(&self, at: u64) -> Vec<Trouble> {
        let all = troubles(&self.world.cluster, hour(at), &Timings::default());
        all.into_iter().map(|(subject, _)| subject).collect()
    }
}

#[test]
fn requested_backups_expire_only_each_other() {
    let mut store = Store::new(nightly("x", 3));
    store.pass_nights(0..5);
    (101..115).for_each(|at| store.back_up(at));
    assert_eq!(store.nights(), [2, 3, 4]);
    assert_eq!(store.all.len(), 6);
}

#[test]
fn lower_keep_and_a_faster_schedule_apply_only_to_later_backups() {
    let mut store = Store::new(nightly("x", 4));
    store.pass_nights(0..5);
    store.configure(BackupPolicy { schedule: "0 * * * *".to_owned(), ..nightly("x", 1) });
    (100..120).for_each(|at| store.back_up(at));
    assert_eq!((store.nights(), store.all.len()), (vec![1, 2, 3, 4], 5));
    (120..200).for_each(|at| store.back_up(at));
    assert_eq!(store.all.len(), 1, "each has expired at its own time");
}

#[test]
fn requested_backups_stay_by_their_own_keep_after_it_was_lowered() {
    let mut store = Store::new(nightly("x", 3));
    store.pass_nights(0..1);
    (4..7).for_each(|at| store.back_up(at));
    store.configure(nightly("x", 1));
    store.back_up(7);
    assert_eq!(Vec::from_iter(store.all.iter().map(|it| it.id.as_str())), ["x3", "x5", "x6", "x7"]);
}

#[test]
fn record_tells_the_volumes_in_use_from_those_that_the_config_has_dropped() {
    let mut store = Store::new(nightly("x", 1));
    deploy(&mut store.world, vec![mounting("a", &["x"], false)]);
    let record = History::new(&store.world.cluster, &[]).record(&id("x"), hour(1));
    assert_eq!((record.used_volumes, record.unused_volumes), ([id("x").name].into(), [id("y").name].into()));
}

#[test]
fn backup_without_a_record_stays_for_two_weeks() {
    let world = with_policies(vec![nightly("x", 1)]);
    let all = [1, 2].map(|at| of_volume("own", at, saved(&world, "x")));
    let expired = |at| History::new(&world.cluster, &all).expired_volumes(&id("x").project, hour(at));
    assert!(expired(14 * 24).is_empty());
    assert_eq!(expired(14 * 24 + 1), ["x1"]);
}

#[test]
fn set_stays_while_it_has_the_last_backup_of_a_companion() {
    let world = with_policies(vec![nightly("x", 1)]);
    let mut all = vec![];
    for at in [1, 2] {
        let x = SavedVolume { with: [id("y").name].into(), ..saved(&world, "x") };
        let y = SavedVolume { with: [id("x").name].into(), is_companion: true, ..saved(&world, "y") };
        all.extend([x, y].map(|volume| of_volume("own", at, volume)));
    }
    all.push(of_volume("own", 3, saved(&world, "x")));
    let of_a_later_volume = SavedVolume { created_at: Some(hour(4)), ..saved(&world, "y") };
    all.push(of_volume("own", 5, of_a_later_volume));
    assert_eq!(History::new(&world.cluster, &all).expired_volumes(&id("x").project, hour(999)), ["x1", "y1"]);
}

#[test]
fn backup_that_a_deploy_names_does_not_expire() {
    let mut store = Store::new(nightly("x", 1));
    store.pass_nights(0..1);
    let deploys = &mut store.world.cluster.deploys;
    let last = *deploys.keys().next_back().unwrap();
    Arc::make_mut(deploys.get_mut(&last).unwrap()).backups.insert(id("x").name, "x3".to_owned());
    store.pass_nights(1..5);
    assert_eq!(store.nights(), [0, 4]);
}

#[test]
fn tiers_keep_the_first_backup_of_each_period() {
    let tiers = Tiers { daily: 3, weekly: 2, monthly: 3, ..Tiers::default() };
    let mut store = Store::new(BackupPolicy { tiers, ..nightly("x", 1) });
    store.pass_nights(0..101);
    // In 1970, the months began on the days 31, 59 and 90, and the days 88 and 95 were Mondays.
    assert_eq!(store.nights(), [31, 59, 88, 90, 95, 98, 99, 100]);

    store.configure(nightly("x", 1));
    store.pass_nights(101..110);
    assert_eq!(store.nights(), [59, 90, 109]);
}

#[test]
fn floor_keeps_the_first_backup_of_each_day_whatever_the_config_says() {
    let mut store = Store::new(nightly("x", 1));
    let schedule = StoreSchedule { protected_days: Some(3), ..StoreSchedule::default() };
    store.apply(DataCommand::SetSchedule(schedule).into());
    for day in 0..6 {
        (3..9).for_each(|at| store.back_up(day * 24 + at));
    }
    assert_eq!((store.nights(), store.all.len()), (vec![3, 4, 5], 4));
}

#[test]
fn last_good_backup_of_an_emptied_volume_stays_until_it_is_dismissed() {
    let mut store = Store::new(nightly("x", 1));
    store.pass_nights(0..2);
    store.bytes = Bytes(100);
    store.pass_nights(2..3);
    assert_eq!(store.troubles(52), [], "a tenth is no loss");

    store.bytes = Bytes(0);
    store.pass_nights(3..60);
    assert_eq!((store.nights(), store.troubles(1420)), (vec![2, 59], vec![Trouble::Shrunk(id("x"))]));

    store.apply(DataCommand::DismissBackupProblems(id("x")).into());
    store.pass_nights(60..61);
    assert_eq!((store.nights(), store.troubles(1444)), (vec![60], vec![]));
}

#[test]
fn shrunk_backup_stays_a_problem_after_its_volume_is_deleted() {
    let mut store = Store::new(nightly("x", 1));
    store.pass_nights(0..1);
    store.bytes = Bytes(0);
    store.pass_nights(1..2);
    store.world.cluster.volumes.remove(&id("x"));
    assert_eq!(store.troubles(28), [Trouble::Shrunk(id("x"))]);
}

#[test]
fn volume_that_loses_or_slows_its_schedule_is_a_problem_until_it_is_dismissed() {
    let stopped = vec![Trouble::Stopped(id("x"))];
    for (schedule, at_once) in [("never", stopped.clone()), ("0 3 1 1 *", vec![])] {
        let mut store = Store::new(nightly("x", 2));
        store.pass_nights(0..2);
        store.configure(BackupPolicy { schedule: schedule.to_owned(), ..nightly("x", 2) });
        store.back_up(28);
        assert_eq!((store.troubles(29), store.troubles(55)), (at_once, stopped.clone()), "{schedule}");

        store.apply(DataCommand::DismissBackupProblems(id("x")).into());
        store.back_up(56);
        assert_eq!(store.troubles(999), []);
    }
}

#[test]
fn volume_without_a_schedule_in_the_place_of_one_with_backups_is_a_problem() {
    for (schedule, expected) in [("never", vec![Trouble::Stopped(id("x"))]), ("0 3 * * *", vec![])] {
        let mut store = Store::new(nightly("x", 2));
        store.pass_nights(0..1);
        let mut renamed = mounting("a", &["z", "y"], false);
        renamed.container.volumes[0].path = "/x".to_owned();
        renamed.backups = vec![BackupPolicy { schedule: schedule.to_owned(), ..nightly("z", 2) }];
        deploy(&mut store.world, vec![renamed]);
        assert_eq!(store.troubles(4), expected, "{schedule}");
    }
}

#[test]
fn volume_in_use_that_waits_for_a_clean_task_has_lost_its_schedule() {
    let mut store = Store::new(nightly("x", 2));
    store.pass_nights(0..1);
    store.world.cluster.volumes[&id("x")].clean_task = Some("nothing".parse().unwrap());
    assert_eq!(store.troubles(4), [Trouble::Stopped(id("x"))]);
}

#[test]
fn cancelled_backups_are_a_problem_but_a_weekend_without_one_is_not() {
    let mut store = Store::new(BackupPolicy { schedule: "0 3 * * mon-fri".to_owned(), ..nightly("x", 2) });
    // The second day of 1970 was a Friday.
    store.pass_nights(0..2);
    assert_eq!(store.troubles(98), []);
    store.world.now = hour(99);
    store.apply(DataCommand::CancelBackup(id("x")).into());
    assert_eq!(store.troubles(102), [Trouble::Stopped(id("x"))]);
}

#[test]
fn version_of_a_secret_stays_as_long_as_a_backup_from_its_time() {
    let mut store = Store::new(nightly("x", 2));
    let secret: mill_model::SecretId = "shop/key".parse().unwrap();
    let set = |value| Command::SetSecret { secret: secret.clone(), sealed: vec![value], by: String::new() };
    let unneeded = |store: &Store, at| {
        History::new(&store.world.cluster, &store.all).unneeded_secrets(hour(at), DAY, None)
    };
    store.apply(set(1));
    store.pass_nights(0..1);
    (2..30).for_each(|value| store.apply(set(value)));
    store.apply(Command::DeleteSecret { secret: secret.clone(), by: String::new() });
    assert_eq!(unneeded(&store, 4), [], "a backup may be running");
    let others = unneeded(&store, 28);
    assert_eq!(others.len(), 28);
    store.apply(DataCommand::EraseSecrets(others).into());

    let saved = secrets_of(&store.world.cluster, &store.all[0]);
    let mut revived = store.world.cluster.clone();
    let command = DataCommand::ReviveSecrets(saved.clone()).into();
    revived.apply(&Entry { now: hour(5), command }.encode()).unwrap().unwrap();
    let present = revived.secret(&secret).unwrap();
    assert_eq!(*present.versions[&present.latest].sealed, [1]);

    store.pass_nights(1..3);
    assert_eq!(unneeded(&store, 52), saved);
    let in_new_store =
        History::new(&store.world.cluster, &[]).unneeded_secrets(hour(52), DAY, Some(hour(51)));
    assert_eq!(in_new_store, []);
}

#[test]
fn secret_from_the_time_of_a_removed_store_is_retained() {
    let mut store = Store::new(nightly("x", 2));
    let [earlier, later]: [mill_model::SecretId; 2] = ["shop/old", "shop/new"].map(|id| id.parse().unwrap());
    let set = |secret: &mill_model::SecretId| Command::SetSecret {
        secret: secret.clone(),
        sealed: vec![1],
        by: String::new(),
    };
    store.apply(set(&earlier));
    store.apply(DataCommand::SetStore(None).into());
    store.world.now = hour(9);
    store.apply(set(&later));
    for secret in [earlier.clone(), later] {
        store.apply(Command::DeleteSecret { secret, by: String::new() });
    }
    assert!(store.world.cluster.retained_secrets.keys().map(|pin| &pin.secret).eq([&earlier]));
}

#[test]
fn backup_without_a_record_has_the_secrets_of_its_project_and_time() {
    let mut store = Store::new(nightly("x", 2));
    for (at, name) in [(1, "shop/key"), (1, "shop/gone"), (1, "blog/key"), (3, "shop/key"), (7, "shop/key")] {
        store.world.now = hour(at);
        store.apply(Command::SetSecret { secret: name.parse().unwrap(), sealed: vec![1], by: String::new() });
    }
    for (at, name) in [(8, "shop/gone"), (10, "shop/key"), (10, "blog/key")] {
        store.world.now = hour(at);
        store.apply(Command::DeleteSecret { secret: name.parse().unwrap(), by: String::new() });
    }
    let cluster = &store.world.cluster;
    let backup = |at| of_volume("own", at, saved(&store.world, "x"));
    let names =
        |pins: Vec<Pin>| pins.iter().map(|pin| format!("{}@{}", pin.secret, pin.version)).collect::<Vec<_>>();

    assert_eq!(names(secrets_of(cluster, &backup(5))), ["shop/gone@1", "shop/key@2"]);
    assert_eq!(names(secrets_of(cluster, &backup(9))), ["shop/key@3"]);
    let unneeded = History::new(cluster, &[backup(5)]).unneeded_secrets(hour(999), DAY, None);
    assert_eq!(names(unneeded), ["blog/key@1", "shop/key@3"]);
}

#[test]
fn recovery_takes_no_older_backup_in_the_place_of_a_missing_one() {
    let mut store = Store::new(nightly("x", 2));
    store.pass_nights(0..2);
    let cluster = &mut store.world.cluster;
    crate::backups::recovery::begin(cluster, None);
    let restore =
        |all: &[_]| crate::backups::recovery::restore(cluster, all, &id("x"), &DownNodes::new(), hour(50));

    assert!(matches!(restore(&store.all), DataCommand::BeginTransfer(_)));
    let refusal = restore(&store.all[..1]);
    assert!(
        matches!(&refusal, DataCommand::FailRecovery(_, why) if why.contains("is missing")),
        "{refusal:?}"
    );
}
