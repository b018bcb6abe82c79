//! Capabilities of Linux.

use mill_model::privileges::CAPABILITIES;

use crate::code::Code;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, nearest, quote};
use crate::read::Read;
use crate::span::Spanned;

/// Stands for all of them; only to be dropped.
pub(crate) const ALL: &str = "ALL";

/// A capability as specs write it: upper case, without `CAP_`.
pub(crate) fn read(text: &Spanned<String>, dropped: bool, out: &mut DiagnosticSink) -> Read<String> {
    let upper = text.value.to_uppercase();
    let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
    if CAPABILITIES.contains(&bare) || (dropped && bare == ALL) {
        return Ok(Spanned::new(bare.to_owned(), text.span));
    }
    if bare == ALL {
        let finding =
            RawDiagnostic::new(Code::BadCapability, text.span, "all capabilities can't be added at once");
        let finding = finding.because("a container with all capabilities can take over the node");
        return Err(out.error(finding.hint("name those that it needs: `cap-add \"NET_ADMIN\" \"SYS_NICE\"`")));
    }
    let message = format!("{} isn't a valid capability", quote(&text.value));
    let finding = RawDiagnostic::new(Code::BadCapability, text.span, message);
    if out.is_full() {
        return Err(out.error(finding));
    }
    // `nearest` compares in the spelling of fields.
    let fields: Vec<String> = CAPABILITIES.iter().map(|name| name.to_lowercase().replace('_', "-")).collect();
    let meant =
        nearest(bare, fields.iter().map(String::as_str)).map(|field| field.to_uppercase().replace('-', "_"));
    let hint = meant
        .map_or("`man 7 capabilities` lists them".to_owned(), |meant| format!("did you mean `{meant}`?"));
    Err(out.error(finding.hint(hint)))
}
