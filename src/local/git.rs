//! Reads the commit of a directory with the user's `git`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use mill_model::Commit;
use tokio::process::Command;

/// Time for each call of `git`. A deploy continues without its commit rather than wait for a slow file system.
const DEADLINE: Duration = Duration::from_secs(5);

/// Returns the commit that is checked out. `None` if Git is missing, or tracks no file in the directory.
pub async fn commit_of(directory: &Path) -> Option<Commit> {
    // A directory may lie within an unrelated repository, such as one of dotfiles.
    git(directory, &["ls-tree", "--name-only", "HEAD"]).await.filter(|names| !names.is_empty())?;
    let format = ["log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%H%x00%an%x00%s"];
    let described = git(directory, &format).await?;
    let mut parts = described.trim_end().splitn(3, '\0').map(str::to_owned);
    let (id, author, message) = (parts.next()?, parts.next()?, parts.next()?);
    let changes = git(directory, &["status", "--porcelain", "--untracked-files=no"]).await?;
    Some(Commit { id, message, author, is_dirty: !changes.is_empty() }.shortened())
}

async fn git(directory: &Path, args: &[&str]) -> Option<String> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    let mut command = Command::new("git");
    // Without the option, `git status` would write the index, as root after `sudo mill up`.
    command
        .arg("--no-optional-locks")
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
}
