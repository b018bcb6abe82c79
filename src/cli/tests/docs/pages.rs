//! Checks the links, commands and config examples of every page of the manual.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use mill_compose::{ConvertOptions, Request};
use mill_project::deployment::disk::Disk;
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

use super::anchor;
use crate::app::leading_options;
use crate::{Cli, parse};

#[derive(Default)]
struct Page {
    path: PathBuf,
    anchors: BTreeSet<String>,
    links: Vec<String>,
    blocks: Vec<CodeBlock>,
}

struct CodeBlock {
    /// The text after the opening fence.
    info: String,
    text: String,
}

impl Page {
    fn read(path: &Path) -> Self {
        let source = fs::read_to_string(path).unwrap();
        let mut page = Self { path: path.canonicalize().unwrap(), ..Self::default() };
        let mut info = String::new();
        let mut text = String::new();
        for event in Parser::new_ext(&source, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(fence))) => {
                    info = fence.into_string();
                    text.clear();
                }
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::End(TagEnd::Heading(_)) => _ = page.anchors.insert(anchor(&text)),
                Event::End(TagEnd::CodeBlock) => {
                    page.blocks.push(CodeBlock { info: std::mem::take(&mut info), text: text.clone() });
                }
                _ => {}
            }
        }
        page
    }

    /// Returns the file that a relative link names, if it exists.
    fn target(&self, link: &str) -> Option<PathBuf> {
        match link.split('#').next()? {
            "" => Some(self.path.clone()),
            file => self.path.with_file_name(file).canonicalize().ok(),
        }
    }
}

fn pages() -> Vec<Page> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pending = Vec::from(
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "docs"].map(|name| top.join(name)),
    );
    let mut pages = vec![];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(Page::read(&path));
        }
    }
    pages
}

/// Fails with the errors of all selected code blocks.
fn check_blocks(select: impl Fn(&CodeBlock) -> bool, find_error: impl Fn(&str) -> Option<String>) {
    let mut checked = 0;
    let mut errors = vec![];
    for page in pages() {
        for block in page.blocks.iter().filter(|block| select(block)) {
            checked += 1;
            errors.extend(find_error(&block.text).map(|error| format!("{}: {error}", page.path.display())));
        }
    }
    assert!(checked > 0, "the manual has no such example");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn relative_links_lead_to_existing_files_and_headings() {
    let pages = pages();
    let mut broken = vec![];
    for page in &pages {
        for link in page.links.iter().filter(|link| !link.contains("://")) {
            let exists = page.target(link).is_some_and(|file| {
                link.split_once('#').is_none_or(|(_, anchor)| {
                    pages.iter().any(|other| other.path == file && other.anchors.contains(anchor))
                })
            });
            if !exists {
                broken.push(format!("{}: {link}", page.path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn index_links_to_every_page() {
    let pages = pages();
    let index = pages.iter().find(|page| page.path.ends_with("docs/README.md")).unwrap();
    let linked: BTreeSet<PathBuf> = index.links.iter().filter_map(|link| index.target(link)).collect();
    for page in pages
        .iter()
        .filter(|page| page.path != index.path && page.path.starts_with(index.path.parent().unwrap()))
    {
        assert!(linked.contains(&page.path), "docs/README.md lacks {}", page.path.display());
    }
}

/// Expands a word that ends with a list, such as `node-{1,2}`, as a shell does.
fn expand_braces(word: &str) -> Vec<String> {
    match word.strip_suffix('}').and_then(|word| word.split_once('{')).filter(|(_, list)| list.contains(','))
    {
        Some((prefix, list)) => list.split(',').map(|item| format!("{prefix}{item}")).collect(),
        None => vec![word.to_owned()],
    }
}

#[test]
fn commands_are_accepted_by_the_argument_parser() {
    let program = Cli::command();
    let error_in = |line: &str| {
        let words =
            shlex::split(line.split_once("$ ")?.1).unwrap_or_else(|| panic!("unclosed quote: {line}"));
        words.split(|word| ["|", "&", "&&", "<", ">"].contains(&word.as_str())).find_map(|command| {
            let args: Vec<_> = command
                .iter()
                .skip_while(|word| *word == "sudo" || word.contains('='))
                .flat_map(|word| expand_braces(word))
                .map(OsString::from)
                .collect();
            if args.first()? != "mill" {
                return None;
            }
            let error = parse(leading_options::move_behind_command(args, &program)).err()?;
            error.use_stderr().then(|| format!("{line}: {error}"))
        })
    };
    check_blocks(|block| block.info == "console", |text| text.replace("\\\n", "").lines().find_map(error_in));
}

#[test]
fn config_examples_are_valid() {
    check_blocks(
        |block| block.info == "kdl",
        |text| {
            let source = mill_config::Source { file: "mill.kdl", text, default_project: Some("shop") };
            mill_config::parse(&source).err().map(|errors| errors.to_string())
        },
    );
}

#[test]
fn compose_examples_are_valid() {
    let is_compose = |block: &CodeBlock| {
        block.info.starts_with("yaml") && block.text.lines().any(|line| line.starts_with("services:"))
    };
    check_blocks(is_compose, |text| {
        let directory = tempfile::Builder::new().prefix("shop").tempdir().unwrap();
        let directory = directory.path();
        fs::write(directory.join("compose.yaml"), text).unwrap();
        fs::create_dir(directory.join("db")).unwrap();
        for dockerfile in ["Dockerfile", "db/Dockerfile"] {
            fs::write(directory.join(dockerfile), "FROM scratch").unwrap();
        }
        let request = Request { working_directory: directory.to_owned(), ..Request::default() };
        let files = &Disk::default();
        let findings = match mill_compose::read(&request, files) {
            Ok(model) => model.convert(ConvertOptions { files, directory, is_on_node: true }).findings(),
            Err(findings) => findings,
        };
        findings.has_errors().then(|| findings.diagnostics.to_string())
    });
}
