//! containerd's records of containers, as a stream: all of them may be more than one answer can hold.

use std::collections::{BTreeSet, HashMap};

use containerd_client::services::v1 as api;
use containerd_client::types::v1::{Process, Status};
use mill_model::Timestamp;

use super::{Containerd, RuntimeError, timestamp};

/// Fields of a container record that Mill needs. The rest, above all the spec, is some ten kilobytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) id: String,
    pub(crate) labels: HashMap<String, String>,
    pub(crate) created_at: Timestamp,
}

impl Containerd {
    /// Records of those whose name begins so; all for an empty one.
    pub(crate) async fn records(&self, prefix: &str) -> Result<Vec<Record>, RuntimeError> {
        let asked = "list containers";
        let request = api::ListContainersRequest { filters: filters(prefix) };
        let mut parts = self.call(asked, self.containers().list_stream(request)).await?;
        let after = self.timings().runtime_deadline;
        let mut all = Vec::new();
        loop {
            let part = tokio::time::timeout(after, parts.message()).await;
            let part = part.map_err(|_| RuntimeError::Deadline { asked, after })?;
            let Some(part) = part.map_err(|status| RuntimeError::told(asked, status))? else {
                return Ok(all);
            };
            all.extend(part.container.map(|record| Record {
                created_at: timestamp(record.created_at.as_ref()),
                id: record.id,
                labels: record.labels,
            }));
        }
    }

    /// Names of all that have a task.
    pub(crate) async fn task_names(&self) -> Result<Vec<String>, RuntimeError> {
        Ok(self.list_tasks().await?.into_iter().map(name).collect())
    }

    /// Names of all whose program was started, whether or not it has ended.
    pub(crate) async fn started(&self) -> Result<BTreeSet<String>, RuntimeError> {
        let tasks = self.list_tasks().await?.into_iter();
        // containerd reports `Unknown` if a shim doesn't answer in time, as while it creates its task on a busy machine.
        Ok(tasks
            .filter(|task| !matches!(task.status(), Status::Created | Status::Unknown))
            .map(name)
            .collect())
    }

    /// A task is small: one answer holds some ten thousand.
    async fn list_tasks(&self) -> Result<Vec<Process>, RuntimeError> {
        let request = api::ListTasksRequest { filter: String::new() };
        Ok(self.call("list tasks", self.tasks().list(request)).await?.tasks)
    }
}

/// The shim knows its container as `id`; `container_id` came later and stays empty in 1.6's list.
fn name(task: Process) -> String {
    if task.container_id.is_empty() { task.id } else { task.container_id }
}

/// A filter in containerd's words: a regular expression in quotes of Go's. Of what names are made of only the dot means
/// something in it.
fn filters(prefix: &str) -> Vec<String> {
    match prefix {
        "" => vec![],
        prefix => vec![format!(r#"id~="^{}""#, prefix.replace('.', r"\\."))],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_in_a_name_is_a_dot() {
        assert_eq!(filters("web-2222."), [r#"id~="^web-2222\\.""#]);
        assert_eq!(filters(""), Vec::<String>::new());
    }
}
