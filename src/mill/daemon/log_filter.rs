//! Builds the filter of the daemon's and the plane's log.

use tracing_subscriber::EnvFilter;

/// These libraries write a line for each DNS query, and for each client that disconnects early. Mill logs what matters itself.
const QUIET: &str = "pingora=off,hickory=off";

/// Modules that were part of `mill_actors` until Mill 0.3, and may be named in a node's settings.
const MOVED_MODULES: [&str; 3] = ["http", "kit", "node"];

/// Returns the filter for the setting `log`, or that for `info` if the setting is invalid.
pub(super) fn from_setting(setting: &str) -> EnvFilter {
    let mut directives = format!("{QUIET},{setting}");
    for module in MOVED_MODULES {
        directives = directives.replace(&format!("mill_actors::{module}"), &format!("mill_actors_{module}"));
    }
    EnvFilter::try_new(directives).unwrap_or_else(|_| EnvFilter::new(format!("{QUIET},info")))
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
}
