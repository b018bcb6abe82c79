//! Measures pgbench on a mirror, beside a plain volume and beside DRBD that its own tools have set up. Then it times full
//! comparisons and failovers.

use std::time::{Duration, Instant};

use super::figures::{rates_beside, report};
use crate::harness::guest::Guest;
use crate::harness::ledger::Database;
use crate::harness::postgres::Session;
use crate::harness::until::poll;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};
use crate::scenarios::mirrors::Shop;
use crate::scenarios::transfers::text;

const ROUNDS: usize = 5;
const WITHIN: Duration = Duration::from_secs(240);

/// The projects, with their ports: on a mirror, on a plain volume, and on DRBD without Mill.
const PROJECTS: [(&str, u16); 3] = [("shop", 5432), ("plain", 5433), ("bare", 5434)];

const VOLUME: &str = r#"volume "data" path="/var/lib/postgresql" size="300M""#;

/// Finds DRBD's tools in a guest.
const TOOLS: &str = "PATH=$PATH:$KERNEL/sbin:$KERNEL/usr/sbin:$KERNEL/lib/drbd:$KERNEL/usr/lib/drbd; set -e";

/// The same layers as Mill's, with DRBD's default settings. It uses the guests' network, and not the mesh.
const BARE_DRBD: &str = "mkdir -p /run/lock /var/lib/drbd; cd /var/lib/mill/volumes
    fallocate -l 300M .bare; fallocate -l 4M .meta
    data=$(losetup --find --show --direct-io=on .bare); meta=$(losetup --find --show --direct-io=on .meta)
    drbdmeta --force 0 v08 $meta flex-external create-md
    drbdsetup-84 new-resource bare; drbdsetup-84 new-minor bare 0 0; drbdsetup-84 attach 0 $data $meta flexible
    drbdsetup-84 connect bare ipv4:$MILL_ADVERTISE:7700 ipv4:$PEER:7700 --protocol=C";

/// Lets the bare DRBD compare checksums as Mill's does, at a fixed rate that the guests can't reach.
const TUNE_BARE: &str = "drbdsetup-84 net-options ipv4:$MILL_ADVERTISE:7700 ipv4:$PEER:7700 --csums-alg=sha256 --max-buffers=20480
    drbdsetup-84 disk-options 0 --c-plan-ahead=0 --c-min-rate=0 --resync-rate=400M";

/// Makes a secondary compare all blocks: Mill's by a failed disk, and the bare one by command.
const BEGIN_COMPARISON: [&str; 2] = [
    "drbdsetup-84 detach $(grep -o '^ *[1-9][0-9]*: cs' /proc/drbd | tr -dc 0-9) --force",
    "drbdsetup-84 invalidate 0",
];

/// Prints the MiB per second of the last copy, from the kernel's log.
const COPY_RATE: &str = r"dmesg | tr -d '[]' | awk '
    /Began resync/ { begun = $1; for (i = 1; i < NF; i++) if ($i ~ /^sync$/) kib = $(i + 1) }
    /Resync done/ { rate = kib / 1024 / ($1 - begun) }
    END { if (!rate) exit 1; print rate }'";

const MOUNT_BARE: &str =
    "drbdsetup-84 primary 0 --force=yes; mkfs.ext4 -q -E nodiscard,root_owner=101:101 /dev/drbd0
    mkdir /var/lib/bare; mount /dev/drbd0 /var/lib/bare";

pub(super) fn run(_: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    deploy(&guests[0], PROJECTS[0], &format!(r#"{VOLUME}; availability "high""#))?;
    let mut shop = Shop::new(Database::Postgres, guests);
    let roles = shop.recover()?;
    // Without the ledger's writes.
    let guests = shop.into_guests();
    throughput(&guests[roles.primary], &guests[roles.secondary])?;
    failovers(&mut Shop::new(Database::Postgres, guests))
}

fn throughput(primary: &Guest, secondary: &Guest) -> Result<(), Failed> {
    for (guest, peer) in [(primary, secondary), (secondary, primary)] {
        guest.shell(&format!("{TOOLS}; PEER={}; {BARE_DRBD}", peer.address()))?;
    }
    primary.shell(&format!("{TOOLS}; {MOUNT_BARE}"))?;
    let node = format!(r#"place {{ node "{}" }}"#, primary.name());
    deploy(primary, PROJECTS[1], &format!("{node}; {VOLUME}"))?;
    deploy(primary, PROJECTS[2], &format!(r#"{node}; mount "/var/lib/bare" path="/var/lib/postgresql""#))?;
    until("the bare DRBD is in sync", WITHIN, || {
        primary.shell("grep ' 0: cs:Connected.*UpToDate/UpToDate' /proc/drbd").map(PollResult::Yes)
    })?;
    for (project, port) in PROJECTS {
        wait_for_answer(primary, port)?;
        pgbench(primary, project, &["--initialize", "-I", "dtGvp", "--scale", "2"])?;
    }

    let mut rates = [vec![], vec![], vec![]];
    for _ in 0..ROUNDS {
        for ((project, _), rates) in PROJECTS.iter().zip(&mut rates) {
            let output = pgbench(primary, project, &["--no-vacuum", "--client", "2", "--time", "10"])?;
            let rate =
                output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
            rates.push(rate.or_fail(&output)?);
        }
    }
    let [mirror, plain, bare] = &rates;
    rates_beside(("pgbench on a mirror", mirror), ("a plain volume", plain))?;
    rates_beside(("pgbench on a mirror", mirror), ("DRBD without Mill", bare))?;

    for (project, _) in &PROJECTS[1..] {
        primary.mill.ok(&["down", "--purge", "--yes", "-p", project])?;
    }
    comparisons(primary, secondary)?;
    secondary.shell(&format!("{TOOLS}; drbdsetup-84 down bare")).map(drop)
}

fn comparisons(primary: &Guest, secondary: &Guest) -> Result<(), Failed> {
    for (guest, peer) in [(primary, secondary), (secondary, primary)] {
        guest.shell(&format!("{TOOLS}; PEER={}; {TUNE_BARE}", peer.address()))?;
    }
    let mut rates = [vec![], vec![]];
    for _ in 0..ROUNDS {
        for (begin, rates) in BEGIN_COMPARISON.iter().zip(&mut rates) {
            secondary.shell(&format!("{TOOLS}; dmesg --clear; {begin}"))?;
            let rate = poll(Duration::from_secs(2), "the comparison has ended", WITHIN, || {
                secondary.shell(COPY_RATE).map(PollResult::Yes)
            })?;
            rates.push(rate.trim().parse().or_fail(&rate)?);
        }
    }
    rates_beside(("MiB compared on a mirror", &rates[0]), ("a tuned DRBD without Mill", &rates[1]))
}

fn failovers(shop: &mut Shop) -> Result<(), Failed> {
    let mut took = vec![];
    for _ in 0..ROUNDS {
        let roles = shop.recover()?;
        let begun = Instant::now();
        shop.guests[roles.primary].cut_power()?;
        wait_for_answer(&shop.guests[roles.secondary], PROJECTS[0].1)?;
        took.push(begun.elapsed());
        shop.serves()?;
    }
    report("from a power cut until PostgreSQL answers", &took)
}

fn deploy(guest: &Guest, (project, port): (&str, u16), storage: &str) -> Result<(), Failed> {
    let image = guest.image("postgresql:debian");
    let config = format!(
        r#"project "{project}"
service "db" {{
    image "{image}"
    network "host"
    env {{ PGPORT "{port}" }}
    stop signal="SIGINT" drain="0s"
    {storage}
}}"#
    );
    let file = guest.mill.home().join("mill.kdl");
    std::fs::write(&file, config).or_fail("a config file")?;
    let mut command = vec!["deploy", "-f", text(&file)?];
    if storage.contains("/var/lib/bare") {
        command.push("--allow-mount=db=/var/lib/bare");
    }
    guest.mill.ok(&command).map(drop)
}

fn wait_for_answer(guest: &Guest, port: u16) -> Result<(), Failed> {
    poll(Duration::from_millis(250), "PostgreSQL answers", WITHIN, || {
        let answer = Session::run_once((guest.address(), port).into(), "SELECT 1", Duration::from_secs(3));
        Ok(PollResult::at(answer.is_ok(), answer))
    })
}

fn pgbench(guest: &Guest, project: &str, arguments: &[&str]) -> Result<String, Failed> {
    let service = format!("{project}/db");
    let command = ["exec", &service, "--", "/usr/local/pgsql/bin/pgbench", "-h", "127.0.0.1"];
    Ok(guest.mill.ok(&[&command[..], arguments, &["postgres"]].concat())?.out)
}
