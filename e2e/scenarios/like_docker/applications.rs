//! Real applications are installed, used, upgraded and restored from a dump by the script that does so under Docker.
//!
//! Each runs on three nodes: once from a node, where the project's paths are bind mounts, and once from a remote client.

use super::{Case, from_a_client, on_mill};
use crate::harness::hosts::Hosts;
use crate::scenarios::{Scenario, ScenarioSetup};

/// They run by name and in `prove-long`.
pub const APPLICATIONS: &[Scenario] = &[
    Scenario {
        name: "mediawiki_on_a_node",
        setup: ScenarioSetup::Application(|machine| on_mill(machine, 3, &MEDIAWIKI)),
    },
    Scenario {
        name: "mediawiki_from_a_client",
        setup: ScenarioSetup::Application(|machine| from_a_client(&Hosts::start(machine, 3)?, &MEDIAWIKI)),
    },
    Scenario {
        name: "synapse_on_a_node",
        setup: ScenarioSetup::Application(|machine| on_mill(machine, 3, &SYNAPSE)),
    },
    Scenario {
        name: "synapse_from_a_client",
        setup: ScenarioSetup::Application(|machine| from_a_client(&Hosts::start(machine, 3)?, &SYNAPSE)),
    },
    Scenario {
        name: "node_red_on_a_node",
        setup: ScenarioSetup::Application(|machine| on_mill(machine, 3, &NODE_RED)),
    },
    Scenario {
        name: "node_red_from_a_client",
        setup: ScenarioSetup::Application(|machine| from_a_client(&Hosts::start(machine, 3)?, &NODE_RED)),
    },
];

/// A wiki with a job runner, MariaDB and memcached, all from Debian.
pub(super) const MEDIAWIKI: Case = Case {
    files: &[
        ("compose.yaml", include_str!("mediawiki/compose.yaml")),
        ("installed.yaml", include_str!("mediawiki/installed.yaml")),
        ("settings.php", include_str!("mediawiki/settings.php")),
        ("functions.sh", include_str!("mediawiki/functions.sh")),
    ],
    transcript: include_str!("mediawiki/script.txt"),
};

/// A Matrix server from PyPI with a worker, PostgreSQL, Redis and nginx.
pub(super) const SYNAPSE: Case = Case {
    files: &[
        ("compose.yaml", include_str!("synapse/compose.yaml")),
        ("config/shared.yaml", include_str!("synapse/config/shared.yaml")),
        ("config/main.yaml", include_str!("synapse/config/main.yaml")),
        ("config/worker.yaml", include_str!("synapse/config/worker.yaml")),
        ("nginx.conf", include_str!("synapse/nginx.conf")),
        ("functions.sh", include_str!("synapse/functions.sh")),
    ],
    transcript: include_str!("synapse/script.txt"),
};

/// Node-RED from npm with Mosquitto and InfluxDB.
pub(super) const NODE_RED: Case = Case {
    files: &[
        ("compose.yaml", include_str!("node_red/compose.yaml")),
        ("mosquitto.conf", include_str!("node_red/mosquitto.conf")),
        ("data/settings.js", include_str!("node_red/data/settings.js")),
        ("flows.json", include_str!("node_red/flows.json")),
        ("functions.sh", include_str!("node_red/functions.sh")),
    ],
    transcript: include_str!("node_red/script.txt"),
};
