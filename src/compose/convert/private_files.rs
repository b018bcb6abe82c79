//! Turns private files that would be uploaded with a deploy into secrets, which are encrypted and keep their permissions.

use std::path::{Path, PathBuf};

use mill_config::authoring::text;
use mill_model::limits::{SECRET_BYTES_MAX, SECRET_NAME_LENGTH_MAX};

use super::page::Line;
use super::{Converter, SecretOrigin, Workload};
use crate::{LocalFile, paths};

/// A directory with more files that others can't read has them from a strict umask. Each would be a secret and a mount.
const RESTRICTED_FILES_MAX: usize = 16;

/// Extensions of files with variables or private keys.
const PRIVATE_EXTENSIONS: [&str; 6] = ["env", "htpasswd", "jks", "key", "p12", "pfx"];

impl Converter<'_> {
    pub(super) fn private_files(&mut self, workload: &mut Workload<'_>) {
        for (target, source) in std::mem::take(&mut self.travelling) {
            let is_its_line = |line: &Line| line.name == "file" && line.values == [text(&target)];
            let Some(origin) = workload.lines.iter().find(|line| is_its_line(line)).map(|line| line.origin)
            else {
                continue;
            };
            let mut files = self.options.files.list(Path::new(&source));
            files.sort_by(|a, b| a.name.cmp(&b.name));
            let trusts_modes =
                files.iter().filter(|file| is_restricted(file)).count() <= RESTRICTED_FILES_MAX;
            for file in files.iter().filter(|file| (1..=SECRET_BYTES_MAX).contains(&file.content.len())) {
                let local = join(&source, &file.name);
                if !(trusts_modes && is_restricted(file) || has_credentials(&local, file)) {
                    continue;
                }
                let relative = paths::to_text(&paths::relative(&local, &self.model.directory));
                // The rest of the limit is for a number that makes the name unique.
                let name: String = format!("file.{}", relative.trim_start_matches('.'))
                    .chars()
                    .take(SECRET_NAME_LENGTH_MAX / 2)
                    .collect();
                let Some(secret) = self.keep(&name, &file.content, &SecretOrigin::File(local)) else {
                    continue;
                };
                if file.name.is_empty() {
                    workload.lines.retain(|line| !is_its_line(line));
                }
                // The users of a laptop mean nothing in the container. The file then belongs to the program's user.
                let owner = ((self.options.is_on_node || file.is_from_node) && file.uid != 0)
                    .then(|| text(&format!("{}:{}", file.uid, file.gid)));
                let line = Line::new("secret", origin)
                    .text(&secret)
                    .field("path", text(&paths::to_text(&join(&target, &file.name))));
                workload.add(
                    line.maybe("owner", owner).field("mode", text(&format!("{:04o}", file.mode & 0o644))),
                );
            }
        }
    }
}

/// Returns true if other users can't read the file. A script stays a file, because a secret can't be executed.
const fn is_restricted(file: &LocalFile) -> bool {
    file.mode & 0o104 == 0
}

fn has_credentials(path: &Path, file: &LocalFile) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_key = |line: &[u8]| {
        line.starts_with(b"-----BEGIN ") && line.trim_ascii_end().ends_with(b"PRIVATE KEY-----")
    };
    name.starts_with(".env.")
        || name.rsplit_once('.').is_some_and(|(_, extension)| PRIVATE_EXTENSIONS.contains(&extension))
        || file.content.split(|byte| *byte == b'\n').any(is_key)
}

/// Joins a path and a name that may be empty.
fn join(path: &str, name: &str) -> PathBuf {
    Path::new(path).join(name).components().collect()
}
