//! Reads confidential texts: from a file, from stdin, from the environment, or typed without being shown.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use mill_config::EncodingError;

use crate::error::CliError;
use crate::ui::{Ui, hidden};

/// Longest text that is taken: tokens and passwords have a few kilobytes at most.
const BYTES_MAX: u64 = 64 << 10;

/// Possible sources of a hidden text. The first one given is used.
pub(crate) struct SecretSource<'a> {
    pub(crate) what: &'a str,
    /// A file; `-`: stdin.
    pub(crate) file: Option<&'a Path>,
    /// The option that names it.
    pub(crate) option: &'a str,
    /// A variable of the environment.
    pub(crate) variable: &'a str,
}

impl SecretSource<'_> {
    /// Gets it. The end of its line isn't part of it.
    pub(crate) fn get(&self, ui: &mut Ui<'_>) -> Result<String, CliError> {
        let Self { what, option, variable, .. } = self;
        let text = match (self.file, std::env::var(variable).ok().filter(|text| !text.is_empty())) {
            (Some(path), _) if path == Path::new("-") => self.read(io::stdin(), "stdin")?,
            (Some(path), _) => return self.read_file(path),
            (None, Some(text)) => text,
            (None, None) if ui.asks.is_some() => typed(ui, what)?,
            (None, None) => {
                return Err(CliError::usage(format!("there is no {what}"))
                    .because("there is no terminal to prompt for it")
                    .hint(format!("use `{option}` to read it from a file or stdin, or set {variable}")));
            }
        };
        self.without_line_end(&text)
    }

    /// Reads it from a file, as [`Self::get`] does if there is one.
    pub(crate) fn read_file(&self, path: &Path) -> Result<String, CliError> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| self.unreadable(&name, &error))?;
        self.without_line_end(&self.read(file, &name)?)
    }

    fn without_line_end(&self, text: &str) -> Result<String, CliError> {
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(CliError::usage(format!("the {} is empty", self.what))
                .because("nothing was given")
                .hint("try again")),
            text => Ok(text.to_owned()),
        }
    }

    fn read(&self, from: impl io::Read, name: &str) -> Result<String, CliError> {
        let mut bytes = vec![];
        from.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| self.unreadable(name, &error))?;
        let refused = |why: String, hint: &str| {
            CliError::usage(format!("{name} doesn't contain a valid {}", self.what)).because(why).hint(hint)
        };
        if bytes.len() as u64 > BYTES_MAX {
            return Err(refused(
                format!("it has more than {} KiB", BYTES_MAX >> 10),
                "is it the right file?",
            ));
        }
        // The decoder's own message repeats a character.
        mill_config::decode(&bytes)
            .map_err(|_| refused("it isn't text in UTF-8 or UTF-16".to_owned(), EncodingError::HINT))
    }

    fn unreadable(&self, name: &str, error: &io::Error) -> CliError {
        CliError::usage(format!("the {} can't be read from {name}", self.what))
            .source(error)
            .hint("check the file's path and permissions")
    }
}

/// Asks for a line that isn't shown while it is typed.
pub(crate) fn typed(ui: &mut Ui<'_>, what: &str) -> Result<String, CliError> {
    let mut name = what.chars();
    let first = name.next().map(|first| first.to_ascii_uppercase());
    let question: String = first.into_iter().chain(name).collect();
    let line = hidden::ask(ui, &format!("{question}: "))?;
    String::from_utf8(line.expose().clone()).map_err(|_| {
        CliError::usage(format!("the {what} isn't text")).because("it isn't UTF-8").hint("type it again")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;
    use crate::tests::fixtures::Screen;
    use crate::ui::Terminal;

    #[test]
    fn what_comes_from_a_file_is_bounded_and_has_no_line_end() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let wanted = SecretSource {
            what: "token",
            file: Some(&path),
            option: "--token-file",
            variable: "MILL_NO_SUCH_VARIABLE",
        };
        let mut screen = Screen::default();
        let error = wanted.get(&mut screen.ui()).unwrap_err();
        assert_eq!(error.exit, Exit::Usage);
        for saved in [&b"secret\r\n"[..], b"\xef\xbb\xbfsecret", b"\xff\xfes\0e\0c\0r\0e\0t\0\r\0\n\0"] {
            std::fs::write(&path, saved).unwrap();
            assert_eq!(wanted.get(&mut screen.ui()).unwrap(), "secret");
        }
        std::fs::write(&path, b"p\xe4ss").unwrap();
        let error = wanted.get(&mut screen.ui()).unwrap_err().render(&Terminal::plain());
        assert!(error.contains("isn't text in UTF-8") && !error.contains('ä'), "{error}");
        std::fs::write(&path, "\n").unwrap();
        assert!(wanted.get(&mut screen.ui()).unwrap_err().message.contains("empty"));
        std::fs::write(&path, "x".repeat(70_000)).unwrap();
        assert!(wanted.get(&mut screen.ui()).unwrap_err().because[0].reason.contains("64 KiB"));
        let error = SecretSource { file: None, ..wanted }.get(&mut screen.ui()).unwrap_err();
        assert!(error.hint.unwrap().contains("--token-file"), "there is no terminal");
    }
}
