//! Writes the lines of a config file, and keeps the origin of each.

use mill_config::authoring::{Span, text, word};

/// A field of a config file.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) name: String,
    /// As they are written, with their quotes.
    pub(super) values: Vec<String>,
    pub(super) fields: Vec<Self>,
    pub(super) origin: Span,
}

#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) text: String,
    pub(super) origins: Vec<Span>,
}

/// Fields whose own fields stand on lines of their own.
const BLOCKS: [&str; 4] = ["service", "task", "env", "extra-hosts"];

pub(super) const TRUE: &str = "#true";
pub(super) const FALSE: &str = "#false";

impl Line {
    pub(super) fn new(name: &str, origin: Span) -> Self {
        Self { name: name.to_owned(), values: vec![], fields: vec![], origin }
    }

    pub(super) fn value(mut self, value: impl Into<String>) -> Self {
        self.values.push(value.into());
        self
    }

    pub(super) fn text(self, value: &str) -> Self {
        self.value(text(value))
    }

    pub(super) fn field(self, name: &str, value: impl Into<String>) -> Self {
        self.maybe(name, Some(value))
    }

    pub(super) fn maybe(mut self, name: &str, value: Option<impl Into<String>>) -> Self {
        self.fields.extend(value.map(|value| Self::new(name, self.origin).value(value)));
        self
    }
}

impl Page {
    pub(super) fn write(&mut self, line: &Line, comments: &[String]) {
        for comment in comments {
            // A line break in a user's text would end the comment.
            let escaped = text(comment).replace("\\\"", "\"");
            self.push(
                0,
                &format!("// {}", escaped.get(1..escaped.len() - 1).unwrap_or_default()),
                line.origin,
            );
        }
        self.line(line, 0);
    }

    pub(super) fn blank(&mut self) {
        self.push(0, "", Span::default());
    }

    fn line(&mut self, line: &Line, depth: usize) {
        let mut words: Vec<String> = [word(&line.name)].into_iter().chain(line.values.clone()).collect();
        let is_property = |field: &Line| field.values.len() == 1 && field.fields.is_empty();
        if line.fields.iter().all(is_property)
            && (line.fields.is_empty() || !BLOCKS.contains(&line.name.as_str()))
        {
            words.extend(
                line.fields.iter().map(|field| format!("{}={}", word(&field.name), field.values.concat())),
            );
            return self.push(depth, &words.join(" "), line.origin);
        }
        self.push(depth, &format!("{} {{", words.join(" ")), line.origin);
        line.fields.iter().for_each(|field| self.line(field, depth + 1));
        self.push(depth, "}", line.origin);
    }

    fn push(&mut self, depth: usize, line: &str, origin: Span) {
        self.text.extend(["    ".repeat(depth).as_str(), line, "\n"]);
        self.origins.push(origin);
    }
}
