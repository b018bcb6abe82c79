//! The scenarios: one file per theme, each scenario a function that fails with what it saw.

use std::path::Path;

use crate::harness::guest::Guest;
use crate::harness::servers::Servers;
use crate::harness::stock::{self, StockServers};
use crate::harness::{Failed, Machine, SystemdMachine, World};

mod access;
mod addresses;
mod adoption;
mod api;
mod applications;
mod availability;
mod backups;
mod bad_day;
mod bad_registries;
mod bad_versions;
mod base_images;
mod behind_nat;
mod builds;
mod ca_ends;
mod canaries;
mod checks;
mod clean;
mod cloud;
mod cloud_init;
mod compose;
mod compose_data;
mod daemon_down;
mod day_two;
mod disks;
mod endurance;
mod environments;
mod every_actor;
mod exec;
mod false_positives;
mod formation;
mod getting_started;
mod hello;
mod imports;
mod init;
mod killed_processes;
mod leases;
mod like_docker;
mod linearizable;
mod machine;
mod mapped;
mod membership;
mod memory;
pub(crate) mod mirrors;
mod neighbours;
mod nfs;
mod operator_workflow;
mod order;
mod outages;
mod over_ssh;
mod own_data;
mod paths;
mod plain_reboot;
mod prefetch;
mod previews;
mod private_network;
mod progress;
mod random_kills;
mod recovery;
mod refusals;
mod registries;
mod rehearsals;
mod rolling;
mod routes;
mod secrets;
mod shipping;
mod shop;
pub(crate) mod snapshots;
mod standbys;
mod stock_debian;
mod stock_failover;
mod stolen;
mod systemd;
mod task_input;
mod tasks;
mod time_jumps;
pub(crate) mod transfers;
mod typing;
mod unmodified;
mod upgraded;
pub(crate) mod volumes;
mod zones;

pub use adoption::WHOLE_HOST as ADOPTION;
pub use like_docker::{APPLICATIONS, ON_DOCKER, has_docker_compose};
pub use nfs::NFS;

/// An end-to-end test of the release binary.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// The machine that it needs, and its function.
    pub setup: ScenarioSetup,
}

/// The machine that a scenario runs on, with its function.
#[derive(Debug)]
pub enum ScenarioSetup {
    /// A machine alone: it is about the harness itself.
    Machine(fn(&mut Machine) -> Result<(), Failed>),
    /// The same, and the binary of a released commit.
    Older(&'static str, fn(&Machine, &Path) -> Result<(), Failed>),
    /// A machine whose registry also has the images of real applications, which take minutes to build.
    Application(fn(&Machine) -> Result<(), Failed>),
    /// A machine with a node on it.
    Node(fn(&mut World) -> Result<(), Failed>),
    /// The same, its address one of the network's and not of the loopback device's.
    Addressed(fn(&mut World) -> Result<(), Failed>),
    /// A machine with a node on it, where the kernel gives the node no BPF: programs must obey `PORT`.
    Unmapped(fn(&mut World) -> Result<(), Failed>),
    /// A node whose actors panic to order: its program is built with the feature `faults`.
    Faulty(fn(&mut World) -> Result<(), Failed>),
    /// A whole machine under systemd beside it, and Mill's package.
    Booted(fn(&Machine, SystemdMachine, &Path) -> Result<(), Failed>),
    /// Three machines under systemd that have sshd and no Mill, and Mill's package.
    Servers(fn(&Machine, Servers, &Path) -> Result<(), Failed>),
    /// Virtual machines with Debian that have sshd and no Mill.
    Stock(&'static [stock::Server], fn(StockServers) -> Result<(), Failed>),
    /// A node in User-Mode Linux, whose kernel has device-mapper.
    Guest(fn(&mut Guest) -> Result<(), Failed>),
    /// A cluster of three such nodes, whose kernels also have DRBD.
    Guests(fn(&Machine, Vec<Guest>) -> Result<(), Failed>),
    /// The same, whose nodes and command lines run a released commit.
    OlderGuests(&'static str, fn(&Machine, Vec<Guest>) -> Result<(), Failed>),
}

impl ScenarioSetup {
    /// Returns true if its nodes run in User-Mode Linux.
    pub const fn has_guests(&self) -> bool {
        matches!(self, Self::Guest(_) | Self::Guests(_) | Self::OlderGuests(..))
    }

    /// Returns true for a cluster of emulated machines. Beside other scenarios, its nodes miss their time limits.
    pub const fn needs_all_cores(&self) -> bool {
        matches!(self, Self::Guests(_) | Self::OlderGuests(..))
    }
}

/// The scenarios of `cargo prove`. They use only the images of `e2e/apps` and the packages of the unit tests.
pub const QUICK: &[Scenario] = &[routes::ROUTES, secrets::SECRETS, formation::FORMATION, exec::EXEC];

/// The core set, which CI adds in every run. With [`QUICK`] it touches each subsystem once. The longest ones start first.
pub const CORE: &[Scenario] = &[
    backups::SHOP_RETURNS,
    own_data::NOTES,
    rehearsals::REHEARSAL,
    like_docker::COMMANDS,
    systemd::SYSTEMD,
    availability::ANY_SERVER,
    outages::OUTAGES,
    compose::UP,
    compose_data::KEEPS,
    upgraded::FROM_BF3EBD3,
    upgraded::FROM_D4583BA,
    upgraded::FROM_2A6A27C,
    upgraded::FROM_071FAA5,
    upgraded::FROM_570E751,
    getting_started::TUTORIALS,
    private_network::THREE,
    like_docker::DATA,
    killed_processes::KILLED,
    recovery::RECOVERY,
    access::ROLES,
    tasks::TASKS,
    clean::CLEAN,
    mapped::SOME,
];

/// Scenarios that take turns in CI: see [`crate::harness::rotation`]. The longest ones come first.
pub const FURTHER: &[Scenario] = &[
    mirrors::FAULTS,
    over_ssh::OVER_SSH,
    mirrors::LIFE_CYCLE,
    mirrors::PROTECTION,
    mirrors::UPGRADE,
    mirrors::FORCED_RECOVERY,
    mirrors::RECOVERY_IN_UPGRADE,
    snapshots::BACKUPS,
    plain_reboot::PLAIN_REBOOT,
    transfers::UNDER_LOAD,
    zones::MOVE,
    behind_nat::BEHIND_NAT,
    cloud_init::JOIN,
    standbys::SHOP_FAILS_OVER,
    availability::SNAPSHOTS,
    leases::RUNS_ONCE,
    compose::THREE,
    bad_versions::ROLL_BACK,
    like_docker::LIFECYCLE,
    bad_day::BAD_DAY,
    day_two::DAY_TWO,
    ADOPTION,
    like_docker::KEYS,
    random_kills::CONTAINERD,
    endurance::HUNDRED,
    endurance::LIVES,
    applications::STOCK,
    bad_registries::FAULTS,
    rolling::ROLLING,
    private_network::CLUSTERED,
    private_network::CLIENT_RULES,
    private_network::WITHOUT_MESH,
    private_network::ONE,
    private_network::MODES,
    private_network::CLUSTERED_ON_ONE,
    private_network::CLIENT_RULES_ON_ONE,
    private_network::NARROW,
    private_network::OVERLAPPING,
    private_network::IPV6_ONLY,
    private_network::REJECTING,
    ca_ends::CA_ENDS,
    shop::SHOP,
    volumes::POSTGRES,
    random_kills::DAEMON,
    random_kills::PLANE,
    mapped::PORTS,
    every_actor::ACTORS,
    transfers::CRASHES,
    backups::ENLARGED,
    cloud::CLOUD,
    machine::ITSELF,
    hello::UNCHANGED,
    hello::ROLLS,
    hello::REPLICAS,
    order::PROJECTS,
    typing::TYPING,
    stolen::STOLEN,
    api::DESCRIBED,
    refusals::REQUESTS,
    unmodified::NGINX_REDIS,
    unmodified::CLASH,
    progress::SLOW_REGISTRY,
    killed_processes::OWN,
    disks::FULL,
    disks::SLOW,
    time_jumps::TIME,
    canaries::CANARIES,
    shipping::SHIPPING,
    imports::REVERTED,
    NFS,
    builds::ON_NODE,
    builds::ON_LAPTOP,
    base_images::REVERTED,
    compose_data::ON_THREE,
    own_data::DIRECTORY,
    membership::REFUSALS,
    membership::AT_ONCE,
    membership::ALL_KILLED,
    membership::RESTARTED,
    membership::MOVED,
    membership::LEFT,
    membership::REJOINED,
    membership::REMOVED,
    paths::PATHS,
    false_positives::DOUBTS,
    linearizable::LINEARIZABLE,
    private_network::DEVELOPMENT,
    volumes::SHARED,
    environments::PREVIEWS,
    previews::GREEDY,
    previews::WILDCARD,
    applications::OFFICE,
    disks::FAILS,
    getting_started::INSTALL,
    hello::DEPLOYS,
    order::DEPENDENCIES,
    checks::CHECKS,
    operator_workflow::DAY,
    task_input::INPUT,
    init::INIT,
    registries::LOGIN,
    api::OUTLIVES,
    daemon_down::SIGTERM,
    refusals::CONFIGS,
    mapped::NO_BPF,
    prefetch::IMAGES_FIRST,
    progress::USAGE,
    memory::MEMORY,
    addresses::ADDRESSES,
    neighbours::NEIGHBOURS,
];

/// Scenarios that run only by name, because they emulate whole machines.
pub const ON_STOCK_SERVERS: &[Scenario] = &[stock_debian::INSTALL, stock_failover::FAILOVER];

/// The scenario of `cargo xtask soak`, which runs for hours and belongs to no other set.
pub const SOAK: &[Scenario] = &[mirrors::SOAK];

/// Paths of the product, each with the scenarios that test it.
pub const AREAS: &[(&[&str], &[Scenario])] = &[
    (
        &[
            "src/cli/machines/",
            "src/cli/commands/node_add.rs",
            "src/cli/commands/upgrade.rs",
            "src/local/package.rs",
        ],
        &[over_ssh::OVER_SSH, behind_nat::BEHIND_NAT],
    ),
    (&["src/cli/commands/adopt/", "src/local/docker/", "actors/monitor/docker_check.rs"], &[ADOPTION]),
    (&["actors/keys/", "actors/monitor/expiry.rs", "src/api/client/"], &[ca_ends::CA_ENDS]),
    (
        &["src/cli/deploy/", "src/project/", "src/compose/", "src/fsm/storage.rs"],
        &[
            compose_data::ON_THREE,
            own_data::DIRECTORY,
            applications::STOCK,
            compose::THREE,
            like_docker::KEYS,
            environments::PREVIEWS,
        ],
    ),
    (
        &["src/control/leader/", "src/scheduler/"],
        &[
            hello::ROLLS,
            hello::REPLICAS,
            canaries::CANARIES,
            order::PROJECTS,
            bad_versions::ROLL_BACK,
            like_docker::LIFECYCLE,
            order::DEPENDENCIES,
        ],
    ),
    (&["src/api/", "actors/http/"], &[api::DESCRIBED, refusals::REQUESTS, api::OUTLIVES, init::INIT]),
    (
        &["actors/monitor/", "actors/http/dashboard/", "src/cli/interactive/console/"],
        &[bad_day::BAD_DAY, day_two::DAY_TWO],
    ),
    (&["src/fsm/quota/", "actors/http/resources/deploys/"], &[previews::GREEDY]),
    (&["src/drivers/network/acme/", "src/control/certificates.rs"], &[previews::WILDCARD]),
    (
        &[
            "src/cli/storage/image/",
            "src/project/images/",
            "src/local/builder/",
            "src/local/image/",
            "actors/http/resources/builder.sh",
            "actors/http/resources/builders.rs",
        ],
        &[builds::ON_LAPTOP, builds::ON_NODE],
    ),
    (&["src/config/"], &[refusals::CONFIGS, applications::OFFICE]),
    (
        &["src/alloc/", "actors/agent/", "actors/alloc/", "src/drivers/runtime/containers/"],
        &[
            random_kills::CONTAINERD,
            random_kills::DAEMON,
            killed_processes::OWN,
            checks::CHECKS,
            memory::MEMORY,
            task_input::INPUT,
        ],
    ),
    (
        &["src/drivers/network/datapath/", "actors/datapath/"],
        &[
            private_network::ONE,
            private_network::MODES,
            private_network::CLIENT_RULES,
            mapped::PORTS,
            private_network::NARROW,
            private_network::OVERLAPPING,
            private_network::IPV6_ONLY,
            private_network::REJECTING,
            addresses::ADDRESSES,
            neighbours::NEIGHBOURS,
            mapped::NO_BPF,
        ],
    ),
    (
        &["src/drivers/network/mesh/", "actors/mesh/", "src/gossip/"],
        &[paths::PATHS, false_positives::DOUBTS, private_network::WITHOUT_MESH],
    ),
    (
        &["src/drivers/runtime/images/", "actors/images/", "actors/channels/pull_progress.rs"],
        &[bad_registries::FAULTS, progress::SLOW_REGISTRY, registries::LOGIN, prefetch::IMAGES_FIRST],
    ),
    (
        &[
            "src/volume/",
            "src/drivers/volumes/",
            "actors/volumes/",
            "actors/channels/confirmations.rs",
            "actors/channels/volume_progress.rs",
        ],
        &[
            snapshots::BACKUPS,
            volumes::POSTGRES,
            transfers::CRASHES,
            imports::REVERTED,
            cloud::CLOUD,
            transfers::UNDER_LOAD,
            standbys::SHOP_FAILS_OVER,
            volumes::SHARED,
        ],
    ),
    (
        &[
            "src/volume/mirror/",
            "src/fsm/mirror/",
            "src/fsm/apply/mirrors.rs",
            "src/fsm/apply/mirror_changes.rs",
            "src/fsm/apply/mirror_switches.rs",
            "src/control/leader/mirrors.rs",
            "src/control/leader/mirrors/",
            "src/drivers/volumes/persistent/mirror.rs",
            "src/drivers/volumes/mirror/",
            "src/drivers/volumes/block/drbd/",
        ],
        &[mirrors::FAULTS, mirrors::LIFE_CYCLE, mirrors::PROTECTION, mirrors::UPGRADE],
    ),
    (&["src/fsm/apply/absences.rs", "src/control/takeover.rs"], &[mirrors::FORCED_RECOVERY]),
    (&["actors/clones.rs", "actors/node/clones.rs", "src/fsm/standby.rs"], &[availability::SNAPSHOTS]),
    (&["src/store/", "actors/backups/"], &[backups::ENLARGED, snapshots::BACKUPS]),
    (
        &["src/consensus/", "src/wal/", "actors/raft/"],
        &[linearizable::LINEARIZABLE, membership::ALL_KILLED, disks::FULL, disks::FAILS],
    ),
    (&["src/edge/", "actors/plane/"], &[rolling::ROLLING, random_kills::PLANE]),
    (
        &["actors/agent/shutdown.rs", "src/mill/daemon/", "src/mill/package/"],
        &[plain_reboot::PLAIN_REBOOT, daemon_down::SIGTERM, getting_started::INSTALL],
    ),
    (&["src/cli/commands/drain/", "src/control/members/", "src/fsm/zone.rs"], &[zones::MOVE]),
    (&["actors/kit/"], &[every_actor::ACTORS]),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_scenario_has_a_name_of_its_own() {
        let all = [QUICK, CORE, FURTHER, APPLICATIONS, ON_DOCKER, ON_STOCK_SERVERS, SOAK];
        let names: Vec<&str> = all.into_iter().flatten().map(|scenario| scenario.name).collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "{names:?}");
    }
}
