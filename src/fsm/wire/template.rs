//! Encodes and decodes texts with references.

use mill_model::Template;
use mill_model::template::{Part, ServiceField, ServiceRef};
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, each, required, text};

pub(super) fn arguments(list: &[Template]) -> pb::Arguments {
    pb::Arguments { items: list.iter().map(Wire::wire).collect() }
}

impl Wire for Template {
    type Message = pb::Template;

    fn wire(&self) -> pb::Template {
        pb::Template { parts: self.parts.iter().map(Wire::wire).collect() }
    }
}

pub(super) fn template(message: pb::Template) -> Result<Template, Malformed> {
    Ok(Template { parts: each(message.parts, part)? })
}

impl Wire for Part {
    type Message = pb::Part;

    fn wire(&self) -> pb::Part {
        use pb::part::Part as Kind;
        let kind = match self {
            Part::Text(text) => Kind::Text(text.clone()),
            Part::Secret(name) => Kind::Secret(name.clone()),
            Part::Service(service) => Kind::Service(service.wire()),
            Part::AllocId => Kind::AllocId(pb::Empty {}),
            Part::AllocIndex => Kind::AllocIndex(pb::Empty {}),
            Part::NodeName => Kind::NodeName(pb::Empty {}),
        };
        pb::Part { part: Some(kind) }
    }
}

fn part(message: pb::Part) -> Result<Part, Malformed> {
    use pb::part::Part as Kind;
    Ok(match required(message.part, "template part")? {
        Kind::Text(text) => Part::Text(text),
        Kind::Secret(name) => Part::Secret(name),
        Kind::Service(service) => Part::Service(service_ref(service)?),
        Kind::AllocId(_) => Part::AllocId,
        Kind::AllocIndex(_) => Part::AllocIndex,
        Kind::NodeName(_) => Part::NodeName,
    })
}

impl Wire for ServiceRef {
    type Message = pb::ServiceRef;

    fn wire(&self) -> pb::ServiceRef {
        use pb::service_ref::Field;
        let field = match &self.field {
            ServiceField::Address => Field::Address(pb::Empty {}),
            ServiceField::Host => Field::Host(pb::Empty {}),
            ServiceField::Port => Field::Port(pb::Empty {}),
            ServiceField::NamedPort(name) => Field::NamedPort(name.to_string()),
        };
        pb::ServiceRef {
            project: self.project.as_ref().map(ToString::to_string),
            name: self.name.to_string(),
            field: Some(field),
        }
    }
}

fn service_ref(message: pb::ServiceRef) -> Result<ServiceRef, Malformed> {
    use pb::service_ref::Field;
    let field = match required(message.field, "service reference")? {
        Field::Address(_) => ServiceField::Address,
        Field::Host(_) => ServiceField::Host,
        Field::Port(_) => ServiceField::Port,
        Field::NamedPort(name) => ServiceField::NamedPort(text(&name, "port name")?),
    };
    Ok(ServiceRef {
        project: message.project.map(|name| text(&name, "project name")).transpose()?,
        name: text(&message.name, "service name")?,
        field,
    })
}
