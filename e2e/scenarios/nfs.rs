//! Tests that replicas share an export of the kernel's NFS server, and wait while that is away.

use std::fs;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, World, until};

/// It needs a kernel with NFS, as that of the virtual machine is.
pub const NFS: Scenario = Scenario { name: "replicas_share_an_export", setup: ScenarioSetup::Addressed(nfs) };

const EXPORT: &str = "/run/export";

/// Each replica counts into a file of its own, and ends at the first error.
const CONFIG: &str = r#"project "shop"
service "web" {
    image IMAGE(busybox:debian)
    entrypoint "sh" "-c" "trap exit TERM; n=0; while n=$$((n + 1)); echo $$n >> /media/${alloc.id}; do sleep 1; done; exit 1"
    replicas 2
    volume "media" path="/media" nfs="127.0.0.1:/"
    stop drain="0s"
}
"#;

/// Clients get their locks back within ten seconds after a start.
const START: &str = "rpc.nfsd --no-nfs-version 3 --grace-time 10 --lease-time 10 2";

fn nfs(world: &mut World) -> Result<(), Failed> {
    shell("modprobe -a nfsd nfsv4").or_fail("a kernel with NFS, as `--vm` has it")?;
    shell(&format!(
        "mkdir {EXPORT}; mount -t tmpfs export {EXPORT}; mount -t tmpfs state /var/lib/nfs; mkdir /var/lib/nfs/v4recovery; \
         touch /var/lib/nfs/etab; mount -t nfsd nfsd /proc/fs/nfsd; exportfs -o rw,fsid=0,no_root_squash 127.0.0.1:{EXPORT}; \
         rpc.mountd --no-nfs-version 2 --no-nfs-version 3 >/dev/null 2>&1; {START}"
    ))?;
    world.deploy_ok(CONFIG)?;
    let before = world.settled("shop", "web", 2)?;
    write_on()?;

    shell("rpc.nfsd 0")?;
    warns(world, true)?;
    world.node.kill_daemon()?;
    world.node.ready()?;
    world.mill.ok(&["top", "--json"])?;
    world.mill.ok(&["scale", "shop/web", "3", "--detach"])?;
    until("`why` names the server", SETTLES_WITHIN, || {
        world
            .mill
            .run(&["why", "shop/web"])
            .map(|why| PollResult::at(why.out.contains("127.0.0.1 doesn't answer"), why))
    })?;
    shell(START)?;
    warns(world, false)?;
    write_on()?;
    let after = world.allocs("shop", "web")?;
    let is_same = |old: &serde_json::Value| {
        after.iter().any(|new| new["id"] == old["id"] && new["incarnation"] == old["incarnation"])
    };
    expect(before.iter().all(is_same), "the replicas have waited", &after)?;

    shell("rpc.nfsd 0")?;
    warns(world, true)?;
    let mut undeploy = world.mill.begin(&["undeploy", "shop", "--yes"])?;
    until("the replicas end", SETTLES_WITHIN * 2, || {
        undeploy.has_ended().map(|has| PollResult::at(has, world.allocs("shop", "web")))
    })?;
    let mounts = fs::read_to_string("/proc/mounts").or_fail("the mounts")?;
    expect(!mounts.contains(" nfs4 ") && counts()?.len() >= 2, "it is unmounted, and has its files", mounts)
}

/// The last number of each replica. None is missing before it.
fn counts() -> Result<Vec<usize>, Failed> {
    let count = |file: fs::DirEntry| {
        let text = fs::read_to_string(file.path()).or_fail("a replica's file")?;
        expect(
            text.lines().zip(1..).all(|(line, number)| line == number.to_string()),
            "no write is lost",
            &text,
        )?;
        Ok(text.lines().count())
    };
    fs::read_dir(EXPORT).or_fail(EXPORT)?.flatten().map(count).collect()
}

fn write_on() -> Result<(), Failed> {
    let before = counts()?.into_iter().max().unwrap_or_default();
    until("two replicas write", SETTLES_WITHIN, || {
        counts().map(|now| PollResult::at(now.iter().filter(|count| **count > before).count() >= 2, now))
    })
}

fn warns(world: &World, is_away: bool) -> Result<(), Failed> {
    until("`status` says whether the server answers", SETTLES_WITHIN, || {
        let status = world.mill.json(&["status"])?;
        let warns =
            status.list("/warnings")?.iter().any(|it| it.to_string().contains("file server doesn't answer"));
        Ok(PollResult::at(warns == is_away, status))
    })
}

fn shell(script: &str) -> Result<(), Failed> {
    Tool::new("sh").args(["-ec", script]).run().map(drop)
}
