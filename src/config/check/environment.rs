//! A variable has one value, and all of them fit into what the kernel hands to a program.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::limits;
use mill_model::resources::Bytes;
use mill_model::template::Part;

use crate::code::Code;
use crate::draft::{TemplateText, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, quote};
use crate::span::Span;

pub(super) fn check(workload: &Workload, out: &mut DiagnosticSink) {
    let env = &workload.container.env;
    if let Some(extra) = env.get(limits::ENV_MAX) {
        let finding = RawDiagnostic::new(Code::TooMany, extra.name.span, format!("{} variables", env.len()));
        let finding = finding.because(format!("a {} has at most {}", workload.what(), limits::ENV_MAX));
        out.error(finding.hint("put them into a file of the image"));
    }
    let mut first: BTreeMap<&str, Span> = BTreeMap::new();
    for variable in env {
        let name = &variable.name;
        if let Some(first) = first.get(name.value.as_str()) {
            let message = format!("the variable {} is set twice", quote(&name.value));
            let finding = RawDiagnostic::new(Code::DuplicateVariable, name.span, message);
            out.error(finding.hint("remove one of them").see(*first, "first set here"));
        } else {
            first.insert(&name.value, name.span);
        }
    }
    check_strings(workload, &BTreeMap::new(), out);
    check_size(workload, out);
}

/// Checks each variable and argument alone. `secrets` has the sizes of the secrets that are filled in, by name.
pub(super) fn check_strings(
    workload: &Workload,
    secrets: &BTreeMap<String, usize>,
    out: &mut DiagnosticSink,
) {
    let container = &workload.container;
    let most = limits::EXEC_STRING_BYTES_MAX;
    let mut check = |what: String, name_bytes: usize, value: &TemplateText| {
        let bytes = name_bytes + filled_size(value, secrets);
        if bytes > most {
            let filled = value.references.iter().filter_map(|part| match &part.value {
                Part::Secret(name) if secrets.contains_key(name) => Some(quote(name)),
                _ => None,
            });
            let filled: Vec<String> = filled.collect::<BTreeSet<_>>().into_iter().collect();
            let with = if filled.is_empty() {
                String::new()
            } else {
                format!(" with the secret {} filled in", filled.join(" and "))
            };
            let finding =
                RawDiagnostic::new(Code::TooMany, value.span, format!("{what} has {bytes} bytes{with}"));
            let finding = finding.because(format!("Linux limits each variable and argument to {most} bytes"));
            out.error(
                finding
                    .hint("put large values into files: `secret NAME path=\"…\"` mounts a secret as a file"),
            );
        }
    };
    for variable in &container.env {
        let name = &variable.name.value;
        check(format!("the variable {}", quote(name)), name.len() + 1, &variable.value);
    }
    for (field, argv) in [("entrypoint", &container.entrypoint), ("command", &container.command)] {
        for (index, word) in argv.iter().flat_map(|argv| &argv.words).enumerate() {
            check(format!("word {} of `{field}`", index + 1), 0, word);
        }
    }
}

fn check_size(workload: &Workload, out: &mut DiagnosticSink) {
    let container = &workload.container;
    let argv = container.entrypoint.iter().chain(&container.command).flat_map(|argv| &argv.words);
    let arguments: usize = argv.map(|word| size(word) + 1).sum();
    let variables: usize =
        container.env.iter().map(|variable| variable.name.value.len() + size(&variable.value) + 2).sum();
    let most = limits::ARGUMENT_BYTES_MAX;
    if arguments + variables > most {
        let total = arguments + variables;
        let finding = RawDiagnostic::new(
            Code::TooMany,
            workload.span,
            format!("{total} bytes of arguments and variables"),
        );
        let most = Bytes(u64::try_from(most).unwrap_or(u64::MAX));
        let finding = finding.because(format!(
            "arguments and variables are limited to {most} in total, just below the kernel's limit"
        ));
        out.error(finding.hint("put large values into files of the image"));
    }
}

fn size(templated: &TemplateText) -> usize {
    filled_size(templated, &BTreeMap::new())
}

fn filled_size(templated: &TemplateText, secrets: &BTreeMap<String, usize>) -> usize {
    let size = |part: &Part| match part {
        Part::Text(text) => text.len(),
        Part::Secret(name) => secrets.get(name).copied().unwrap_or_default(),
        _ => 0,
    };
    templated.template.parts.iter().map(size).sum()
}
