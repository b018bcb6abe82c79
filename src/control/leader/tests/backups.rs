//! Tests the times of backups, their sets, and their retention.

use std::time::Duration;

use mill_fsm::DataCommand;
use mill_fsm::backup::{
    BackupFailure, BackupPause, BackupStore, FailedVerification, SavedBackup, StateSaved, StoreSchedule,
    StoreVerified,
};
use mill_model::backup::{SavedVolume, Snapshot, StatePosition, Subject};
use mill_model::spec::BackupPolicy;
use mill_model::{Digest, Term, VolumeId};

use super::volumes::{deploy, mounting, three_nodes};
use super::*;
use crate::backups::{
    History, due, long_pause, prune_grace, recovery, set_of, state_due, troubles, unprotected, verification,
};

pub(super) fn id(name: &str) -> VolumeId {
    format!("shop/{name}").parse().unwrap()
}

pub(super) const fn hour(hour: u64) -> Timestamp {
    Timestamp(hour * 3_600_000)
}

pub(super) fn nightly(volume: &str, keep: u32) -> BackupPolicy {
    BackupPolicy {
        volume: id(volume).name,
        schedule: "0 3 * * *".to_owned(),
        time_zone: None,
        keep,
        tiers: Default::default(),
        before: None,
        pause: true,
        all_volumes: true,
    }
}

/// The cluster saves as `own`, and was restored from `parent`.
fn set_store(world: &mut World) {
    let store = BackupStore {
        location: "/b".into(),
        series: "own".into(),
        sealed: [1].into(),
        has_old_key: false,
        state_backups: Default::default(),
        former_series: vec!["parent".to_owned()],
        status: Default::default(),
        schedule: Default::default(),
    };
    world.apply(DataCommand::SetStore(Some(Box::new(store))).into()).unwrap();
}

/// One service writes to `x` and `y`.
pub(super) fn with_policies(backups: Vec<BackupPolicy>) -> World {
    let mut world = three_nodes();
    deploy(&mut world, vec![ServiceSpec { backups, ..mounting("a", &["x", "y"], false) }]);
    set_store(&mut world);
    world
}

fn snapshot(series: &str, at: u64, name: &str, subject: Subject) -> Snapshot {
    Snapshot {
        id: format!("{name}{at}"),
        series: series.to_owned(),
        subject,
        at: hour(at),
        bytes: Bytes(0),
        written_by: None,
    }
}

/// A backup of the volume that has this name now.
pub(super) fn saved(world: &World, name: &str) -> SavedVolume {
    let created_at = Some(world.cluster.volumes[&id(name)].created_at);
    SavedVolume {
        id: id(name),
        size: None,
        created_at,
        with: [].into(),
        replica: None,
        is_companion: false,
        record: None,
    }
}

pub(super) fn of_volume(series: &str, at: u64, volume: SavedVolume) -> Snapshot {
    snapshot(series, at, &volume.id.name.to_string(), Subject::Volume(volume))
}

#[test]
fn backup_is_due_by_its_last_success_and_reported_when_it_fails_or_is_late() {
    let mut world = three_nodes();
    let timings = Timings::default();
    let plain = mounting("a", &["x"], false);
    deploy(&mut world, vec![plain.clone()]);
    let before = world.healthy("shop/a");
    let scheduled = ServiceSpec { backups: vec![nightly("x", 2)], ..plain };
    let deployed = world.begin(&project("shop", vec![scheduled], vec![]), DeployKind::Deploy);
    world.settle("shop/a");
    assert_eq!(world.outcome(deployed), Outcome::Succeeded);
    assert_eq!(world.healthy("shop/a"), before, "nothing is restarted for it");
    let look = |world: &World, at| {
        let troubles = troubles(&world.cluster, hour(at), &timings).into_iter().map(|(_, text)| text);
        let volume = &world.cluster.volumes[&id("x")];
        (due(&world.cluster, &id("x"), volume, &timings), troubles.collect::<String>())
    };
    assert!(matches!(look(&world, 1), (None, trouble) if trouble.contains("has no store")));
    set_store(&mut world);
    assert_eq!(look(&world, 4), (Some(hour(3)), String::new()));
    assert!(look(&world, 5).1.contains("node-1 hasn't saved it yet"));
    let report = |world: &mut World, result| {
        world.apply(DataCommand::ReportBackup { volume: Some(id("x")), result }.into()).unwrap();
    };
    let failure = BackupFailure { begun_at: hour(3), ended_at: hour(4), reason: "disk full".to_owned() };
    report(&mut world, Err(failure));
    assert_eq!(look(&world, 4), (Some(hour(4).after(timings.backup_retry)), "shop/x: disk full".to_owned()));
    report(
        &mut world,
        Ok(SavedBackup {
            id: "ab".to_owned(),
            begun_at: hour(80),
            bytes: Bytes(1),
            pause: None,
            interval_days: None,
        }),
    );
    assert_eq!(look(&world, 80), (Some(hour(99)), String::new()));
    assert!(look(&world, 10).1.contains("a clock that was ahead"));
}

#[test]
fn default_schedule_covers_the_volumes_whose_config_has_none() {
    let own = |schedule: &str| vec![BackupPolicy { schedule: schedule.to_owned(), ..nightly("y", 9) }];
    let cases = [
        (vec![], vec!["x", "y"], Some(hour(2)), 2),
        (own("0 5 * * *"), vec!["x", "y"], Some(hour(5)), 2),
        (own("never"), vec!["x"], None, 1),
    ];
    for (policies, named, due_of_y, saved_with_x) in cases {
        let mut world = with_policies(policies);
        let named: Vec<VolumeId> = named.into_iter().map(id).collect();
        assert_eq!(unprotected(&world.cluster, hour(1)), Vec::from_iter(&named));
        let backups = Some("0 2 * * *".to_owned());
        let schedule = StoreSchedule { backups, keep: 1, ..StoreSchedule::default() };
        world.apply(DataCommand::SetSchedule(schedule).into()).unwrap();
        let cluster = &world.cluster;
        assert_eq!(unprotected(cluster, hour(1)), Vec::from_iter(&named), "a schedule is no backup");
        let next = |name| due(cluster, &id(name), &cluster.volumes[&id(name)], &Timings::default());
        assert_eq!([next("x"), next("y")], [Some(hour(2)), due_of_y]);
        assert_eq!(set_of(cluster, &id("x")).len(), saved_with_x);
        let all = [1, 2].map(|at| of_volume("own", at, saved(&world, "x")));
        assert_eq!(History::new(cluster, &all).expired_volumes(&id("x").project, hour(999)), ["x1"]);
    }
}

#[test]
fn default_schedule_saves_the_volume_of_an_undeployed_project_once_and_expires_nothing() {
    let mut world = with_policies(vec![nightly("x", 90)]);
    let schedule =
        StoreSchedule { backups: Some("0 2 * * *".to_owned()), keep: 1, ..StoreSchedule::default() };
    world.apply(DataCommand::SetSchedule(schedule).into()).unwrap();
    let last = SavedBackup {
        id: "ab".to_owned(),
        begun_at: hour(1),
        bytes: Bytes(1),
        pause: None,
        interval_days: None,
    };
    world.apply(DataCommand::ReportBackup { volume: Some(id("x")), result: Ok(last) }.into()).unwrap();
    world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    world.settle("shop/a");
    let cluster = &world.cluster;
    let next = |name| due(cluster, &id(name), &cluster.volumes[&id(name)], &Timings::default());
    assert_eq!([next("x"), next("y")], [None, Some(hour(2))]);
    let all =
        [(1, "x"), (2, "x"), (3, "y"), (4, "y")].map(|(at, name)| of_volume("own", at, saved(&world, name)));
    assert!(History::new(cluster, &all).expired_volumes(&id("x").project, hour(999)).is_empty());
    assert_eq!(unprotected(cluster, hour(999)), [&id("y")]);
}

#[test]
fn requested_backup_protects_a_volume_for_about_a_week() {
    let mut world = with_policies(vec![]);
    let last = SavedBackup {
        id: "ab".to_owned(),
        begun_at: hour(1),
        bytes: Bytes(1),
        pause: None,
        interval_days: None,
    };
    world.apply(DataCommand::ReportBackup { volume: Some(id("x")), result: Ok(last) }.into()).unwrap();
    assert_eq!([7, 9].map(|days| unprotected(&world.cluster, hour(24 * days)).len()), [1, 2]);
}

#[test]
fn failed_verification_is_repeated_alone_after_a_new_backup_or_a_day() {
    let mut world = with_policies(vec![]);
    let timings = Timings::default();
    let report = |world: &mut World, at| {
        let last = SavedBackup {
            id: "ab".to_owned(),
            begun_at: hour(at),
            bytes: Bytes(1),
            pause: None,
            interval_days: None,
        };
        world.apply(DataCommand::ReportBackup { volume: Some(id("x")), result: Ok(last) }.into()).unwrap();
    };
    assert_eq!(verification::due(&world.cluster, &timings), None);
    // The first of January 1970 was a Thursday.
    let schedule = StoreSchedule { verification: Some("0 5 * * sun".to_owned()), ..StoreSchedule::default() };
    world.apply(DataCommand::SetSchedule(schedule).into()).unwrap();
    assert_eq!(verification::due(&world.cluster, &timings), Some(hour(77)));
    report(&mut world, 1);
    let failure =
        FailedVerification { volume: Some(id("x")), backup: "ab".to_owned(), reason: String::new() };
    let verified = StoreVerified { at: hour(77), retried_at: hour(77), failures: vec![failure] };
    world.apply(DataCommand::StoreVerified(verified).into()).unwrap();
    assert_eq!(verification::due(&world.cluster, &timings), Some(hour(101)));
    report(&mut world, 80);
    assert_eq!(verification::due(&world.cluster, &timings), Some(hour(77).after(timings.backup_retry)));
    let store = world.cluster.backup_store.as_ref().unwrap();
    assert_eq!(verification::subjects(&world.cluster, store, false), [Some(id("x"))]);
    assert_eq!(verification::subjects(&world.cluster, store, true).len(), 3);
}

#[test]
fn cancelled_backup_waits_for_its_next_scheduled_time() {
    let mut world = with_policies(vec![nightly("x", 2)]);
    world.now = hour(4);
    world.apply(DataCommand::RequestBackup(id("x")).into()).unwrap();
    world.apply(DataCommand::CancelBackup(id("x")).into()).unwrap();
    let volume = &world.cluster.volumes[&id("x")];
    assert_eq!(due(&world.cluster, &id("x"), volume, &Timings::default()), Some(hour(27)));
}

#[test]
fn requested_backup_stays_due_when_the_store_is_set_again() {
    let mut world = with_policies(vec![]);
    world.now = hour(4);
    world.apply(DataCommand::RequestBackup(id("x")).into()).unwrap();
    set_store(&mut world);
    let volume = &world.cluster.volumes[&id("x")];
    assert_eq!(due(&world.cluster, &id("x"), volume, &Timings::default()), Some(hour(4)));
}

#[test]
fn recovery_makes_the_next_deploy_repeat_a_migration_that_its_backup_lacks() {
    let mut world = with_policies(vec![]);
    let version = |image| {
        let migrate = mill_model::TaskSpec { on_deploy: Some(true), ..task("migrate", image) };
        project("shop", vec![mounting("a", &["x", "y"], false)], vec![migrate])
    };
    let migrate = |world: &mut World, at, image| {
        world.now = hour(at);
        let deploy = world.begin(&version(image), DeployKind::Deploy);
        world.settle("shop/a");
        assert_eq!(world.outcome(deploy), Outcome::Succeeded);
    };
    let reruns = |world: &World, image| {
        let mut cluster = world.cluster.clone();
        recovery::begin(&mut cluster, None);
        recovery::reopen_tasks(&mut cluster);
        let steps = cluster.preview(&version(image), DeployKind::Deploy, &[].into());
        steps.iter().any(|step| step.change == mill_fsm::Change::Run)
    };

    migrate(&mut world, 1, "t1");
    let last = SavedBackup {
        id: "ab".to_owned(),
        begun_at: hour(2),
        bytes: Bytes(1),
        pause: None,
        interval_days: None,
    };
    world.apply(DataCommand::ReportBackup { volume: Some(id("x")), result: Ok(last) }.into()).unwrap();
    assert!(!reruns(&world, "t1"));
    migrate(&mut world, 3, "t2");
    assert!(reruns(&world, "t2"));
}

#[test]
fn prune_spares_the_data_of_a_backup_that_has_been_due_for_days() {
    let world = with_policies(vec![nightly("x", 2)]);
    let hours = |down: DownNodes, now| {
        prune_grace(&world.cluster, &down, hour(now), &Timings::default()).as_secs() / 3600
    };
    assert_eq!(hours([].into(), 1), 23);
    assert_eq!(hours([].into(), 103), 123);
    assert_eq!(hours([NodeId(1)].into(), 103), 23, "a node that is down saves nothing");
}

#[test]
fn state_is_due_soon_after_a_deploy_and_hourly_otherwise() {
    let mut world = with_policies(vec![]);
    let last = SavedBackup {
        id: "ab".to_owned(),
        begun_at: hour(1),
        bytes: Bytes(1),
        pause: None,
        interval_days: None,
    };
    world.apply(DataCommand::ReportBackup { volume: None, result: Ok(last) }.into()).unwrap();
    let next = |world: &World| state_due(&world.cluster, hour(1), &Timings::default()).unwrap();
    assert_eq!(next(&world), hour(2));
    deploy(&mut world, vec![mounting("a", &["x"], false)]);
    assert_eq!(next(&world), hour(1).after(Duration::from_secs(2)));
    let changes = world.cluster.backup_store.as_ref().unwrap().status.changes;
    world.apply(DataCommand::StateSaved(StateSaved { changes, ..StateSaved::default() }).into()).unwrap();
    assert_eq!(next(&world), hour(2));
    assert_eq!(
        state_due(&world.cluster, hour(0), &Timings::default()),
        Some(hour(0)),
        "the clock was set back"
    );
}

#[test]
fn volumes_of_a_service_form_a_set_unless_their_policies_say_otherwise() {
    let only_scheduled = |name| BackupPolicy { all_volumes: false, ..nightly(name, 1) };
    let unpaused = BackupPolicy { pause: false, ..nightly("y", 1) };
    for (policies, expected) in [
        (vec![], [2, 2]),
        (vec![nightly("x", 1)], [2, 2]),
        (vec![only_scheduled("x")], [1, 2]),
        (vec![only_scheduled("x"), only_scheduled("y")], [2, 2]),
        (vec![nightly("x", 1), unpaused], [1, 1]),
    ] {
        let world = with_policies(policies.clone());
        assert_eq!(["x", "y"].map(|name| set_of(&world.cluster, &id(name)).len()), expected, "{policies:?}");
    }
}

#[test]
fn latest_backup_and_retention_follow_the_volume_and_not_its_name() {
    let world = with_policies(vec![nightly("x", 1)]);
    let present = || saved(&world, "x");
    let deleted = SavedVolume { created_at: Some(hour(999)), ..present() };
    let all = [
        of_volume("own", 1, SavedVolume { created_at: None, ..present() }),
        of_volume("own", 2, present()),
        of_volume("parent", 3, present()),
        of_volume("own", 4, deleted),
        of_volume("rehearsal", 5, present()),
    ];
    let latest =
        |from: usize| History::new(&world.cluster, &all[from..]).latest(&id("x")).unwrap().id.clone();
    assert_eq!([0, 2, 3, 4].map(latest), ["x2", "x3", "x4", "x5"]);
    assert_eq!(History::new(&world.cluster, &all).expired_volumes(&id("x").project, hour(999)), ["x1"]);
}

#[test]
fn backup_from_before_the_store_was_removed_belongs_to_the_cluster() {
    let mut world = with_policies(vec![nightly("x", 1)]);
    world.apply(DataCommand::BeginEpoch { term: Term(2), previous_end: Timestamp(0) }.into()).unwrap();
    let position = world.cluster.position().unwrap();
    let of_copy = StatePosition { epoch: hour(2), time: hour(2) };
    let all = [("removed", 1, position), ("test", 2, of_copy)].map(|(series, at, position)| Snapshot {
        written_by: Some(position),
        ..of_volume(series, at, saved(&world, "x"))
    });
    world.now = hour(3);
    world.apply(DataCommand::SetStore(None).into()).unwrap();
    set_store(&mut world);
    assert_eq!(History::new(&world.cluster, &all).latest_own(&id("x")), Some(&all[0]));
}

#[test]
fn set_stays_while_one_of_its_due_volumes_keeps_it_and_an_incomplete_one_does_not_count() {
    let world = with_policies(vec![nightly("x", 1), nightly("y", 1)]);
    let member = |at, name, other, is_companion| {
        of_volume(
            "own",
            at,
            SavedVolume { with: [id(other).name].into(), is_companion, ..saved(&world, name) },
        )
    };
    let all = [
        member(1, "x", "y", false),
        member(1, "y", "x", false),
        member(2, "x", "y", false),
        member(2, "y", "x", true),
        member(3, "x", "y", false),
        member(3, "y", "x", true),
        member(4, "x", "y", false),
    ];
    let history = History::new(&world.cluster, &all);
    assert_eq!(history.latest(&id("x")).unwrap().id, "x3");
    assert_eq!(history.expired_volumes(&id("x").project, hour(999)), ["x2", "y2"]);
}

#[test]
fn burst_of_deploys_expires_no_hourly_state_and_no_image_that_one_runs() {
    let world = with_policies(vec![]);
    let digest = |digit: &str| format!("sha256:{}", digit.repeat(64)).parse::<Digest>().unwrap();
    let image = |digit| Subject::Image {
        repository: Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() },
        digest: digest(digit),
    };
    let state = |at, digit| snapshot("own", at, "state", Subject::State { images: [digest(digit)].into() });
    let mut all = vec![snapshot("own", 0, "old", image("1")), snapshot("own", 0, "used", image("2"))];
    all.push(state(1, "1"));
    all.extend((2..=48).map(|at| state(at, "2")));
    all.extend((0..21).map(|number| Snapshot { id: format!("burst{number}"), ..state(49, "3") }));
    assert_eq!(History::new(&world.cluster, &all).expired_states(), ["burst0", "state1", "old0"]);
}

#[test]
fn long_pause_is_blamed_on_the_volumes_whose_files_were_copied() {
    let mut world = with_policies(vec![]);
    for (milliseconds, copied, blamed) in [
        (1000, [true, true], ""),
        (1001, [true, true], "xy"),
        (5000, [false, true], "y"),
        (5000, [false, false], "xy"),
    ] {
        for (name, copied_files) in ["x", "y"].into_iter().zip(copied) {
            let pause = Some(BackupPause { milliseconds, copied_files });
            let saved = SavedBackup {
                id: "ab".to_owned(),
                begun_at: hour(1),
                bytes: Bytes(1),
                pause,
                interval_days: None,
            };
            world
                .apply(DataCommand::ReportBackup { volume: Some(id(name)), result: Ok(saved) }.into())
                .unwrap();
        }
        let named = ["x", "y"].into_iter().filter(|name| long_pause(&world.cluster, &id(name)).is_some());
        assert_eq!(named.collect::<String>(), blamed, "{milliseconds} ms, copied: {copied:?}");
    }
}

#[test]
fn volume_with_its_own_schedule_gets_a_last_backup_after_its_project_is_down() {
    let mut world = with_policies(vec![nightly("x", 2)]);
    let last = SavedBackup {
        id: "ab".to_owned(),
        begun_at: hour(3),
        bytes: Bytes(1),
        pause: None,
        interval_days: None,
    };
    world.apply(DataCommand::ReportBackup { volume: Some(id("x")), result: Ok(last) }.into()).unwrap();
    world.now = hour(12);
    world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    world.settle("shop/a");

    let next = |cluster: &Cluster| due(cluster, &id("x"), &cluster.volumes[&id("x")], &Timings::default());
    assert_eq!(next(&world.cluster), Some(hour(27)));
    world.apply(Command::ForgetAllocs(world.cluster.allocs.keys().cloned().collect())).unwrap();
    assert_eq!((world.cluster.allocs.len(), next(&world.cluster)), (0, Some(hour(27))));

    world.cluster.volumes[&id("x")].copied_from = Some("production".parse().unwrap());
    assert_eq!(next(&world.cluster), None, "a copy may still need cleaning");
    assert!(world.apply(DataCommand::RequestBackup(id("x")).into()).is_err());
}
