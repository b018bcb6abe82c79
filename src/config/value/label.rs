//! Labels of nodes.

use mill_model::LabelName;

use crate::code::Code;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::read::{Field, text};

/// A label, or the value of one: the same characters are good for both.
pub(crate) fn read(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<String, ErrorGuaranteed> {
    let text = text(field, out)?;
    if text.value.parse::<LabelName>().is_ok() {
        return Ok(text.value);
    }
    let message = format!("{} isn't a valid label", quote(&text.value));
    Err(out.error(RawDiagnostic::new(Code::BadLabel, text.span, message).hint(field.example())))
}
