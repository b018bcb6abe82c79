//! Collects the files of a project and the complaints about them.
//!
//! All files lie behind each other in one range of offsets, so a span also names its file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use mill_config::authoring::{FINDINGS_MAX, File, Lines, RawDiagnostic, Span, quote};
use mill_config::{Code, Diagnostic, Diagnostics, EncodingError, Severity};
use mill_model::limits::{COMPOSE_BYTES_MAX, COMPOSE_FILES_MAX, CONFIG_BYTES_MAX};

use crate::{Files, paths};

/// Texts of files by the names that complaints use. Files of variables are missing: their lines may hold passwords.
pub type Texts = BTreeMap<String, String>;

/// Errors and warnings, with the files to draw them in.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// Errors first, each kind in the order of the files.
    pub diagnostics: Diagnostics,
    pub texts: Texts,
}

impl Findings {
    pub fn has_errors(&self) -> bool {
        self.diagnostics.list.iter().any(|diagnostic| diagnostic.severity == Severity::Error)
    }
}

/// Reading can't go on. The reason is in the report.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FatalError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Compose,
    Variables,
}

#[derive(Debug, Clone)]
struct SourceFile {
    name: String,
    text: String,
    lines: Lines,
    start: usize,
    kind: FileKind,
}

#[derive(Debug, Clone)]
pub(crate) struct Report {
    working_directory: PathBuf,
    files: Vec<SourceFile>,
    problems: Vec<(Severity, RawDiagnostic)>,
    /// Messages of the warnings, and places of the errors. Each is reported once.
    known: BTreeSet<(Option<Span>, String)>,
    errors: usize,
    bytes_left: usize,
}

impl Report {
    pub(crate) fn new(working_directory: &Path) -> Self {
        Self {
            working_directory: working_directory.to_owned(),
            files: vec![],
            problems: vec![],
            known: BTreeSet::new(),
            errors: 0,
            bytes_left: COMPOSE_BYTES_MAX,
        }
    }

    /// Reads a file, and returns its text with the offset of its first byte. `named_at` is the place that names it.
    pub(crate) fn open(
        &mut self,
        files: &dyn Files,
        (path, kind): (&Path, FileKind),
        named_at: Option<Span>,
    ) -> Result<(String, usize), FatalError> {
        let name = self.name_of(path);
        let read = match files.read(path, CONFIG_BYTES_MAX + 1) {
            _ if self.files.len() >= COMPOSE_FILES_MAX => {
                Err((format!("a project has at most {COMPOSE_FILES_MAX} files"), "split the project"))
            }
            Ok(bytes) if bytes.len() > CONFIG_BYTES_MAX => {
                Err((format!("it has more than {} KiB", CONFIG_BYTES_MAX >> 10), "is this the right file?"))
            }
            Ok(bytes) => {
                mill_config::decode(&bytes).map_err(|error| (error.to_string(), EncodingError::HINT))
            }
            Err(error) => Err((error.to_string(), hint_for(&error, kind))),
        };
        let text = read.as_deref().unwrap_or_default();
        let line_end = if text.contains('\n') { "\r\n" } else { "\r" };
        let text = text.replace(line_end, "\n");
        let start = self.files.last().map_or(0, |last| last.start + last.text.len() + 1);
        self.files.push(SourceFile {
            name: name.clone(),
            lines: Lines::of(&text),
            text: text.clone(),
            start,
            kind,
        });
        let span = named_at.unwrap_or(Span::new(start, start));
        if let Err((reason, hint)) = read {
            let problem =
                RawDiagnostic::new(Code::UnreadableFile, span, format!("{} can't be read", quote(&name)));
            return Err(self.abort(problem.because(reason).hint(hint)));
        }
        self.spend(text.len(), span)?;
        Ok((text, start))
    }

    /// Returns a path as messages show it.
    pub(crate) fn name_of(&self, path: &Path) -> String {
        paths::relative(path, &self.working_directory).display().to_string()
    }

    /// The names of the files that were read, each once.
    pub(crate) fn names(&self) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        self.files.iter().map(|file| file.name.as_str()).filter(|name| seen.insert(*name)).collect()
    }

    pub(crate) fn paths(&self, kind: FileKind) -> BTreeSet<PathBuf> {
        let own = self.files.iter().filter(|file| file.kind == kind);
        own.map(|file| paths::absolute(&file.name, &self.working_directory)).collect()
    }

    /// Returns the text that stands at a place.
    pub(crate) fn written(&self, span: Span) -> &str {
        let part = |file| SourceFile::part(file, span);
        self.file_at(span).and_then(part).unwrap_or_default()
    }

    /// Accounts for memory that isn't bounded by the size of the files.
    pub(crate) fn spend(&mut self, bytes: usize, span: Span) -> Result<(), FatalError> {
        if let Some(left) = self.bytes_left.checked_sub(bytes) {
            self.bytes_left = left;
            return Ok(());
        }
        let reason =
            format!("with aliases and variables expanded, it exceeds {} MiB", COMPOSE_BYTES_MAX >> 20);
        let problem = RawDiagnostic::new(Code::TooLarge, span, "the project is too large");
        Err(self.abort(problem.because(reason).hint("look for aliases or variables that repeat each other")))
    }

    pub(crate) fn error(&mut self, problem: RawDiagnostic) {
        if self.is_full() {
            self.errors += 1;
        } else if self.known.insert((Some(problem.span), problem.message.clone())) {
            self.errors += 1;
            self.problems.push((Severity::Error, problem));
        }
    }

    pub(crate) fn abort(&mut self, problem: RawDiagnostic) -> FatalError {
        self.error(problem);
        FatalError
    }

    /// Adds a warning, unless one with this message is there: a key that ten services have is one matter.
    pub(crate) fn warning(&mut self, problem: RawDiagnostic) {
        if self.problems.len() < 2 * FINDINGS_MAX && self.known.insert((None, problem.message.clone())) {
            self.problems.push((Severity::Warning, problem));
        }
    }

    pub(crate) fn add(&mut self, severity: Severity, problem: RawDiagnostic) {
        match severity {
            Severity::Error => self.error(problem),
            Severity::Warning => self.warning(problem),
        }
    }

    /// Returns true if further errors are only counted. Costly hints are then unnecessary.
    pub(crate) fn is_full(&self) -> bool {
        self.errors >= FINDINGS_MAX
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.errors > 0
    }

    pub(crate) fn findings(&self) -> Findings {
        let mut problems = self.problems.clone();
        problems.sort_by_key(|(severity, problem)| (*severity, problem.span));
        let list = problems.into_iter().map(|(severity, problem)| self.place(problem, severity)).collect();
        let shown = self.files.iter().filter(|file| file.kind == FileKind::Compose);
        Findings {
            diagnostics: Diagnostics { list, omitted: self.errors.saturating_sub(FINDINGS_MAX) },
            texts: shown.map(|file| (file.name.clone(), file.text.clone())).collect(),
        }
    }

    pub(crate) fn place(&self, problem: RawDiagnostic, severity: Severity) -> Diagnostic {
        let Some(file) = self.file_at(problem.span) else {
            return problem.placed(&File { name: "", text: "", lines: &Lines::of("") }, severity);
        };
        let problem = problem.within(Span::new(file.start, file.start + file.text.len()));
        problem.placed(&File { name: &file.name, text: &file.text, lines: &file.lines }, severity)
    }

    fn file_at(&self, span: Span) -> Option<&SourceFile> {
        self.files.get(self.files.partition_point(|file| file.start <= span.start).checked_sub(1)?)
    }
}

impl SourceFile {
    fn part(&self, span: Span) -> Option<&str> {
        self.text.get(span.start - self.start..span.end.checked_sub(self.start)?)
    }
}

fn hint_for(error: &io::Error, kind: FileKind) -> &'static str {
    match (error.kind(), kind) {
        (io::ErrorKind::NotFound, FileKind::Variables) => {
            "create it; projects often have an example of it to copy"
        }
        (io::ErrorKind::NotFound, FileKind::Compose) => "correct its path",
        _ => "check that it is a file, and that you may read it",
    }
}
