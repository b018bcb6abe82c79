//! Reads the container fields that services and tasks share.

use std::num::NonZeroU16;

use mill_model::image::{ImageError, ImageRef};
use mill_model::limits;
use mill_model::names::PortName;
use mill_model::ports::Protocol;
use mill_model::spec::{Stop, defaults};

use super::fields::{Field, Fields, refuse_annotations};
use super::values::{self, Read, flag, missing, plain, text, wrong_type};
use super::{backup, named, resources, standby};
use crate::check;
use crate::code::Code;
use crate::draft::{Argv, Container, Port, SecretFile, TemplateText, Variable, Volume, VolumeKind};
use crate::kdl::{Entry, Node, Value, integer};
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::span::Spanned;
use crate::value::{mode, name, nfs, path, signal, user, variable};
use crate::{interpolate, options};

pub(super) fn read(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Container {
    let (mut ports, mut ports_broken) = (vec![], None);
    for read in fields.all("port").map(|field| port(field, &fields.owner, out)) {
        match read {
            Ok(port) => ports.push(port),
            Err(complained) => ports_broken = Some(complained),
        }
    }
    let entrypoint = fields.one("entrypoint").and_then(|field| argv(field, out));
    let command = fields.one("command").and_then(|field| argv(field, out));
    if entrypoint.is_none() {
        check::command::one_word(command.as_ref(), out);
    }
    let (options, lists, directories) = options::read(fields, out);
    Container {
        image: fields.required("image", out).and_then(|field| image(field, out)),
        entrypoint,
        command,
        env: fields.one("env").map_or(vec![], |field| env(field, out)),
        cpu: resources::cpu(fields, out),
        memory: resources::memory(fields, out),
        disk: fields.one("disk").and_then(|field| values::size(field, limits::SCRATCH_BYTES_MIN, out).ok()),
        ports,
        ports_broken,
        image_port: None,
        volumes: fields.all("volume").filter_map(|field| volume(field, &fields.owner, out).ok()).collect(),
        secrets: fields.all("secret").filter_map(|field| secret(field, &fields.owner, out).ok()).collect(),
        stop: fields.one("stop").map_or_else(Stop::default, |field| stop(field, &fields.owner, out)),
        options,
        lists,
        directories,
    }
}

fn image(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<Spanned<ImageRef>, ErrorGuaranteed> {
    let text = text(field, out)?;
    let image = text.value.parse().map(|image| Spanned::new(image, text.span));
    image.map_err(|error: ImageError| {
        let finding = RawDiagnostic::new(
            Code::BadImage,
            text.span,
            format!("{} isn't a valid image reference", quote(&text.value)),
        );
        let lower = text.value.to_lowercase();
        let lower = lower.split_once("://").map_or(lower.as_str(), |(_, name)| name);
        let meant = (lower.len() < 60 && lower.parse::<ImageRef>().is_ok())
            .then(|| format!("did you mean \"{lower}\"?"));
        out.error(finding.because(error.to_string()).hint(field.example()).maybe_hint(meant))
    })
}

/// A program and its arguments; references may be in them.
fn argv(field: &Field<'_>, out: &mut DiagnosticSink) -> Option<Argv> {
    field.refuse_fields(out);
    if field.values.is_empty() {
        missing(field, out);
    }
    let words: Vec<TemplateText> =
        field.values.iter().filter_map(|entry| word(field, entry, out).ok()).collect();
    refuse_no_program(field, &words, out);
    Some(Argv { words })
}

fn word(field: &Field<'_>, entry: &Entry, out: &mut DiagnosticSink) -> Result<TemplateText, ErrorGuaranteed> {
    let text = values::entry_text(field, entry, out)?;
    values::templated(text, out)
}

pub(super) fn refuse_no_program(field: &Field<'_>, words: &[TemplateText], out: &mut DiagnosticSink) {
    let Some(first) = words.first().filter(|first| first.template.parts.is_empty()) else { return };
    let finding = RawDiagnostic::new(
        Code::EmptyText,
        first.span,
        format!("`{}` starts with an empty string", field.known.name),
    );
    out.error(finding.because("the first string is the program to run").hint(field.example()));
}

fn env(field: &Field<'_>, out: &mut DiagnosticSink) -> Vec<Variable> {
    field.refuse_values(out);
    let Some(node) = field.node else { return vec![] };
    let mut variables = Vec::new();
    for entry in &node.entries {
        if let Some(key) = &entry.key {
            let name = variable::read(key, out);
            let value = word(field, entry, out);
            variables.extend(name.and_then(|name| Ok(Variable { name, value: value? })));
        }
    }
    for child in node.block.iter().flat_map(|block| &block.nodes) {
        refuse_annotations(child, out);
        let Ok(name) = variable::read(&child.name, out) else { continue };
        let value = variable_value(field, child, out);
        variables.extend(value.map(|value| Variable { name, value }));
    }
    variables
}

/// A variable isn't written like a field. Who writes a secret so is told how it is written.
fn refuse_property(child: &Node, out: &mut DiagnosticSink) -> Option<ErrorGuaranteed> {
    let name = &child.name.value;
    let (key, value) = child.entries.iter().find_map(|entry| Some((entry.key.as_ref()?, &entry.value)))?;
    let message = format!("the variable {} has a property", quote(name));
    let hint = match (key.value.as_ref(), value) {
        ("secret", Value::Text(secret)) => {
            format!("the value of a secret is written {name} \"${{secret({})}}\"", secret.value)
        }
        _ => "give each variable a line of its own".to_owned(),
    };
    let finding = RawDiagnostic::new(Code::UnexpectedProperty, key.span, message);
    Some(out.error(finding.because("a variable's value is a single string").hint(hint)))
}

fn variable_value(
    field: &Field<'_>,
    child: &Node,
    out: &mut DiagnosticSink,
) -> Result<TemplateText, ErrorGuaranteed> {
    let name = &child.name.value;
    let finding = |code, span, message: String| {
        RawDiagnostic::new(code, span, message).because("a variable's value is a single string")
    };
    if let Some(block) = &child.block {
        let message = format!("the variable {} has a block", quote(name));
        out.error(
            finding(Code::UnexpectedBlock, block.span, message).hint("give each variable a line of its own"),
        );
    }
    let refused = refuse_property(child, out);
    let values: Vec<&Entry> = child.entries.iter().filter(|entry| entry.key.is_none()).collect();
    match values.as_slice() {
        [entry] => match &entry.value {
            Value::Text(_) | Value::Bad(_) => word(field, entry, out),
            other => {
                let message = format!("the variable {} is {}, not a string", quote(name), other.kind());
                let hint = match other {
                    Value::Number(number) if number.len() < 40 => format!("put it into quotes: \"{number}\""),
                    Value::Bool(value) => format!("put it into quotes: \"{value}\""),
                    _ => "for an empty value write \"\"".to_owned(),
                };
                Err(out.error(finding(Code::WrongType, entry.span, message).hint(hint)))
            }
        },
        [] => Err(refused.unwrap_or_else(|| {
            let message = format!("the variable {} has no value", quote(name));
            out.error(
                finding(Code::MissingValue, child.name.span, message).hint("for an empty value write \"\""),
            )
        })),
        [_, extra, ..] => {
            let message = format!("the variable {} has several values", quote(name));
            Err(out.error(
                finding(Code::ExtraValue, extra.span, message).hint("put all of it into one pair of quotes"),
            ))
        }
    }
}

/// `port 80`, `port "http" 80`
fn port(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Result<Port, ErrorGuaranteed> {
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let (label, number) = match field.values.as_slice() {
        [number] => (None, number),
        [label, number] => (Some(label), number),
        [] => return Err(missing(field, out)),
        [_, _, extra, ..] => {
            let finding = RawDiagnostic::new(
                Code::ExtraValue,
                extra.span,
                "`port` takes a number, or a name and a number",
            );
            return Err(out.error(finding.hint("give each port a line of its own")));
        }
    };
    let protocol = inner.one("protocol").map(|field| protocol(field, out)).transpose()?.unwrap_or_default();
    let name = label.map(|label| port_name(field, label, out)).transpose()?;
    Ok(Port { name, number: Spanned::new(port_number(field, number, out)?, number.span), protocol })
}

pub(super) fn port_number(
    field: &Field<'_>,
    entry: &Entry,
    out: &mut DiagnosticSink,
) -> Result<NonZeroU16, ErrorGuaranteed> {
    let whole = if let Value::Number(written) = &entry.value { integer(written) } else { None };
    let whole = whole.ok_or_else(|| wrong_type(field, entry, out))?;
    let bound = u16::try_from(whole).ok().and_then(NonZeroU16::new);
    bound.ok_or_else(|| values::out_of_range(field, entry, (1, u16::MAX), out))
}

fn port_name(field: &Field<'_>, entry: &Entry, out: &mut DiagnosticSink) -> Read<PortName> {
    let text = plain(field, entry, out)?;
    let name: Spanned<PortName> = name::read("port", &text.value, text.span, out)?;
    if text.value.bytes().all(|b| b.is_ascii_digit()) {
        let finding = RawDiagnostic::new(
            Code::BadName,
            text.span,
            format!("{} isn't a valid port name", quote(&text.value)),
        );
        let finding =
            finding.because("an unnamed port is identified by its number, so a name must contain a letter");
        return Err(out.error(finding.hint("for example `port \"metrics\" 9090`")));
    }
    Ok(name)
}

pub(super) fn protocol(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<Protocol, ErrorGuaranteed> {
    choice(field, &[("tcp", Protocol::Tcp), ("udp", Protocol::Udp)], out).map(|protocol| protocol.value)
}

/// One of a few words.
pub(crate) fn choice<T: Copy>(
    field: &Field<'_>,
    words: &[(&'static str, T)],
    out: &mut DiagnosticSink,
) -> Read<T> {
    let text = text(field, out)?;
    if let Some((_, value)) = words.iter().find(|(word, _)| *word == text.value) {
        return Ok(Spanned::new(*value, text.span));
    }
    let message = format!("`{}` takes {}, not {}", field.known.name, field.known.takes, quote(&text.value));
    let meant = crate::raw_diagnostic::did_you_mean(&text.value, words.iter().map(|(word, _)| *word));
    Err(out.error(
        RawDiagnostic::new(Code::BadChoice, text.span, message).hint(field.example()).maybe_hint(meant),
    ))
}

fn volume(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Result<Volume, ErrorGuaranteed> {
    let name = named(field, out).and_then(|text| name::read("volume", &text.value, text.span, out));
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let path = inner.required("path", out).and_then(|field| text(field, out));
    let path = path.and_then(|path| path::read_mount(path, out));
    let mut value = |name| inner.one(name).and_then(|field| flag(field, out).ok()).map(|flag| flag.value);
    let (read_only, shared, copy) =
        (value("read-only") == Some(true), value("shared") == Some(true), value("copy"));
    let cloud = value("cloud") == Some(true);
    let subpath =
        inner.one("subpath").and_then(|field| path::read_subpath(&text(field, out).ok()?, out).ok());
    let kind = volume_kind(&inner, shared, out);
    let name = name?;
    let backup =
        inner.one("backup").and_then(|field| backup::read(field, &name.value, &inner.owner, out).ok());
    let standby =
        inner.one("standby").and_then(|field| standby::read(field, &name.value, &inner.owner, out).ok());
    Ok(Volume { name, path: path?, kind, read_only, shared, copy, subpath, cloud, backup, standby })
}

fn volume_kind(
    fields: &Fields<'_>,
    shared: bool,
    out: &mut DiagnosticSink,
) -> Result<VolumeKind, ErrorGuaranteed> {
    // A provider rounds up to its smallest size.
    let least = if fields.one("cloud").is_some() { 1 } else { limits::SCRATCH_BYTES_MIN };
    let size = fields.one("size").map(|field| values::size(field, least, out)).transpose();
    let ephemeral = fields.one("ephemeral").map(|field| flag(field, out)).transpose();
    let source =
        fields.one("nfs").map(|field| text(field, out).and_then(|text| nfs::read(text, out))).transpose();
    let (size, ephemeral, source) = (size?, ephemeral?.is_some_and(|flag| flag.value), source?);
    let refuse =
        |message: &str, hint: &str| RawDiagnostic::new(Code::VolumeKind, fields.span, message).hint(hint);
    match (size.map(|size| size.value), ephemeral, source) {
        (size, false, None) => Ok(VolumeKind::Persistent { size }),
        (_, true, None) if shared => Err(out.error(refuse(
            "a volume can't be both ephemeral and shared",
            "remove `ephemeral` to share it, or `shared` to give each replica its own",
        ))),
        (size, true, None) => Ok(VolumeKind::Ephemeral { size }),
        (None, false, Some(source)) => Ok(VolumeKind::Nfs { source }),
        (_, true, Some(_)) => {
            Err(out.error(refuse("an NFS volume can't be ephemeral", "remove one of them")))
        }
        (Some(_), false, Some(_)) => {
            Err(out.error(refuse("an NFS volume can't have a size", "remove `size`: the server decides it")))
        }
    }
}

pub(super) fn secret_name(
    field: &Field<'_>,
    text: Spanned<String>,
    out: &mut DiagnosticSink,
) -> Read<String> {
    if interpolate::is_secret_name(&text.value) {
        return Ok(text);
    }
    // It may be a password, so it isn't repeated.
    let message = match field.known.name {
        "secret" => format!("{} isn't a valid secret name", quote(&text.value)),
        name => format!("`{name}` takes {}", field.known.takes),
    };
    Err(out.error(RawDiagnostic::new(Code::BadSecretName, text.span, message).hint(field.example())))
}

fn secret(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Result<SecretFile, ErrorGuaranteed> {
    let name = named(field, out).and_then(|text| secret_name(field, text, out));
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let path = inner.required("path", out).and_then(|field| text(field, out));
    let path = path.and_then(|path| path::read_mount(path, out));
    let owner = inner.one("owner").map(|field| user::read(field, out)).transpose();
    let mode =
        inner.one("mode").map(|field| text(field, out).and_then(|text| mode::read(&text, out))).transpose();
    let mode = mode?.map_or(defaults::SECRET_MODE, |mode| mode.value);
    Ok(SecretFile { name: name?, path: path?, owner: owner?, mode })
}

fn stop(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Stop {
    field.refuse_values(out);
    let mut stop = Stop::default();
    let Some(node) = field.node else { return stop };
    let inner = Fields::of(node, field.known, owner, out);
    stop.signal = inner.one("signal").and_then(|field| signal::read(field, out).ok());
    let mut wait =
        |name| inner.one(name).and_then(|field| values::duration(field, std::time::Duration::ZERO, out).ok());
    let (grace, drain) = (wait("grace"), wait("drain"));
    stop.grace = grace.map_or(stop.grace, |grace| grace.value);
    stop.drain = drain.map_or(stop.drain, |drain| drain.value);
    stop
}
