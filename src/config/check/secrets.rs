//! Checks for secrets in commands. `command "--password" "${secret(db.password)}"` works, but every user of the
//! machine can read the secret.

use mill_model::template::Part;

use crate::code::Code;
use crate::draft::{Probe, TemplateText, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};

pub(super) fn check(workload: &Workload, out: &mut DiagnosticSink) {
    let container = &workload.container;
    let words = container.entrypoint.iter().chain(&container.command).flat_map(|argv| &argv.words);
    let health = workload.service().and_then(|service| service.health.as_ref());
    let asked = match health.map(|health| &health.probe) {
        Some(Probe::Exec { command }) => command.as_slice(),
        _ => &[],
    };
    for word in words.chain(asked) {
        point_out(word, out);
    }
}

fn point_out(word: &TemplateText, out: &mut DiagnosticSink) {
    for reference in &word.references {
        let Part::Secret(name) = &reference.value else { continue };
        let message = format!("the secret `{name}` is exposed on a command line");
        let finding = RawDiagnostic::new(Code::SecretOnCommandLine, reference.span, message);
        out.warning(finding.hint("pass it in `env`, or as a file: `secret \"NAME\" path=\"…\"`"));
    }
}
