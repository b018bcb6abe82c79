//! Reads the commit of a directory with the user's `git`.
//!
//! # Why
//! The checkout may come from an archive or be writable by a container, and its `.git/config` can name programs. None of them
//! is run: no file system monitor, no filter, no transport, and nothing of a submodule.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use mill_model::Commit;
use tokio::process::Command;

/// Time for each call of `git`. A deploy continues without its commit rather than wait for a slow file system.
const DEADLINE: Duration = Duration::from_secs(5);

/// Lets root read a user's checkout. It is only for commands that read objects, and so run nothing of the checkout.
const ANY_OWNER: &str = "safe.directory=*";

/// The relation of a checkout to another commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ancestry {
    /// The checkout is that commit, or builds on it.
    Contains,
    /// The other commit builds on the checkout.
    Older,
    /// The other commit is on another branch, or wasn't fetched.
    Lacks,
}

/// Returns the commit that is checked out. `None` if Git is missing, or tracks no file in the directory.
pub async fn commit_of(directory: &Path) -> Option<Commit> {
    // A directory may lie within an unrelated repository, such as one of dotfiles.
    git(directory, &["ls-tree", "--name-only", "HEAD"]).await.filter(|names| !names.is_empty())?;
    let format = ["log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%H%x00%an%x00%s"];
    let described = git(directory, &format).await?;
    let mut parts = described.trim_end().splitn(3, '\0').map(str::to_owned);
    let (id, author, message) = (parts.next()?, parts.next()?, parts.next()?);
    let changes = changed_files(directory).await?;
    Some(Commit { id, message, author, is_dirty: !changes.is_empty() }.shortened())
}

/// Compares the checkout with a commit. `None` if its history can't tell, as in a shallow clone.
pub async fn ancestry(directory: &Path, other: &Commit) -> Option<Ancestry> {
    // The id comes from the cluster, and must not pass for an option.
    if !other.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    if git(directory, &["merge-base", "--is-ancestor", &other.id, "HEAD"]).await.is_some() {
        return Some(Ancestry::Contains);
    }
    if git(directory, &["merge-base", "--is-ancestor", "HEAD", &other.id]).await.is_some() {
        return Some(Ancestry::Older);
    }
    let is_shallow = git(directory, &["rev-parse", "--is-shallow-repository"]).await?;
    (is_shallow.trim() == "false").then_some(Ancestry::Lacks)
}

/// Lists the files below a directory that its commit has, relative to it. `None` if Git is missing or tracks none.
pub async fn committed_files(directory: &Path) -> Option<BTreeSet<PathBuf>> {
    let names = git(directory, &["-c", ANY_OWNER, "ls-tree", "-r", "-z", "--name-only", "HEAD"]).await?;
    Some(names.split_terminator('\0').map(PathBuf::from).collect::<BTreeSet<_>>())
        .filter(|all| !all.is_empty())
}

/// Returns true if the commit has a file with this content, apart from its line ends. `name` is relative to the directory.
pub async fn is_committed(directory: &Path, name: &str, content: &[u8]) -> bool {
    let committed = git(directory, &["-c", ANY_OWNER, "cat-file", "blob", &format!("HEAD:./{name}")]).await;
    committed.is_some_and(|text| text.lines().eq(String::from_utf8_lossy(content).lines()))
}

/// Runs `git status` without the filters of the checkout's own configuration. The user's, such as Git LFS, still apply.
async fn changed_files(directory: &Path) -> Option<String> {
    let settings = git(directory, &["config", "--list", "--show-scope", "--name-only"]).await?;
    let mut options = vec![];
    for (scope, name) in settings.lines().filter_map(|line| line.split_once('\t')) {
        if name.starts_with("filter.") && !matches!(scope, "global" | "system") {
            // `-c` couldn't override such a name.
            if name.contains(['=', char::REPLACEMENT_CHARACTER]) {
                return None;
            }
            options.extend(["-c".to_owned(), format!("{name}=")]);
        }
    }

    let mut args: Vec<&str> = options.iter().map(String::as_str).collect();
    args.extend(["status", "--porcelain", "--untracked-files=no", "--ignore-submodules=dirty"]);
    git(directory, &args).await
}

async fn git(directory: &Path, args: &[&str]) -> Option<String> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    let mut command = Command::new("git");
    // Without the option, `git status` would write the index, as root after `sudo mill up`.
    command
        .arg("--no-optional-locks")
        .args(["-c", "core.fsmonitor="])
        .env("GIT_ALLOW_PROTOCOL", "")
        .args(args)
        .current_dir(directory)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(DEADLINE, command.output()).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn only_a_tracked_directory_has_a_commit_and_changes_mark_it() {
        let repository = tempfile::tempdir().unwrap();
        let (root, app, other) =
            (repository.path(), repository.path().join("app"), repository.path().join("other"));
        for directory in [&app, &other] {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("compose.yaml"), "one").unwrap();
        }
        git(root, &["init"]).await.unwrap();
        assert_eq!(commit_of(&app).await, None, "nothing is committed");
        git(root, &["add", "app"]).await.unwrap();
        let identity =
            ["-c", "user.name=Tést", "-c", "user.email=test@example.com", "-c", "commit.gpgSign=false"];
        git(root, &[&identity[..], &["commit", "-m", "Add the app\n\nWith a body."]].concat()).await.unwrap();

        let commit = commit_of(&app).await.unwrap();
        assert_eq!(
            (commit.message.as_str(), commit.author.as_str(), commit.is_dirty),
            ("Add the app", "Tést", false)
        );
        assert_eq!(commit.id, git(root, &["rev-parse", "HEAD"]).await.unwrap().trim());
        assert_eq!(commit_of(&other).await, None);
        fs::write(app.join("compose.yaml"), "two").unwrap();
        assert!(commit_of(&app).await.unwrap().is_dirty);
    }

    async fn commit(root: &Path, text: &str) -> Commit {
        fs::write(root.join("file"), text).unwrap();
        for line in [
            "init",
            "add .",
            "-c user.name=test -c user.email=test@example.com -c commit.gpgSign=false commit -m text",
        ] {
            git(root, &Vec::from_iter(line.split(' '))).await.unwrap();
        }
        commit_of(root).await.unwrap()
    }

    #[tokio::test]
    async fn programs_in_the_configuration_of_a_checkout_are_not_run() {
        let repository = tempfile::tempdir().unwrap();
        let root = repository.path();
        commit(root, "one").await;
        fs::write(root.join(".gitattributes"), "* filter=own").unwrap();
        fs::write(root.join("file"), "two").unwrap();
        for name in ["core.fsmonitor", "filter.own.clean"] {
            git(root, &["config", name, "touch ran; true"]).await.unwrap();
        }

        assert!(commit_of(root).await.unwrap().is_dirty);
        assert!(!root.join("ran").exists());
    }

    #[tokio::test]
    async fn checkout_is_compared_with_another_commit() {
        let repository = tempfile::tempdir().unwrap();
        let root = repository.path();
        let first = commit(root, "one").await;
        let second = commit(root, "two").await;
        assert_eq!(ancestry(root, &first).await, Some(Ancestry::Contains));

        git(root, &["checkout", &first.id]).await.unwrap();
        assert_eq!(ancestry(root, &second).await, Some(Ancestry::Older));
        assert_eq!(ancestry(root, &Commit { id: "1".repeat(40), ..second }).await, Some(Ancestry::Lacks));
    }
}
