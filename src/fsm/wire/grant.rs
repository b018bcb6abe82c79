//! Encodes and decodes the grants of tokens.

use std::collections::BTreeSet;
use std::str::FromStr;

use mill_model::grant::Grant;
use mill_model::node::parse_label;
use mill_model::{Bytes, Millicores};
use mill_protos::v1 as pb;

use super::read::{Malformed, duration, millis, text};

pub(super) fn to_message(grant: &Grant) -> Option<pb::Grant> {
    (!grant.is_unlimited()).then(|| pb::Grant {
        hosts: grant.hosts.as_ref().map(write_entries),
        images: grant.images.as_ref().map(write_entries),
        shared_secrets: grant.shared_secrets.as_ref().map(write_entries),
        node_labels: grant.node_labels.iter().map(|(name, value)| format!("{name}={value}")).collect(),
        max_lifetime_ms: grant.max_lifetime.map(millis),
        cpu_millis: grant.cpu.map(|cpu| cpu.0),
        memory_bytes: grant.memory.map(|size| size.0),
        pids: grant.pids,
        storage_bytes: grant.storage.map(|size| size.0),
    })
}

pub(super) fn read(message: Option<pb::Grant>) -> Result<Grant, Malformed> {
    let message = message.unwrap_or_default();
    let labels = message.node_labels.iter().map(|label| parse_label(label).map_err(|_| "label"));
    Ok(Grant {
        hosts: message.hosts.as_ref().map(read_entries).transpose()?,
        images: message.images.as_ref().map(read_entries).transpose()?,
        shared_secrets: message.shared_secrets.as_ref().map(read_entries).transpose()?,
        node_labels: labels.collect::<Result<_, _>>()?,
        max_lifetime: message.max_lifetime_ms.map(duration),
        cpu: message.cpu_millis.map(Millicores),
        memory: message.memory_bytes.map(Bytes),
        pids: message.pids,
        storage: message.storage_bytes.map(Bytes),
    })
}

fn write_entries<T: ToString>(entries: &BTreeSet<T>) -> pb::GrantEntries {
    pb::GrantEntries { entries: entries.iter().map(ToString::to_string).collect() }
}

fn read_entries<T: FromStr + Ord>(message: &pb::GrantEntries) -> Result<BTreeSet<T>, Malformed> {
    message.entries.iter().map(|entry| text(entry, "grant entry")).collect()
}
