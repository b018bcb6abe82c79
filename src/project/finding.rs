//! Defines the things that a plan tells the user. [`super::policy`] decides what each of them does to a command.

use mill_api::plan::{Warning, WarningCode};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub kind: FindingKind,
    pub message: String,
    /// Further lines: the items of a list, or the reasons for a refusal.
    pub details: Vec<String>,
    pub hint: Option<String>,
    /// True if it is a warning of the cluster's dry run, which prints it too.
    pub is_from_cluster: bool,
}

/// [`super::policy::rule`] describes each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindingKind {
    UnfinishedAdoption,
    DockerWritesPath,
    MissingData,
    MissingMount,
    RunningWriter,
    UnmovableData,
    CleansProduction,
    UnplaceableRenewal,
    HostMounts,
    DataDetached,
    NewerDataInDocker,
    PrivateLink,
    OtherDirectory,
    ServerFiles,
    NoCleanTask,
    Adoption,
    SecretChanged,
    SecretShared,
    PasswordRemoved,
    ProtectionRemoved,
    DeletedDataErased,
    OlderCommit,
    DockerTwin,
    OutsideLink,
    FrozenCode,
    DataLeftOnNode,
    OtherProjectsData,
    RunWithoutData,
    LocalVariables,
    BackupFailed,
    SafeChoices,
    Warning,
    Note,
}

mill_model::every!(FindingKind: UnfinishedAdoption, DockerWritesPath, MissingData, MissingMount, RunningWriter, UnmovableData,
    CleansProduction, UnplaceableRenewal, HostMounts, DataDetached, NewerDataInDocker, PrivateLink, OtherDirectory, ServerFiles,
    NoCleanTask, Adoption, SecretChanged, SecretShared, PasswordRemoved, ProtectionRemoved, DeletedDataErased,
    OlderCommit, DockerTwin, OutsideLink, FrozenCode, DataLeftOnNode, OtherProjectsData, RunWithoutData, LocalVariables,
    BackupFailed, SafeChoices, Warning, Note);

impl Finding {
    pub fn new(kind: FindingKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), details: vec![], hint: None, is_from_cluster: false }
    }

    pub fn of_warning(kind: FindingKind, warning: Warning) -> Self {
        Self { hint: warning.hint, ..Self::new(kind, warning.message) }
    }

    #[must_use]
    pub fn detail(mut self, line: impl Into<String>) -> Self {
        self.details.push(line.into());
        self
    }

    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Returns its form in the JSON of a plan.
    pub fn to_warning(&self) -> Warning {
        let lines: Vec<&str> = [&self.message].into_iter().chain(&self.details).map(String::as_str).collect();
        Warning {
            code: WarningCode::Other,
            message: lines.join("\n"),
            hint: self.hint.clone(),
            diagnostic: None,
        }
    }
}
