//! Tests backups from device-mapper snapshots: each has the data of one instant, and a full snapshot, a killed daemon or a power cut
//! costs at most that backup (product promise P15).

use std::fs;
use std::time::Duration;

use serde_json::Value;

use super::transfers::text;
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::FinishedCommand;
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::json::Fields as _;
use crate::harness::world::{SETTLES_WITHIN, settled};
use crate::harness::{Context as _, Failed, PollResult, Running, until};

pub(super) const BACKUPS: Scenario =
    Scenario { name: "backups_from_snapshots", setup: ScenarioSetup::Guest(backups) };

const VOLUME: &str = "shop/data";

/// Deriving a key touches 128 MB, and each page fault of a guest is traced. Beside other guests, a try can pass Mill's deadline.
const STORE_OPENS_WITHIN: Duration = Duration::from_secs(300);

/// The volume's directory in the guest.
const DATA: &str = "/var/lib/mill/volumes/shop/data";

/// The store has a file system of its own, so that freezing that holds an upload back.
pub(super) const STORE: &str = "/var/lib/store";

/// Records how many lines both volumes have at its start, and then adds lines to both in turn.
const WRITER: &str = "touch /data/log /notes/log; echo $(wc -l </data/log) $(wc -l </notes/log) >/data/found; \
                      while true; do echo line >>/data/log; echo line >>/notes/log; sleep 0.1; done";

fn backups(guest: &mut Guest) -> Result<(), Failed> {
    create_store(guest, "200M")?;
    deploy(guest, "")?;
    guest.mill.ok(&["volume", "move", VOLUME, "node-1", "--size", "100M"])?;
    has_devices(guest, "linear")?;

    maps_a_volume_that_an_older_version_has_mounted(guest)?;
    saves_one_instant_while_the_volume_is_written_and_enlarged(guest)?;
    fails_when_the_snapshot_is_full(guest)?;
    survives_a_killed_daemon_and_a_power_cut(guest)?;

    guest.mill.ok(&["down", "--purge", "--yes", "-p", "shop"])?;
    has_devices(guest, "")?;
    let loop_devices = guest.shell("losetup --list --noheadings --output BACK-FILE")?;
    expect(loop_devices.trim() == format!("{STORE}.img"), "only the store has a loop device", loop_devices)
}

/// Deploys a writer with two volumes. The second has no size, so a backup copies its files.
fn deploy(guest: &Guest, size: &str) -> Result<(), Failed> {
    let image = guest.image("busybox:debian");
    let config = format!(
        r#"project "shop"
service "app" {{
    image "{image}"
    entrypoint "sh" "-c" "{WRITER}"
    network "host"
    volume "data" path="/data" {size}
    volume "notes" path="/notes"
    stop signal="SIGKILL" drain="0s"
}}"#
    );
    let file = guest.mill.home().join("mill.kdl");
    fs::write(&file, config).or_fail("a config file")?;
    guest.mill.ok(&["deploy", "-f", text(&file)?]).map(drop)
}

/// Replaces an earlier store.
pub(crate) fn create_store(guest: &Guest, size: &str) -> Result<(), Failed> {
    guest.shell(&format!("umount --lazy {STORE}; rm -rf {STORE} {STORE}.img"))?;
    guest.shell(&format!(
        "mkdir {STORE} && mkfs.ext4 -q {STORE}.img {size} && fallocate -l {size} {STORE}.img"
    ))?;
    guest.shell(&format!("mount -o loop {STORE}.img {STORE} && rmdir {STORE}/lost+found"))?;
    set_store(guest, STORE)
}

pub(super) fn set_store(guest: &Guest, directory: &str) -> Result<(), Failed> {
    until("the store is set", STORE_OPENS_WITHIN, || {
        let set = guest
            .mill
            .feed(&["backup", "store", "set", directory, "--passphrase-file", "-"], "correct horse");
        match set {
            Err(slow) if slow.to_string().contains("couldn't open the backup store in") => Err(slow),
            outcome => Ok(PollResult::Yes(outcome.map(drop))),
        }
    })?
}

fn maps_a_volume_that_an_older_version_has_mounted(guest: &Guest) -> Result<(), Failed> {
    guest.mill.ok(&["stop", "shop/app"])?;
    guest.shell(&format!("umount {DATA}"))?;
    has_devices(guest, "")?;
    guest.shell(&format!("mount -o loop {DATA}.img {DATA}"))?;
    guest.mill.ok(&["start", "shop/app"])?;
    settled(&guest.mill, "shop", "app", 1)?;
    has_devices(guest, "linear")
}

fn saves_one_instant_while_the_volume_is_written_and_enlarged(guest: &Guest) -> Result<(), Failed> {
    guest.shell(&format!("echo before >{DATA}/zz"))?;
    let backup = hold_backup(guest)?;
    guest.shell(&format!("echo after >{DATA}/zz && sync"))?;
    deploy(guest, r#"size="200M""#)?;
    guest.shell(&format!("test $(df --output=size -m {DATA} | tail -1) -gt 150"))?;
    guest.shell(&format!("rm {DATA}/zz && sync"))?;

    let ended = release(guest, backup)?;
    expect(ended.code == 0, "the backup succeeds", &ended)?;
    has_devices(guest, "linear")?;

    guest.mill.ok(&["volume", "restore", VOLUME, "--yes"])?;
    until("both volumes are from one instant", SETTLES_WITHIN, || {
        let counts = guest.shell(&format!("cat {DATA}/found"))?;
        let counts: Vec<u64> = counts.split_whitespace().flat_map(str::parse).collect();
        let is_new = guest.shell(&format!("test {DATA}/found -nt {DATA}/zz")).is_ok();
        Ok(PollResult::at(is_new && matches!(counts[..], [data, notes] if data.abs_diff(notes) <= 1), counts))
    })?;
    let found = guest.shell(&format!("cat {DATA}/zz"))?;
    expect(found == "before\n", "the backup has the file of its instant", found)
}

fn fails_when_the_snapshot_is_full(guest: &Guest) -> Result<(), Failed> {
    let before = backup_ids(guest)?;
    // Mill keeps a twentieth of the disk free, and a snapshot gets half of the rest: 30 MB.
    let filler =
        "$(df --output=size,avail -B1 /var/lib | awk 'NR == 2 { printf \"%.0f\", $2 - $1 / 20 - 60e6 }')";
    guest.shell(&format!("fallocate -l {filler} /var/lib/filler"))?;
    // New data, so that the upload has something to wait for.
    guest.shell(&format!("head -c 1M /dev/urandom >{DATA}/new"))?;
    let backup = hold_backup(guest)?;
    guest.shell(&format!("dd if=/dev/zero of={DATA}/large bs=1M count=50 conv=fsync"))?;

    let ended = release(guest, backup)?;
    expect(ended.code == 1 && ended.err.contains("ran out of space"), "the backup fails", &ended)?;
    expect(backup_ids(guest)? == before, "the store has no new backup", &before)?;
    guest.shell(&format!("rm /var/lib/filler {DATA}/large"))?;
    has_devices(guest, "linear")
}

fn survives_a_killed_daemon_and_a_power_cut(guest: &mut Guest) -> Result<(), Failed> {
    let backup = hold_backup(guest)?;
    guest.kill_daemon()?;
    let ended = release(guest, backup)?;
    expect(ended.code == 0, "the next daemon makes the backup", &ended)?;
    has_devices(guest, "linear")?;

    let backup = hold_backup(guest)?;
    guest.shell(&format!("echo synced >{DATA}/zz && sync {DATA}/zz"))?;
    guest.cut_power_and_boot()?;
    drop(backup);
    guest.shell(&format!("mount -o loop {STORE}.img {STORE}"))?;
    until("the synced write is there", SETTLES_WITHIN, || {
        guest.shell(&format!("grep -x synced {DATA}/zz")).map(PollResult::Yes)
    })?;
    guest.mill.ok(&["volume", "backup", VOLUME])?;
    guest.mill.ok(&["backup", "verify", VOLUME]).map(drop)
}

/// Begins a backup, and returns when its snapshot is taken. It can't end before [`release`].
fn hold_backup(guest: &Guest) -> Result<Running, Failed> {
    guest.shell(&format!("fsfreeze --freeze {STORE}"))?;
    let backup = guest.mill.begin(&["volume", "backup", VOLUME])?;
    has_devices(guest, "snapshot snapshot-origin")?;
    Ok(backup)
}

fn release(guest: &Guest, mut backup: Running) -> Result<FinishedCommand, Failed> {
    guest.shell(&format!("fsfreeze --unfreeze {STORE}"))?;
    until("the backup ends", 3 * SETTLES_WITHIN, || Ok(PollResult::at(backup.has_ended()?, backup.said())))?;
    backup.ended()
}

/// Waits until device-mapper has exactly these targets, in alphabetical order.
fn has_devices(guest: &Guest, targets: &str) -> Result<(), Failed> {
    until(&format!("the devices are `{targets}`"), SETTLES_WITHIN, || {
        let found = guest.shell("dmsetup table | awk '{ print $4 }' | sort | xargs")?;
        Ok(PollResult::at(found.trim() == targets, found))
    })
}

fn backup_ids(guest: &Guest) -> Result<Vec<Value>, Failed> {
    let listed = guest.mill.json(&["volume", "backups", VOLUME])?;
    listed.list("")?.iter().map(|backup| backup.at("/id").cloned()).collect()
}
