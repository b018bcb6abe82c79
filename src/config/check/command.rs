//! `command "npm start"`: one word where two were probably meant.

use crate::code::Code;
use crate::draft::Argv;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};

/// Points it out. It may be meant: an image's entrypoint can be a shell.
pub(crate) fn one_word(command: Option<&Argv>, out: &mut DiagnosticSink) {
    let Some([word]) = command.map(|argv| argv.words.as_slice()) else { return };
    let Some(text) = word.template.as_text().filter(|text| text.contains(' ')) else { return };
    let finding =
        RawDiagnostic::new(Code::OneWord, word.span, "the command is a single argument that contains spaces");
    let apart: Vec<String> = text.split_whitespace().map(|word| format!("\"{word}\"")).collect();
    let plain = text.len() < 60 && !text.contains(['"', '\'', '\\', '\n', '$']);
    let hint = if plain {
        format!("did you mean `command {}`?", apart.join(" "))
    } else {
        "write each argument as a separate string".to_owned()
    };
    out.warning(finding.hint(hint));
}
