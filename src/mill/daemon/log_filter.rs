//! Builds the filter of the daemon's and the plane's log.

use tracing_subscriber::EnvFilter;

/// These libraries write a line for each DNS query, and for each client that disconnects early. Mill logs what matters itself.
const QUIET: &str = "pingora=off,hickory=off";

/// Modules that were part of `mill_actors` until Mill 0.3, and may be named in a node's settings.
const MOVED_MODULES: [&str; 3] = ["http", "kit", "node"];

/// Crates with the modules that were part of `mill_drivers` until Mill 0.4.
const DRIVER_CRATES: [&str; 7] = ["machine", "network", "pki", "runtime", "storage", "system", "telemetry"];

/// Returns the filter for the setting `log`, or that for `info` if the setting is invalid.
pub(super) fn from_setting(setting: &str) -> EnvFilter {
    let mut directives = format!("{QUIET},{setting}");
    for module in MOVED_MODULES {
        directives = directives.replace(&format!("mill_actors::{module}"), &format!("mill_actors_{module}"));
    }
    for directive in setting.split(',').flat_map(in_driver_crates) {
        directives = format!("{directives},{directive}");
    }

    EnvFilter::try_new(directives).unwrap_or_else(|_| EnvFilter::new(format!("{QUIET},info")))
}

/// Repeats a directive such as `mill_drivers::mesh=debug` for each crate that may have the module now.
fn in_driver_crates(directive: &str) -> Vec<String> {
    let Some(module) = directive.trim().strip_prefix("mill_drivers::") else { return vec![] };
    let mut directives = Vec::from(DRIVER_CRATES.map(|name| format!("mill_drivers_{name}::{module}")));
    if module.starts_with("volumes") {
        directives.push(format!("mill_drivers_{module}"));
    }
    directives
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn filters_of_earlier_versions_select_the_same_modules() {
        for (setting, expected) in [
            ("info", [false, false]),
            ("info,mill_actors=debug", [true, true]),
            ("info,mill_actors::http=debug", [true, false]),
            ("info,mill_actors::raft=debug", [false, true]),
        ] {
            let subscriber = tracing_subscriber::registry().with(from_setting(setting));
            let selected = tracing::subscriber::with_default(subscriber, || {
                [
                    enabled!(target: "mill_actors_http::server", Level::DEBUG),
                    enabled!(target: "mill_actors::raft::state", Level::DEBUG),
                ]
            });
            assert_eq!(selected, expected, "{setting}");
        }
    }

    #[test]
    fn modules_of_the_drivers_are_selected_in_their_crates() {
        for (setting, expected) in [
            ("info,mill_drivers=debug", [true, true]),
            ("info,mill_drivers::mesh=debug", [true, false]),
            ("info,mill_drivers::volumes::image=debug", [false, true]),
            ("debug,mill_drivers::volumes=warn", [true, false]),
        ] {
            let subscriber = tracing_subscriber::registry().with(from_setting(setting));
            let selected = tracing::subscriber::with_default(subscriber, || {
                [
                    enabled!(target: "mill_drivers_network::mesh::kernel", Level::DEBUG),
                    enabled!(target: "mill_drivers_volumes::image", Level::DEBUG),
                ]
            });
            assert_eq!(selected, expected, "{setting}");
        }
    }
}
