//! Changes a protected project in the ways that must keep its mirror in sync, and then lets its nodes fail.

use super::super::transfers::text;
use super::{DATA, RECOVERS_WITHIN, Roles, Shop};
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::ledger::Database;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

const FILLER: &str = "/var/lib/mill/volumes/filler";
const FILES: &str = "/var/lib/mill/volumes/shop/files";

/// The part of a volume of 1 GiB that a short copy may read. Its empty file system takes 33 MiB at most.
const SHORT_COPY_KIB_MAX: u64 = 64 << 10;

pub(super) fn run(machine: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    // DRBD disconnects from a secondary whose disk stalls, and other scenarios can stall this machine's disk for that long.
    guests.iter().try_for_each(Guest::skip_flushes)?;
    let mut shop = Shop::new(Database::Program, guests);
    shop.deploy("high", r#"size="32M""#)?;
    shop.is_protected("a new volume is protected when its service starts")?;
    let roles = shop.recover()?;
    let connection = shop.marks(roles)?;

    let uploads = uploads(&shop);
    refuses_a_volume_for_a_full_secondary(&shop, roles, &uploads)?;
    shop.deploy_with("high", r#"size="32M""#, &uploads)?;
    has_read_little(&shop.guests[roles.primary])?;
    shop.deploy_with("high", r#"size="96M""#, &uploads)?;
    shop.has_grown(roles.primary)?;
    shop.mill()?.ok(&["undeploy", "shop", "--yes"])?;
    shop.deploy_with("high", r#"size="96M""#, &uploads)?;
    shop.recover()?;
    expect(shop.marks(roles)? == connection, "the mirror has never disconnected", &connection)?;
    has_equal_images(&shop, roles)?;

    survives_a_power_cut(&mut shop, roles)?;
    let roles = shop.recover()?;
    continues_with_a_full_disk(&mut shop, roles)?;
    let roles = shop.recover()?;
    halts_without_losing_its_cache(&shop, roles)?;
    catches_up_after_a_reboot(&mut shop, roles.primary)?;
    halt(&shop.guests[roles.primary], "true")?;
    catches_up_after_a_reboot(&mut shop, roles.primary)?;

    // The secondary begins first. If it also ends first, the primary's containers hang, and its halt fails.
    keeps_its_cache_when_both_halt(&mut shop, r#""$BINARY" halt >/dev/null 2>&1 &"#, r#""$BINARY" halt"#)?;
    if machine.long {
        keeps_its_cache_when_both_halt(&mut shop, r#""$BINARY" halt"#, r#""$BINARY" halt || true"#)?;
    }
    Ok(())
}

/// A service that shares a volume of the database, has a new one, and takes 10 s to stop.
fn uploads(shop: &Shop) -> String {
    let image = shop.guests[0].image("hello:v1");
    format!(
        r#"service "uploads" {{
    image "{image}"
    command "stubborn"
    network "host"
    availability "high"
    volume "wal" path="/wal" size="32M" shared=#true
    volume "files" path="/files" size="1G"
    stop drain="0s" grace="10s"
}}"#
    )
}

fn refuses_a_volume_for_a_full_secondary(shop: &Shop, roles: Roles, uploads: &str) -> Result<(), Failed> {
    let file = shop.write_config("high", r#"size="32M""#, uploads)?;
    let is_refused = |expected: bool| {
        until("the plan follows the secondary's free space", RECOVERS_WITHIN, || {
            let plan = shop.mill()?.run(&["plan", "-f", text(&file)?])?;
            Ok(PollResult::at(plan.err.contains("has their mirror, and must reserve") == expected, plan))
        })
    };
    shop.guests[roles.secondary].shell(&format!("fallocate -l 5G {FILLER}"))?;
    is_refused(true)?;
    shop.guests[roles.secondary].shell(&format!("rm {FILLER}"))?;
    is_refused(false)
}

fn has_read_little(node: &Guest) -> Result<(), Failed> {
    let most_read = r"grep -o 'dr:[0-9]*' /proc/drbd | cut -d: -f2 | sort -n | tail -1";
    let read = node.shell(most_read)?;
    let kib: u64 = read.trim().parse().or_fail(&read)?;
    let log = node.shell("dmesg | grep drbd | tail -40")?;
    expect(kib < SHORT_COPY_KIB_MAX, "equal blocks weren't read", format_args!("{kib} KiB\n{log}"))
}

/// Checks the blocks that DRBD hasn't compared.
fn has_equal_images(shop: &Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    for volume in [DATA, FILES] {
        let checksum = format!("dd if={volume}.img bs=1M iflag=direct status=none | cksum");
        primary.shell(&format!("fsfreeze --freeze {volume}"))?;
        let sums = [primary.shell(&checksum)?, shop.guests[roles.secondary].shell(&checksum)?];
        primary.shell(&format!("fsfreeze --unfreeze {volume}"))?;
        expect(sums[0] == sums[1], &format!("both images of {volume} are equal"), sums)?;
    }
    Ok(())
}

fn survives_a_power_cut(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &mut shop.guests[roles.primary];
    // It doesn't fit into the volume's first size.
    primary.shell(&format!("dd if=/dev/urandom of={DATA}/large bs=1M count=48 conv=fsync"))?;
    let checksum = format!("cksum {DATA}/large");
    let written = primary.shell(&checksum)?;
    primary.cut_power()?;

    shop.is_served_by(roles.secondary)?;
    let found = shop.guests[roles.secondary].shell(&checksum)?;
    expect(found == written, "the secondary has the file in the new space", found)
}

fn continues_with_a_full_disk(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let free = "$(df --output=avail -k /var/lib/mill/volumes | tail -1)";
    shop.guests[roles.primary].shell(&format!(
        "fallocate -l $(({free} - 1024))K {FILLER} && ! dd if=/dev/zero of={FILLER}-rest bs=4K && sync -f {FILLER}"
    ))?;
    shop.guests[roles.secondary].cut_power()?;
    shop.is_served_by(roles.primary)?;
    shop.guests[roles.primary].shell(&format!("rm {FILLER}*")).map(drop)
}

fn halts_without_losing_its_cache(shop: &Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    until("the uploads run", RECOVERS_WITHIN, || primary.shell("pgrep -f stubborn$").map(PollResult::Yes))?;
    // It takes longer to write than the secondary takes to notice that the first volume is released.
    halt(primary, &format!("(head -c 60M /dev/urandom; echo uploaded) >{FILES}/upload"))?;
    until("the secondary has the file that was only in the cache", RECOVERS_WITHIN, || {
        shop.guests[roles.secondary]
            .shell(&format!("tail -c 9 {FILES}/upload | grep -x uploaded"))
            .map(PollResult::Yes)
    })?;
    shop.is_served_by(roles.secondary)
}

/// The node has halted. A full comparison would read all of its image.
fn catches_up_after_a_reboot(shop: &mut Shop, node: usize) -> Result<(), Failed> {
    shop.guests[node].cut_power()?;
    let primary = shop.serves()?;
    shop.guests[primary].shell(&format!("dd if=/dev/urandom of={FILES}/later bs=1M count=2 conv=fsync"))?;
    let roles = shop.recover()?;
    expect(roles.secondary == node, "the node is the secondary again", roles)?;
    has_read_little(&shop.guests[node])?;
    has_equal_images(shop, roles)
}

/// Without its daemon, the primary can't ask to continue alone.
fn keeps_its_cache_when_both_halt(
    shop: &mut Shop,
    on_secondary: &str,
    on_primary: &str,
) -> Result<(), Failed> {
    let roles = shop.recover()?;
    let (primary, secondary) = (&shop.guests[roles.primary], &shop.guests[roles.secondary]);
    end_daemon(secondary)?;
    end_daemon(primary)?;
    primary.shell(&format!("echo last >{FILES}/last"))?;
    secondary.shell(on_secondary)?;
    primary.shell(on_primary)?;
    shop.guests[roles.primary].cut_power()?;
    shop.guests[roles.secondary].cut_power()?;

    let roles = shop.recover()?;
    until("the file that was only in the cache is there", RECOVERS_WITHIN, || {
        shop.guests[roles.primary]
            .shell(&format!("grep -x last {FILES}/last && rm {FILES}/last && sync"))
            .map(PollResult::Yes)
    })
    .map(drop)
}

/// Ends the daemon, runs a last command, and stops the node's containers and volumes.
pub(super) fn halt(node: &Guest, last_command: &str) -> Result<(), Failed> {
    end_daemon(node)?;
    node.shell(&format!(r#"{last_command} && "$BINARY" halt"#)).map(drop)
}

fn end_daemon(node: &Guest) -> Result<(), Failed> {
    // The daemon's parent would start it again.
    node.shell(r#"kill -9 $(ps -o ppid= -p "$(cat /run/daemon.pid)"); kill $(cat /run/daemon.pid)"#)?;
    until("the daemon has ended", RECOVERS_WITHIN, || {
        node.shell("! kill -0 $(cat /run/daemon.pid)").map(PollResult::Yes)
    })
    .map(drop)
}
