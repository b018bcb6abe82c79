//! Reads and prints `device`.

use std::collections::BTreeMap;

use mill_model::limits::DEVICES_MAX;
use mill_model::spec::DeviceRequest;

use super::Item;
use crate::code::Code;
use crate::print::text as quoted;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, quote};
use crate::read::{Field, values};
use crate::span::Spanned;

/// `device "nvidia.com/gpu" 2`; without a number, one.
pub(super) fn read(field: &Field<'_>, _: &str, out: &mut DiagnosticSink) -> Item<DeviceRequest> {
    field.refuse_fields(out);
    let (kind, count) = field.split_first();
    let kind = values::text(&kind, out)?;
    let count = count.map(|count| values::count(&count, 1..=DEVICES_MAX, out)).transpose()?;
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
    };
    if !kind.value.split_once('/').is_some_and(|(vendor, class)| is_name(vendor) && is_name(class)) {
        let finding = RawDiagnostic::new(
            Code::BadDevice,
            kind.span,
            format!("{} isn't a valid device kind", quote(&kind.value)),
        );
        let hint = if kind.value.starts_with("/dev/") {
            "use `devices` for a device path".to_owned()
        } else {
            field.example()
        };
        return Err(out.error(
            finding.because("a kind is `VENDOR/CLASS`, and Mill chooses among its devices").hint(hint),
        ));
    }
    let request = DeviceRequest { kind: kind.value.clone(), count: count.map_or(1, |count| count.value) };
    Ok((kind, request))
}

pub(super) fn refuse_repeats(kinds: &[Spanned<String>], out: &mut DiagnosticSink) {
    let mut known = BTreeMap::new();
    for kind in kinds {
        if let Some(first) = known.insert(&kind.value, kind.span) {
            let finding = RawDiagnostic::new(
                Code::DuplicateField,
                kind.span,
                format!("`{}` is given twice", kind.value),
            );
            out.error(finding.hint("write the count after the kind").see(first, "first given here"));
        }
    }
}

pub(super) fn print(request: &DeviceRequest) -> String {
    format!("{} {}", quoted(&request.kind), request.count)
}
