//! Reads the steps of a tutorial from its Markdown page.
//!
//! - A code block with `title="NAME"` is a file that the reader saves.
//! - A `console` block has commands after a prompt, `$ ` or `node-2$ `, each followed by an excerpt of its output.
//! - In the excerpt, `…` stands for any words. A word with a digit and other characters, such as an ID, an address or a
//!   duration, stands for any one word.

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TextMergeStream};

use super::Failed;
use super::failed::expect;

#[derive(Debug)]
pub enum Step {
    Save { name: String, content: String },
    Run(Example),
}

/// A command with its documented output.
#[derive(Debug)]
pub struct Example {
    /// The number in the prompt, or 1.
    pub node: usize,
    pub command: String,
    pub output: Vec<String>,
}

pub fn steps(page: &str) -> Vec<Step> {
    let events: Vec<Event<'_>> = TextMergeStream::new(Parser::new(page)).collect();
    let mut steps = vec![];
    for pair in events.windows(2) {
        let [Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))), Event::Text(text)] = pair else {
            continue;
        };
        if let Some((_, name)) = info.split_once("title=") {
            steps.push(Step::Save { name: name.trim_matches('"').to_owned(), content: text.to_string() });
        } else if info.as_ref() == "console" {
            for line in text.lines() {
                if let Some(example) = Example::parse(line) {
                    steps.push(Step::Run(example));
                } else if let Some(Step::Run(example)) = steps.last_mut() {
                    example.output.push(line.to_owned());
                }
            }
        }
    }
    steps
}

impl Example {
    /// Compares a run with the page. A command must fail if the page shows an error, and succeed otherwise.
    ///
    /// # Errors
    /// The exit status differs, or a documented line is missing.
    pub fn check(&self, succeeded: bool, output: &str) -> Result<(), Failed> {
        let shows_error = self.output.iter().any(|line| line.starts_with("error:"));
        expect(succeeded != shows_error, &format!("`{}` exits as documented", self.command), output)?;
        let mut lines = output.lines();
        for expected in &self.output {
            let is_printed = lines.any(|line| is_match(&words(expected), &words(line)));
            expect(is_printed, &format!("`{}` prints `{expected}`", self.command), output)?;
        }
        Ok(())
    }

    fn parse(line: &str) -> Option<Self> {
        let (prompt, command) = line.split_once("$ ")?;
        let node = if prompt.is_empty() { 1 } else { prompt.strip_prefix("node-")?.parse().ok()? };
        Some(Self { node, command: command.to_owned(), output: vec![] })
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn is_match(pattern: &[&str], words: &[&str]) -> bool {
    match (pattern, words) {
        ([], []) => true,
        (["…", rest @ ..], _) => {
            is_match(rest, words) || words.get(1..).is_some_and(|tail| is_match(pattern, tail))
        }
        ([expected, rest @ ..], [word, tail @ ..]) => {
            let varies = expected.contains(|c: char| c.is_ascii_digit()) && expected.parse::<u64>().is_err();
            (varies || expected == word) && is_match(rest, tail)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_rejects_other_output_order_and_status() {
        let steps = steps("```console\nnode-2$ mill up\n2 services …\ndone in 1.5s\n```");
        let [Step::Run(example)] = steps.as_slice() else { panic!("{steps:?}") };
        assert_eq!((example.node, example.command.as_str()), (2, "mill up"));
        let output = "2  services of shop\npulling\ndone in 40ms";
        example.check(true, output).unwrap();
        assert!(example.check(false, output).is_err());
        for wrong in ["3 services\ndone in 1s", "done in 1s\n2 services", "2 services\nfailed in 1s"] {
            assert!(example.check(true, wrong).is_err(), "{wrong}");
        }
    }
}
