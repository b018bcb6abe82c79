//! Ends the daemon of a machine that is a clone of a running node (see [`mill_actors::clones`]).

use mill_actors::clones::{refuse_if_marked, running_at};
use mill_actors::kit::Crash;
use mill_drivers_pki::identity::Identity;
use mill_drivers_system::error_chain;
use mill_model::networks::is_reachable;
use tracing::warn;

use super::Node;

impl Node {
    /// Asks the address that this node had last. This daemon's API isn't open yet, so any answer is another machine's.
    pub(super) async fn refuse_clone(&self, identity: &Identity) -> Result<(), Crash> {
        let home = &self.args.home;
        let port = self.args.settings.listen.port();
        if self.is_member
            && is_reachable(&identity.advertise)
            && running_at(home, identity, identity.advertise, port).await.is_some()
        {
            home.mark_as_clone(identity.advertise)?;
        }
        self.stay_out_if_clone(identity).await
    }

    /// The kernel's mesh outlives the daemon, and would continue to draw the original's traffic. The plane watches the mark itself.
    pub(super) async fn stay_out_if_clone(&self, identity: &Identity) -> Result<(), Crash> {
        let Err(clone) = refuse_if_marked(&self.args.home, identity) else { return Ok(()) };
        if let Err(error) = self.args.outside.mesh.clear().await {
            warn!(error = error_chain(&error), "the mesh's interface stays; `mill clean` removes it");
        }
        Err(clone.into())
    }
}
