//! Programs of the node that containers reach at abstract Unix sockets.

use mill_api::doctor::{Check, Finding};
use mill_drivers_runtime::containers::keeps_from_abstract_sockets;
use mill_drivers_system::sockets::{AbstractListener, ProcSockets, Sockets as _};

/// Listeners that a finding names.
const NAMED_MAX: usize = 3;

/// Abstract sockets of the node that containers can connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReachableSockets {
    /// Nothing: the kernel keeps them from it.
    Kept,
    /// These, which aren't containers' own; `Err`: that can't be seen.
    Listeners(Result<Vec<AbstractListener>, String>),
}

pub(super) async fn look(cgroup_parent: &str) -> ReachableSockets {
    if keeps_from_abstract_sockets() {
        return ReachableSockets::Kept;
    }
    let found = ProcSockets::with_containers(cgroup_parent).abstract_listeners().await;
    let is_nodes = |listener: &AbstractListener| {
        listener.process.as_ref().is_none_or(|process| process.container.is_none())
    };
    let found = found.map(|found| found.into_iter().filter(is_nodes).collect());
    ReachableSockets::Listeners(found.map_err(|error| error.to_string()))
}

pub(super) fn judge(reached: &ReachableSockets) -> Finding {
    let check = Check::AbstractSockets;
    match reached {
        ReachableSockets::Kept => {
            Finding::ok(check, "the kernel isolates the host's sockets from containers")
        }
        ReachableSockets::Listeners(Ok(none)) if none.is_empty() => {
            Finding::ok(check, "no host process listens on one")
        }
        ReachableSockets::Listeners(Ok(some)) => {
            let named: Vec<String> = some.iter().take(NAMED_MAX).map(ToString::to_string).collect();
            let more = some.len().saturating_sub(named.len());
            let more = if more > 0 { format!(", and {more} more") } else { String::new() };
            let what = format!("containers can connect to {}{more}", named.join(", "));
            Finding::warn(check, what, check.advice().todo)
        }
        ReachableSockets::Listeners(Err(why)) => Finding::warn(check, why.clone(), "is /proc mounted?"),
    }
}

#[cfg(test)]
mod tests {
    use mill_api::doctor::Level;
    use mill_drivers_system::sockets::SocketHolder;

    use super::*;

    #[test]
    fn listeners_of_the_node_are_named() {
        let listener = |name: &str| AbstractListener {
            name: name.to_owned(),
            process: Some(SocketHolder { pid: 7, name: "iscsid".to_owned(), container: None }),
        };
        let found = judge(&ReachableSockets::Listeners(Ok(["@a", "@b", "@c", "@d"].map(listener).to_vec())));
        assert_eq!(found.level, Level::Warn);
        assert!(found.what.contains("`@a` of process `iscsid` (pid 7), `@b`"), "{}", found.what);
        assert!(found.what.ends_with(", and 1 more"), "{}", found.what);
    }

    #[tokio::test]
    async fn this_machine_can_be_looked_at() {
        let found = judge(&look("/mill").await);
        assert!(found.level == Level::Ok || found.fix.is_some(), "{found:?}");
    }
}
