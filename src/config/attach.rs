//! Puts the contents that came with a deploy into the files that name them.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::limits::{FILES_BYTES_MAX, FILES_MAX};
use mill_model::spec::{ConfigFile, FileEntry};
use mill_model::{ContainerSpec, ImageRef};

use crate::code::Code;
use crate::options::files::are_tree;
use crate::raw_diagnostic::{RawDiagnostic, quote};
use crate::span::Span;
use crate::value::path::tidy;
use crate::{Diagnostics, ValidConfig};

/// The entries of files and directories, by the `from` that names them.
pub type Attachments = BTreeMap<String, Vec<FileEntry>>;

impl ValidConfig {
    /// The paths that `from` names.
    pub fn sources(&self) -> BTreeSet<&str> {
        self.files().filter_map(|(file, _)| file.from.as_deref()).collect()
    }

    /// Gives each `file` its content, or the image in `images` that holds it. `unread` has the reasons for which some are missing.
    ///
    /// # Errors
    /// Some are missing, or all together are too large.
    pub fn attach(
        &mut self,
        contents: &Attachments,
        images: &BTreeMap<String, ImageRef>,
        unread: &BTreeMap<String, String>,
    ) -> Result<(), Diagnostics> {
        let (mut bytes, mut count) = (0, 0);
        let complaints = self.look(|out| {
            for (file, span) in self.files() {
                if let Some((from, image)) = file.from.as_ref().and_then(|from| images.get_key_value(from)) {
                    if image.pushed_id().is_none() {
                        out.error(not_pushed(from, span));
                    }
                    continue;
                }
                let entries = match file.from.as_ref().map(|from| (from, contents.get(from))) {
                    None => &file.entries,
                    Some((_, Some(entries))) if entries.len() > FILES_MAX || are_tree(entries) => entries,
                    Some((from, sent)) => {
                        out.error(missing(from, span, unread.get(from), sent.is_some()));
                        continue;
                    }
                };
                bytes += entries.iter().map(|entry| entry.content.0.len() + entry.name.len()).sum::<usize>();
                count += entries.len();
                if bytes > FILES_BYTES_MAX || count > FILES_MAX {
                    out.error(too_large(span));
                    return;
                }
            }
        });
        if !complaints.is_empty() {
            return Err(complaints.into());
        }
        for file in self.spec.containers_mut().flat_map(|container| &mut container.options.files) {
            file.image = file.from.as_ref().and_then(|from| images.get(from)).map(ImageRef::untagged);
            if file.image.is_none()
                && let Some(entries) = file.from.as_ref().and_then(|from| contents.get(from))
            {
                file.entries.clone_from(entries);
                // The order of a directory mustn't change the spec's hash.
                file.entries.sort_by(|a, b| a.name.cmp(&b.name));
            }
        }
        self.spec.containers_mut().for_each(drop_hidden_content);
        Ok(())
    }

    fn files(&self) -> impl Iterator<Item = (&ConfigFile, Span)> {
        self.draft.workloads.iter().flat_map(|workload| {
            let paths = workload.container.lists.get("file").into_iter().flatten();
            workload.container.options.files.iter().zip(paths.map(|path| path.span))
        })
    }
}

/// Empties each file at whose path a secret is mounted. Only the mount point is needed, and the file may be the secret.
fn drop_hidden_content(container: &mut ContainerSpec) {
    for file in &mut container.options.files {
        for entry in &mut file.entries {
            let path = tidy(&format!("{}/{}", file.path, entry.name));
            if container.secrets.iter().any(|secret| tidy(&secret.path) == path) {
                entry.content = Default::default();
            }
            // Only answers have one.
            entry.summary = None;
        }
    }
}

fn missing(from: &str, span: Span, unread: Option<&String>, was_sent: bool) -> RawDiagnostic {
    let finding = RawDiagnostic::new(Code::BadFile, span, format!("{} can't be deployed", quote(from)));
    match unread {
        Some(reason) => finding.because(reason.clone()).hint("`from` is relative to the config file"),
        None if was_sent => {
            finding.because("its entries are neither one file nor distinct paths below a directory")
        }
        None => finding
            .because("the request doesn't include the file")
            .hint("`mill deploy` sends it; other clients put it into `files`"),
    }
}

fn not_pushed(from: &str, span: Span) -> RawDiagnostic {
    RawDiagnostic::new(Code::BadFile, span, format!("{} can't be deployed", quote(from)))
        .because("its entry in `file_images` isn't an image of the cluster with a digest")
        .hint("write it as `mill.local/PROJECT/NAME@sha256:…`")
}

fn too_large(span: Span) -> RawDiagnostic {
    let reason = format!(
        "a project has at most {FILES_MAX} of them and {} KiB, counted for each use",
        FILES_BYTES_MAX >> 10
    );
    RawDiagnostic::new(
        Code::TooLarge,
        span,
        "this file exceeds the project's limit on the number or size of files",
    )
    .because(reason)
    .hint("put them into the image, or onto the node for `mount`")
}
