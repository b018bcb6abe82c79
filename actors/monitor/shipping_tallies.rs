//! Counts the lines and spans that this node has shipped.

use std::sync::{Mutex, MutexGuard, PoisonError};

use mill_api::shipping::NodeShipping;
use mill_api::status::Alarm;
use mill_model::NodeName;
use mill_views::warnings::Warning;
use tracing::warn;

/// The work so far, for those who ask.
#[derive(Default)]
pub struct ShippingTallies(Mutex<[Tally; 2]>);

/// The work with lines, or with spans.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) taken: u64,
    pub(super) refused: u64,
    pub(super) trouble: Option<String>,
    /// The reason why an alloc's log can't be read.
    unreadable: Option<String>,
}

impl ShippingTallies {
    pub fn of(&self, node: NodeName) -> NodeShipping {
        let [lines, spans] = &*self.tallies();
        let trouble = lines.trouble.clone().or_else(|| lines.unreadable.clone());
        let trouble = trouble.or_else(|| Some(format!("traces: {}", spans.trouble.as_ref()?)));
        NodeShipping { node, lines: lines.taken, spans: spans.taken, refused_lines: lines.refused, trouble }
    }

    pub(super) fn note_unreadable(&self, reason: Option<String>) {
        let [lines, _] = &mut *self.tallies();
        if let Some(reason) = reason.as_ref().filter(|_| lines.unreadable.is_none()) {
            warn!(reason, "output can't be shipped");
        }
        lines.unreadable = reason;
    }

    pub(super) fn tallies(&self) -> MutexGuard<'_, [Tally; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn shipping_warning(NodeShipping { node, trouble, .. }: &NodeShipping) -> Option<Warning> {
    Some(Warning::new(Alarm::Shipping, node, format!(" from {node}: {}", trouble.as_ref()?)))
}
