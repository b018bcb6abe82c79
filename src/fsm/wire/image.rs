//! Encodes and decodes pushed images.

use imbl::OrdSet;
use mill_model::{Bytes, ImageId, ImageRef, NodeId};
use mill_protos::v1 as pb;

use super::read::{Malformed, text, time};
use crate::command::Command;
use crate::image::{NewImage, PushedImage};

pub(super) fn to_message((id, image): (&ImageId, &PushedImage)) -> pb::PushedImage {
    pb::PushedImage {
        id: id.to_string(),
        tags: image.tags.clone(),
        source: image.source.as_ref().map(ToString::to_string),
        bytes: image.bytes.0,
        pushed_at_ms: image.pushed_at.0,
        by: image.by.clone(),
        holders: image.holders.iter().map(|node| node.0).collect(),
    }
}

pub(super) fn read(message: pb::PushedImage) -> Result<(ImageId, PushedImage), Malformed> {
    let image = PushedImage {
        tags: message.tags,
        source: message.source.map(|source| text(&source, "digest")).transpose()?,
        bytes: Bytes(message.bytes),
        pushed_at: time(message.pushed_at_ms),
        by: message.by,
        holders: message.holders.into_iter().map(NodeId).collect(),
    };
    Ok((text(&message.id, "image")?, image))
}

pub(super) fn addition(new: &NewImage) -> pb::AddImage {
    pb::AddImage {
        id: new.id.to_string(),
        tag: new.tag.clone(),
        source: new.source.as_ref().map(ToString::to_string),
        bytes: new.bytes.0,
        node: new.node.0,
        by: new.by.clone(),
    }
}

pub(super) fn read_addition(message: pb::AddImage) -> Result<NewImage, Malformed> {
    Ok(NewImage {
        id: text(&message.id, "image")?,
        tag: message.tag,
        source: message.source.map(|source| text(&source, "digest")).transpose()?,
        bytes: Bytes(message.bytes),
        node: NodeId(message.node),
        by: message.by,
    })
}

pub(super) fn read_holding(message: &pb::HoldImage) -> Result<Command, Malformed> {
    Ok(Command::HoldImage {
        id: text(&message.id, "image")?,
        node: NodeId(message.node),
        is_held: message.is_held,
    })
}

pub(super) fn copies_to_message((image, holders): (&ImageRef, &OrdSet<NodeId>)) -> pb::RegistryCopies {
    pb::RegistryCopies { image: image.to_string(), holders: holders.iter().map(|node| node.0).collect() }
}

pub(super) fn read_copies(message: pb::RegistryCopies) -> Result<(ImageRef, OrdSet<NodeId>), Malformed> {
    Ok((text(&message.image, "image")?, message.holders.into_iter().map(NodeId).collect()))
}
