//! Networks and single addresses.

use std::net::IpAddr;

use mill_model::IpNet;

use crate::code::Code;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::span::Spanned;

pub(crate) fn read(text: &Spanned<String>, out: &mut DiagnosticSink) -> Result<IpNet, ErrorGuaranteed> {
    let network = text.value.parse::<IpNet>().or_else(|_| text.value.parse::<IpAddr>().map(IpNet::from));
    network.map(|network| network.trunc()).map_err(|_| {
        let hint = match text.value.contains([',', ' ']) {
            true => {
                "write each network as a separate string: `{ allow-networks \"10.0.0.0/8\" \"192.0.2.7\" }`"
            }
            false => "for example \"10.0.0.0/8\", \"192.0.2.7\" or \"2001:db8::/32\"",
        };
        let message = format!("{} isn't a valid network", quote(&text.value));
        out.error(RawDiagnostic::new(Code::BadNetwork, text.span, message).hint(hint))
    })
}
