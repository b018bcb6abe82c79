//! Reads the options that are names with values, and the names of hosts and groups.

use std::collections::BTreeMap;
use std::net::IpAddr;

use mill_model::Bytes;
use mill_model::spec::{HOST_GATEWAY, ULIMITS, Ulimit};

use crate::code::Code;
use crate::kdl::{Entry, Value, integer};
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, did_you_mean, listed, quote};
use crate::read::{Field, Read, values};
use crate::span::Spanned;

/// Bytes of a host's own name (`HOST_NAME_MAX` in linux/utsname.h), and of a name in DNS (RFC 1035 §2.3.4).
const OWN_NAME_BYTES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 253;

/// Settings that each IPC namespace has for itself (`ipc_namespaces`(7)), beside those below `fs.mqueue`.
const SYSCTLS: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];

type Text = Spanned<String>;

/// Checks a name, and reads its value.
pub(super) type ReadPair<T> = fn(&Text, &Text, &mut DiagnosticSink) -> Result<T, ErrorGuaranteed>;

type ReadText =
    for<'a> fn(&Field<'_>, &'a Entry, &mut DiagnosticSink) -> Result<&'a crate::kdl::Text, ErrorGuaranteed>;

/// Reads names with texts or numbers, as properties or in a block.
pub(super) fn pairs<T>(
    field: &Field<'_>,
    read: ReadPair<T>,
    out: &mut DiagnosticSink,
) -> BTreeMap<String, T> {
    pairs_with(field, values::plain, read, out)
}

/// The same for the variables of a hook, whose values are taken as they are and may be empty.
pub(super) fn variables(field: &Field<'_>, out: &mut DiagnosticSink) -> BTreeMap<String, String> {
    pairs_with(field, values::entry_text, |_, value, _| Ok(value.value.clone()), out)
}

fn pairs_with<T>(
    field: &Field<'_>,
    read_text: ReadText,
    read: ReadPair<T>,
    out: &mut DiagnosticSink,
) -> BTreeMap<String, T> {
    field.refuse_values(out);
    let Some(node) = field.node else { return BTreeMap::new() };
    let mut written: Vec<(Text, &Entry)> = vec![];
    for entry in &node.entries {
        written.extend(entry.key.iter().map(|key| (Spanned::new(key.value.clone(), key.span), entry)));
    }
    for child in node.block.iter().flat_map(|block| &block.nodes) {
        let name = Spanned::new(child.name.value.clone(), child.name.span);
        written.extend(values::single(&field.of_child(child), out).map(|entry| (name, entry)));
    }
    let mut all = BTreeMap::new();
    for (name, entry) in written {
        let text = match &entry.value {
            Value::Number(number) => {
                Ok(integer(number).map_or_else(|| number.clone(), |whole| whole.to_string()))
            }
            _ => read_text(field, entry, out).map(|text| text.value.clone()),
        };
        let Ok(value) = text.and_then(|text| read(&name, &Spanned::new(text, entry.span), out)) else {
            continue;
        };
        if all.insert(name.value.clone(), value).is_some() {
            let finding = RawDiagnostic::new(
                Code::DuplicateField,
                name.span,
                format!("{} is given twice", quote(&name.value)),
            );
            out.error(finding.hint("remove one of them"));
        }
    }
    all
}

pub(super) fn host_name(name: &Text, out: &mut DiagnosticSink) -> Result<String, ErrorGuaranteed> {
    check_name(name, OWN_NAME_BYTES_MAX, out).map(|()| name.value.clone())
}

pub(super) fn extra_host(
    name: &Text,
    address: &Text,
    out: &mut DiagnosticSink,
) -> Result<String, ErrorGuaranteed> {
    check_name(name, NAME_BYTES_MAX, out)?;
    if address.value != HOST_GATEWAY && address.value.parse::<IpAddr>().is_err() {
        let finding = RawDiagnostic::new(
            Code::BadNetwork,
            address.span,
            format!("{} isn't a valid address", quote(&address.value)),
        );
        let finding = finding.because("`/etc/hosts` maps names to IP addresses");
        return Err(out.error(finding.hint("for example \"10.0.0.9\", or \"host-gateway\" for the node")));
    }
    Ok(address.value.clone())
}

pub(super) fn ulimit(name: &Text, value: &Text, out: &mut DiagnosticSink) -> Result<Ulimit, ErrorGuaranteed> {
    if !ULIMITS.contains(&name.value.as_str()) {
        let finding = RawDiagnostic::new(
            Code::UnknownField,
            name.span,
            format!("Linux has no limit {}", quote(&name.value)),
        );
        let hint = did_you_mean(&name.value, ULIMITS)
            .unwrap_or_else(|| format!("expected one of: {}", ULIMITS.join(", ")));
        return Err(out.error(finding.hint(hint)));
    }
    let limit = |text: &str| match text {
        "unlimited" | "-1" => Some(None),
        number => number.parse().ok().map(Some),
    };
    let (soft, hard) = value.value.split_once(':').unwrap_or((&value.value, &value.value));
    let read = limit(soft)
        .zip(limit(hard))
        .filter(|(soft, hard)| soft.unwrap_or(u64::MAX) <= hard.unwrap_or(u64::MAX));
    read.map(|(soft, hard)| Ulimit { soft, hard }).ok_or_else(|| {
        let finding = RawDiagnostic::new(
            Code::OutOfRange,
            value.span,
            format!("{} isn't a valid limit", quote(&value.value)),
        );
        let finding =
            finding.because("a limit is a number or `unlimited`, and a soft one is at most the hard one");
        out.error(finding.hint("for example 65536, or \"4096:8192\""))
    })
}

/// Reads a parameter of a container that has its own network namespace.
pub(super) fn sysctl_with_network(
    name: &Text,
    value: &Text,
    out: &mut DiagnosticSink,
) -> Result<String, ErrorGuaranteed> {
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b))
    };
    if name.value.strip_prefix("net.").is_some_and(|rest| rest.split('.').all(is_word)) {
        return Ok(value.value.clone());
    }
    sysctl(name, value, out)
}

pub(super) fn sysctl(name: &Text, value: &Text, out: &mut DiagnosticSink) -> Result<String, ErrorGuaranteed> {
    let is_word = |rest: &str| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
    if SYSCTLS.contains(&name.value.as_str()) || name.value.strip_prefix("fs.mqueue.").is_some_and(is_word) {
        return Ok(value.value.clone());
    }
    let finding = RawDiagnostic::new(
        Code::BadChoice,
        name.span,
        format!("{} can't be set for a single container", quote(&name.value)),
    );
    let reason = format!(
        "containers share their node's kernel; the namespaced parameters are `net.…` with `network \"private\"`, `fs.mqueue.…`, {}",
        listed(&SYSCTLS)
    );
    Err(out.error(finding.because(reason).hint("set it on the nodes, by a file in /etc/sysctl.d")))
}

pub(super) fn group(name: Text, out: &mut DiagnosticSink) -> Read<String> {
    if name.value.contains(|c: char| c == ':' || c.is_whitespace() || c.is_control()) {
        let finding = RawDiagnostic::new(
            Code::BadUser,
            name.span,
            format!("{} isn't a valid group", quote(&name.value)),
        );
        return Err(out.error(
            finding.because("a group is one name or number").hint("for example `groups \"video\" \"999\"`"),
        ));
    }
    Ok(name)
}

pub(super) fn check_dns_name(name: &Text, out: &mut DiagnosticSink) -> Result<(), ErrorGuaranteed> {
    check_name(name, NAME_BYTES_MAX, out)
}

fn check_name(name: &Text, most: usize, out: &mut DiagnosticSink) -> Result<(), ErrorGuaranteed> {
    let is_fit = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    if (1..=most).contains(&name.value.len()) && name.value.bytes().all(is_fit) {
        return Ok(());
    }
    let finding = RawDiagnostic::new(
        Code::BadHost,
        name.span,
        format!("{} isn't a valid host name", quote(&name.value)),
    );
    Err(out.error(
        finding
            .because(format!("it has at most {most} letters, digits, `.`, `-` and `_`"))
            .hint("for example \"db\""),
    ))
}

/// Reads `none` as 0.
pub(super) fn log_size(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<Bytes, ErrorGuaranteed> {
    if values::text(field, out)?.value == "none" {
        return Ok(Bytes(0));
    }
    Ok(values::size(field, 1, out)?.value)
}
