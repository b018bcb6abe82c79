//! Whole nodes in this process: every actor and the wiring of production, over fakes and paused time.
//!
//! # Why
//!
//! Paused time jumps to the next timer whenever no task can go on, and a task that waits for a socket can't: each
//! hop of a request over a Unix socket costs as much time as lies before the next timer, which might be the request's
//! own deadline. So a [`Beat`] wakes up a hundred times a second, and a hop costs a hundredth of a second.

mod anywhere;
mod audit;
mod availability;
mod backups;
mod certificates;
mod client;
mod cloud;
mod compose_commands;
mod compose_habits;
mod cron_jobs;
mod deletions;
mod devices;
mod disks;
mod domains;
mod exhaustion;
mod first_deploy;
mod formation;
mod full_restore;
mod image_updates;
mod images;
mod initial_data;
mod keys;
mod kills;
mod leases;
mod leaving;
mod machine;
mod mesh;
mod mounts;
mod node_paths;
mod notify;
mod one_off_secrets;
mod panics;
mod plans;
mod points_in_time;
mod ports;
mod previews;
mod programs;
mod project_commands;
mod project_model;
mod purge;
mod random_faults;
mod recovery;
mod rehearsals;
mod replacements;
mod restarts;
mod reverts;
mod rollbacks;
mod sealed;
mod secrets;
mod shipping;
mod shutdown;
mod standbys;
mod tasks;
mod test_cluster;
mod timeline;
mod transfers;
mod trials;
mod user_workflows;
mod volumes;
mod whole_project;
mod withdrawal;

use std::time::Duration;

use mill_drivers::fakes::Fakes;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use programs::Programs;

/// Maximum delay of one hop over a socket.
const BEAT: Duration = Duration::from_millis(10);

/// Keeps paused time from leaping while a request is on its way, and a machine's programs going.
struct Beat(JoinHandle<()>);

impl Beat {
    fn start(fakes: Fakes, mut programs: Programs) -> Self {
        Self(tokio::spawn(async move {
            loop {
                programs.go_on(&fakes);
                tokio::time::sleep(BEAT).await;
            }
        }))
    }
}

impl Drop for Beat {
    fn drop(&mut self) {
        self.0.abort();
    }
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Waits until it is so, and panics with what `is_so` saw if it isn't within an hour of paused time.
async fn until<T>(what: &str, mut is_so: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + secs(3600);
    let mut pause = ms(1);
    loop {
        match is_so().await {
            Ok(seen) => return seen,
            Err(seen) => assert!(Instant::now() < deadline, "it never came that {what}: {seen}"),
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 21 / 20).min(ms(100));
    }
}

/// Lets time pass.
async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}
