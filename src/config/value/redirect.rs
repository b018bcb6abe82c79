//! Targets of redirects.

use mill_model::ingress::covers;
use mill_model::limits::HEADER_VALUE_BYTES_MAX;
use mill_model::route::Route;

use crate::code::Code;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::span::Spanned;

/// An address of HTTP or HTTPS, or a path.
pub(crate) fn read(text: Spanned<String>, out: &mut DiagnosticSink) -> Result<String, ErrorGuaranteed> {
    let to = text.value.as_str();
    let is_visible = to.len() <= HEADER_VALUE_BYTES_MAX && to.bytes().all(|byte| byte.is_ascii_graphic());
    if is_visible && parts(to).is_some() {
        return Ok(text.value);
    }
    let hint = match is_visible && !to.contains(':') && !to.starts_with('/') && to.len() < 60 {
        true => format!("did you mean \"https://{to}\"?"),
        false => {
            "for example \"https://example.com\" or \"/new\"; other characters than ASCII as `%XX`".to_owned()
        }
    };
    let message = format!("{} isn't a valid redirect target", quote(to));
    Err(out.error(RawDiagnostic::new(Code::BadRedirect, text.span, message).hint(hint)))
}

/// Returns true if a route sends its visitors to where they are. A path below its own may have a route of its own.
pub(crate) fn leads_to_itself(route: &Route) -> bool {
    let Some((host, path)) = route.rules.redirect.as_ref().and_then(|redirect| parts(&redirect.to)) else {
        return false;
    };
    let is_same_path = match path {
        "" => !route.rules.strip_prefix || route.path == "/",
        path => covers(&route.path, path) && covers(path, &route.path),
    };
    (host.is_empty() || host.eq_ignore_ascii_case(&route.host)) && is_same_path
}

/// The host of a target with its port, and all that follows. Either may be empty.
fn parts(to: &str) -> Option<(&str, &str)> {
    let Some(rest) = to.strip_prefix("https://").or_else(|| to.strip_prefix("http://")) else {
        return (to.starts_with('/') && !to.starts_with("//")).then_some(("", to));
    };
    rest.split_at_checked(rest.find(['/', '?', '#']).unwrap_or(rest.len()))
        .filter(|(host, _)| !host.is_empty())
}
