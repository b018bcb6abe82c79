//! Keeps the builders' cache of each project, as `build-cache/PROJECT` in the data directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use mill_drivers_system::files;
use mill_model::ProjectName;

/// A project that is deployed weekly keeps its cache, also over a holiday.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// A cache is renamed to this before it is deleted, so that no builder finds a part of one.
const TRASH: &str = "_removed";

#[derive(Debug, Clone)]
pub struct BuildCaches {
    root: PathBuf,
}

impl BuildCaches {
    pub fn in_directory(data: &Path) -> Self {
        Self { root: data.join("build-cache") }
    }

    pub fn directory(&self) -> &Path {
        &self.root
    }

    /// Creates a project's cache if it is missing, marks it as used, and returns its path.
    ///
    /// # Errors
    /// The disk fails.
    pub fn open(&self, project: &ProjectName) -> io::Result<PathBuf> {
        files::create_private_directory(&self.root)?;
        let path = self.root.join(project.as_str());
        fs::create_dir_all(&path)?;
        File::open(&path)?.set_modified(SystemTime::now())?;
        Ok(path)
    }

    /// Removes the caches of all other projects, and those that no build has used for a long time.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn retain(&self, projects: BTreeSet<ProjectName>) -> io::Result<()> {
        let root = self.root.clone();
        if !root.exists() {
            return Ok(());
        }
        files::off_thread(move || {
            let trash = root.join(TRASH);
            mill_local::files::unless_gone(fs::remove_dir_all(&trash))?;
            for entry in fs::read_dir(&root)? {
                let entry = entry?;
                let Ok(project) = entry.file_name().to_string_lossy().parse::<ProjectName>() else {
                    continue;
                };
                let unused = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
                if !projects.contains(&project) || unused > UNUSED_TIME_MAX {
                    fs::rename(entry.path(), &trash)?;
                    fs::remove_dir_all(&trash)?;
                }
            }
            Ok(())
        })
        .await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cache_ends_with_its_project_or_after_a_long_time() {
        let data = tempfile::tempdir().unwrap();
        let caches = BuildCaches::in_directory(data.path());
        let projects = ["active", "idle", "purged"].map(|name| name.parse::<ProjectName>().unwrap());
        let paths = projects.each_ref().map(|project| caches.open(project).unwrap());
        File::open(&paths[1]).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();

        caches.retain(projects[..2].iter().cloned().collect()).await.unwrap();
        assert_eq!(paths.map(|path| path.exists()), [true, false, false]);
    }
}
