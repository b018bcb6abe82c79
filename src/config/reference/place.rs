//! The fields of `place`.

use super::{COUNT, FLAG, Field, TEXT, TEXTS, field};

pub(super) const PLACES: &[Field] = &[
    field("node", "a node name", "Run only on this node.", "node=\"node-2\""),
    field("label", TEXT, "Run only on nodes where this label has the value of `is`.", "label=\"zone\""),
    field("is", TEXT, "Required value of `label`.", "is=\"a\""),
    field(
        "is-not",
        TEXT,
        "Forbidden value of `label`, in any case. A node without the label is allowed.",
        "is-not=\"hdd\"",
    ),
    field("not-node", "a node name", "Never run on this node.", "not-node=\"node-1\""),
    field(
        "primary",
        FLAG,
        "Run only on nodes with the role `primary`, or only on those without it.",
        "primary=#false",
    ),
    field(
        "max-per-node",
        COUNT,
        "Maximum number of replicas on one node. A start-first update doesn't count those that it replaces.",
        "max-per-node=1",
    ),
    field(
        "beside",
        TEXT,
        "Run only on nodes that run this service, and follow it when it moves. Not for a service with a volume.",
        "beside=\"db\"",
    ),
    field(
        "apart-from",
        TEXTS,
        "Never share a node with these services. The rule binds them too.",
        "apart-from=\"db-2\"",
    ),
    field(
        "spread",
        TEXT,
        "Spread replicas across the values of this label, then across those of the next `spread`, then across nodes.",
        "spread=\"zone\"",
    ),
];
