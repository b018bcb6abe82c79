//! Splits a command line into words as Compose does: with quotes and `\`, but without a shell.

use std::mem::take;

use crate::tree::Scalar;

pub(crate) struct CommandLine {
    pub(crate) words: Vec<Scalar>,
    /// The sign of a shell at which the line was cut off.
    pub(crate) cut_at: Option<char>,
}

/// `None` if a quote isn't closed.
pub(crate) fn split(line: &Scalar) -> Option<CommandLine> {
    let pieces = line.pieces();
    let mut characters = pieces.iter().flat_map(|(text, variable)| text.chars().map(|c| (c, *variable)));
    let (mut words, mut word, mut closer) = (vec![], None::<Scalar>, None);
    while let Some((character, variable)) = characters.next() {
        let kept = match (closer, character) {
            (_, '\\') if closer != Some('\'') => Some(match characters.next()?.0 {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            (Some(end), _) if end == character => {
                closer = None;
                "`)".contains(end).then_some(end)
            }
            (Some(_), _) => Some(character),
            (None, ' ' | '\t' | '\r' | '\n') => {
                words.extend(take(&mut word));
                continue;
            }
            (None, ';' | '&' | '|' | '<' | '>') => {
                let is_descriptor =
                    |word: &Scalar| character == '>' && word.text.starts_with(|c: char| c.is_ascii_digit());
                words.extend(word.filter(|word| !is_descriptor(word)));
                return Some(CommandLine { words, cut_at: Some(character) });
            }
            (None, '\'' | '"' | '`') => {
                closer = Some(character);
                (character == '`').then_some(character)
            }
            (None, '(') if word.as_ref().is_some_and(|word| word.text.ends_with('$')) => {
                closer = Some(')');
                Some(character)
            }
            (None, _) => Some(character),
        };
        let word = word.get_or_insert_default();
        if let Some(kept) = kept {
            word.push(kept.encode_utf8(&mut [0; 4]), variable);
        }
    }
    words.extend(word);
    closer.is_none().then_some(CommandLine { words, cut_at: None })
}
