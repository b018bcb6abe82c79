//! Decides what each kind of finding does to a command. The manual's table of confirmations is generated from it.
//!
//! # Why
//! A refusal that correct scripts meet teaches people a permanent `--yes`. So a script is stopped only where data or a secret
//! would be lost, and a person is asked in all cases of doubt.

use crate::finding::FindingKind;

/// The user of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Terminal,
    Script,
    /// Anyone who has passed `--yes`.
    Consenting,
}

/// From the mildest to the strictest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Note,
    /// Asks, and Enter accepts.
    Offer,
    Warn,
    /// Asks, and Enter declines.
    Ask,
    /// Fails, and names `--yes`.
    RequireYes,
    Refuse,
}

/// The actions for the three audiences.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Refusal,
    /// Only a person can accept it.
    Grant,
    /// Data or a secret may be lost. A script needs `--yes`.
    Risk,
    /// The user may have meant something else. A script needs `--yes`.
    Question,
    Doubt,
    /// Only a person gets it proposed.
    Proposal,
    Warning,
    Note,
}

impl Level {
    pub const fn action(self, audience: Audience) -> Action {
        match (self, audience) {
            (Self::Grant | Self::Risk | Self::Question | Self::Doubt, Audience::Terminal) => Action::Ask,
            (Self::Proposal, Audience::Terminal) => Action::Offer,
            (Self::Refusal | Self::Grant, _) => Action::Refuse,
            (Self::Risk | Self::Question, Audience::Script) => Action::RequireYes,
            (Self::Risk | Self::Question | Self::Doubt | Self::Warning, _) => Action::Warn,
            (Self::Proposal | Self::Note, _) => Action::Note,
        }
    }
}

impl FindingKind {
    pub const fn level(self) -> Level {
        rule(self).0
    }
}

/// Returns the level of a kind, and its description in the manual.
#[expect(clippy::too_many_lines, reason = "a table of all kinds")]
pub const fn rule(kind: FindingKind) -> (Level, &'static str) {
    use FindingKind as Kind;
    use Level::{Doubt, Question, Refusal, Risk};

    match kind {
        Kind::UnfinishedAdoption => (Refusal, "The project's adoption from Docker isn't finished."),
        Kind::DockerWritesPath => {
            (Refusal, "Docker's containers of the project write to a path that it mounts.")
        }
        Kind::MissingData => (Refusal, "A container would start, and the data of its volume is missing."),
        Kind::MissingMount => {
            (Refusal, "A file or read-only directory that a running container mounts is gone.")
        }
        Kind::RunningWriter => (Refusal, "A directory becomes a volume while a service writes to it."),
        Kind::UnmovableData => {
            (Refusal, "`--move-data` would overwrite a volume, or leave a service on the old directory.")
        }
        Kind::CleansProduction => (Refusal, "A `clean-task` would write to a path of production."),
        Kind::UnplaceableRenewal => {
            (Refusal, "`-V` is used while a node has Mill 0.3, and a replica fits on no node.")
        }
        Kind::HostMounts => {
            (Level::Grant, "An admin mounts a node's path outside of the project without `--allow-mount`.")
        }
        Kind::DataDetached => {
            (Risk, "A path that has data would get other data or none, or a new image expects it elsewhere.")
        }
        Kind::NewerDataInDocker => {
            (Risk, "Docker has run an adopted project since, so its volumes may be newer.")
        }
        Kind::PrivateLink => {
            (Risk, "A symbolic link would upload a private file from outside of the project.")
        }
        Kind::OtherDirectory => (Question, "The deployed project seems to come from other files."),
        Kind::ServerFiles => (Question, "The project was adopted with other files than this checkout has."),
        Kind::NoCleanTask => {
            (Question, "`--data-from` copies data to an environment without a `clean-task`.")
        }
        Kind::Adoption => (Question, "`mill adopt` stops Docker's containers, or Mill's with `--undo`."),
        Kind::SecretChanged => {
            (Doubt, "A stored secret gets another value, or one that a rollback has undone.")
        }
        Kind::SecretShared => (Doubt, "Another environment gets a secret of production."),
        Kind::PasswordRemoved => (Doubt, "A service loses a password that an env file lacks."),
        Kind::ProtectionRemoved => (Doubt, "A protected route becomes open to anyone."),
        Kind::DeletedDataErased => {
            (Doubt, "A volume needs the space of deleted data that could be reverted.")
        }
        Kind::OlderCommit => (Doubt, "Your commit doesn't contain the deployed one."),
        Kind::DockerTwin => (Doubt, "Docker has a project of this name on a node, whose data isn't used."),
        Kind::OutsideLink => (Doubt, "A symbolic link uploads another file from outside of the project."),
        Kind::FrozenCode => (Doubt, "A mounted directory has source code that deploys won't update."),
        Kind::DataLeftOnNode => {
            (Doubt, "A new volume takes the place of the project's earlier files on a node.")
        }
        Kind::OtherProjectsData => (
            Doubt,
            "A new volume has the `name` of another project's, or a renamed project writes to a directory beside its old self.",
        ),
        Kind::RunWithoutData => {
            (Doubt, "`mill compose run` would get other data than the deployed service has.")
        }
        Kind::LocalVariables => {
            (Doubt, "`--data-from` serves copied data with the variables of your `.env`.")
        }
        Kind::BackupFailed => {
            (Doubt, "The backup before a new image has failed. This question comes after the others.")
        }
        Kind::SafeChoices => {
            (Level::Proposal, "A deploy from another machine is the first, or has a new database port.")
        }
        Kind::Warning => {
            (Level::Warning, "Anything else that may surprise, such as a mounted directory that was emptied.")
        }
        Kind::Note => (Level::Note, "A fact about the deploy, such as the ports that stay closed."),
    }
}
