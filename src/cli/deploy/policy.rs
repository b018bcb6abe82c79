//! Decides what each kind of finding does to a command. The manual's table of confirmations is generated from it.
//!
//! # Why
//! A refusal that correct scripts meet teaches people a permanent `--yes`. So a script is stopped only where data or a secret
//! would be lost, and a person is asked in all cases of doubt.

use super::finding::FindingKind;
use crate::exit::Exit;
use crate::ui::Ui;

/// The user of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Terminal,
    Script,
    /// Anyone who has passed `--yes`.
    Consenting,
}

/// From the mildest to the strictest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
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
pub(crate) enum Level {
    Refusal,
    /// Only a person can accept it.
    Grant,
    /// A script needs `--yes`, and otherwise ends with this code.
    Consent(Exit),
    Doubt,
    /// Only a person gets it proposed.
    Proposal,
    Warning,
    Note,
}

impl Audience {
    pub(crate) const fn of(ui: &Ui<'_>, yes: bool) -> Self {
        if yes {
            Self::Consenting
        } else if ui.asks.is_some() {
            Self::Terminal
        } else {
            Self::Script
        }
    }
}

impl Level {
    pub(crate) const fn action(self, audience: Audience) -> Action {
        match (self, audience) {
            (Self::Grant | Self::Consent(_) | Self::Doubt, Audience::Terminal) => Action::Ask,
            (Self::Proposal, Audience::Terminal) => Action::Offer,
            (Self::Refusal | Self::Grant, _) => Action::Refuse,
            (Self::Consent(_), Audience::Script) => Action::RequireYes,
            (Self::Consent(_) | Self::Doubt | Self::Warning, _) => Action::Warn,
            (Self::Proposal | Self::Note, _) => Action::Note,
        }
    }

    pub(crate) const fn exit(self) -> Exit {
        match self {
            Self::Consent(exit) => exit,
            _ => Exit::Refused,
        }
    }
}

impl FindingKind {
    pub(crate) const fn level(self) -> Level {
        rule(self).0
    }
}

/// Returns the level of a kind, and its description in the manual.
#[expect(clippy::too_many_lines, reason = "a table of all kinds")]
pub(crate) const fn rule(kind: FindingKind) -> (Level, &'static str) {
    use FindingKind as Kind;
    use Level::{Doubt, Refusal};
    const RISK: Level = Level::Consent(Exit::Refused);
    const QUESTION: Level = Level::Consent(Exit::Usage);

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
            (RISK, "A path that has data would get other data or none, or a new image expects it elsewhere.")
        }
        Kind::NewerDataInDocker => {
            (RISK, "Docker has run an adopted project since, so its volumes may be newer.")
        }
        Kind::PrivateLink => {
            (RISK, "A symbolic link would upload a private file from outside of the project.")
        }
        Kind::OtherDirectory => (QUESTION, "The deployed project seems to come from other files."),
        Kind::ServerFiles => (QUESTION, "The project was adopted with other files than this checkout has."),
        Kind::NoCleanTask => {
            (QUESTION, "`--data-from` copies data to an environment without a `clean-task`.")
        }
        Kind::Adoption => (QUESTION, "`mill adopt` stops Docker's containers, or Mill's with `--undo`."),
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

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::path::Path;

    use super::*;
    use crate::tests::golden;

    const INTRODUCTION: &str = "\
# Confirmations

<!-- Generated from src/cli/deploy/policy.rs. -->

`mill up`, `mill deploy`, `mill compose up`, `mill compose run`, `mill restart` and `mill adopt` make a plan before they change
anything. `mill plan` and `--dry-run` print that plan. This page lists the findings of a plan, and what each does to the command.

On a terminal, a command prints all findings and asks at most one question. Enter declines, except for the
[choices of a first deploy](../start/servers.md#the-choices-of-a-first-deploy). A command that is refused or declined changes nothing.
A refusal exits with 4, and so does `mill plan` then. An error in the files exits with 2, and `mill compose` has Docker's exit codes.
A restart still takes place if you decline to upload its files, or if they can't be uploaded. It keeps the deployed ones, and warns.

| Finding | Terminal | Script | With `--yes` |
|---|---|---|---|
";

    #[test]
    fn table_of_confirmations_is_up_to_date() {
        let mut page = INTRODUCTION.to_owned();
        for kind in FindingKind::EVERY {
            let (level, description) = rule(*kind);
            let cell = |audience| match level.action(audience) {
                Action::Note if level == Level::Proposal => "takes the files as they are".to_owned(),
                Action::Note => "note".to_owned(),
                Action::Offer => "proposes safe choices".to_owned(),
                Action::Warn => "warns".to_owned(),
                Action::Ask => "asks".to_owned(),
                Action::RequireYes => format!("exits with {}", level.exit().code()),
                Action::Refuse => "refuses".to_owned(),
            };
            let cells = [Audience::Terminal, Audience::Script, Audience::Consenting].map(cell);
            writeln!(page, "| {description} | {} |", cells.join(" | ")).unwrap();
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/confirmations.md");
        golden::check_file(Path::new(path), &page);
    }
}
