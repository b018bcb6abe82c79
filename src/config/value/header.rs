//! Names and values of HTTP headers (RFC 9110 §5).

use mill_model::limits::HEADER_VALUE_BYTES_MAX;

use crate::code::Code;
use crate::kdl::Text;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};

/// Headers that say where a message ends, or what becomes of its connection.
const FRAMING: [&str; 8] =
    ["connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// Longer than any name that is in use.
const NAME_BYTES_MAX: usize = 256;

/// A name in lower case.
pub(crate) fn read_name(text: &Text, out: &mut DiagnosticSink) -> Result<String, ErrorGuaranteed> {
    let name = text.value.to_ascii_lowercase();
    let is_token =
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    let refuse = |message| RawDiagnostic::new(Code::BadHeader, text.span, message);
    if !is_token || name.len() > NAME_BYTES_MAX {
        let finding = refuse(format!("{} isn't a valid header name", quote(&text.value)));
        return Err(out.error(
            finding.hint("the name and the value are two strings, without a colon: `\"X-Stage\" \"test\"`"),
        ));
    }
    if FRAMING.contains(&name.as_str()) {
        let finding = refuse(format!("the header {} is reserved for Mill", quote(&text.value)));
        let finding = finding.because("the header controls message framing or the connection");
        return Err(
            out.error(finding.hint("remove the line; WebSockets need `websocket=#true` and nothing else"))
        );
    }
    Ok(name)
}

pub(crate) fn read_value(text: &Text, out: &mut DiagnosticSink) -> Result<String, ErrorGuaranteed> {
    let value = text.value.trim_matches(' ');
    if value.len() <= HEADER_VALUE_BYTES_MAX && value.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Ok(value.to_owned());
    }
    let finding = RawDiagnostic::new(
        Code::BadHeader,
        text.span,
        format!("{} isn't a valid header value", quote(value)),
    );
    let finding = finding
        .because(format!("a value is one line of at most {HEADER_VALUE_BYTES_MAX} characters of ASCII"));
    Err(out.error(finding.hint("write it on one line, and encode other characters")))
}
