//! Reads `cpu` and `memory`.

use std::fmt::Display;

use mill_model::limits;
use mill_model::resources::{Bytes, Millicores};

use super::fields::{Field, Fields};
use super::values::{self, Read, single, wrong_type};
use crate::code::Code;
use crate::draft::Amount;
use crate::kdl::{Value, float};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};
use crate::span::Spanned;

pub(super) fn cpu(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Amount<Millicores> {
    amount(fields, "cpu", cores, out)
}

pub(super) fn memory(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Amount<Bytes> {
    amount(fields, "memory", |field, out| values::size(field, limits::MEMORY_BYTES_MIN, out), out)
}

fn amount<T: Copy + Ord + Display>(
    fields: &Fields<'_>,
    name: &'static str,
    read: fn(&Field<'_>, &mut DiagnosticSink) -> Read<T>,
    out: &mut DiagnosticSink,
) -> Amount<T> {
    let Some((field, node)) = fields.one(name).and_then(|field| Some((field, field.node?))) else {
        return Amount { ceiling: None, reserve: None };
    };
    let inner = Fields::of(node, field.known, &fields.owner, out);
    let has_ceiling = !field.values.is_empty() || inner.one("reserve").is_none();
    let ceiling = has_ceiling.then(|| read(&field.without_fields(), out).ok()).flatten();
    let reserve = inner.one("reserve").and_then(|field| read(field, out).ok());
    if let Some((ceiling, reserve)) =
        ceiling.as_ref().zip(reserve.as_ref()).filter(|(most, own)| own.value > most.value)
    {
        let message = format!("`{name}` reserves more than its limit of {}", ceiling.value);
        let finding = RawDiagnostic::new(Code::OutOfRange, reserve.span, message);
        out.error(finding.because("the rest could never be used").hint("reserve less, or raise the limit"));
    }
    Amount { ceiling, reserve }
}

fn cores(field: &Field<'_>, out: &mut DiagnosticSink) -> Read<Millicores> {
    let entry = single(field, out)?;
    let Value::Number(written) = &entry.value else { return Err(wrong_type(field, entry, out)) };
    let millis = float(written) * 1000.0;
    let (least, most) = (Millicores(limits::CPU_MILLIS_MIN), Millicores(limits::CPU_MILLIS_MAX));
    if !(f64::from(least.0) - 1e-6..=f64::from(most.0)).contains(&millis) {
        return Err(values::out_of_range(field, entry, (least, most), out));
    }
    if (millis - millis.round()).abs() > 1e-6 {
        let finding = RawDiagnostic::new(
            Code::OutOfRange,
            entry.span,
            format!("`{}` is finer than a thousandth of a core", field.known.name),
        );
        let finding = finding.because("CPU is allocated in thousandths of a core");
        return Err(out.error(finding.hint(field.example())));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "within the bounds checked above"
    )]
    let millis = Millicores(millis.round() as u32);
    Ok(Spanned::new(millis, entry.span))
}
