//! Decides whether a mounted path of the project is content, data or a host path.
//!
//! # Why
//! - **The file's own word comes first, then the kind that is deployed, and only then a guess.** So two checkouts agree.
//! - **A directory is content only with `ro`.** A guess from its files would change once the program has written there, and a
//!   database would then start on a copy that it can't write.
//! - **A doubt is a refusal, and its answer is an edit of the file.** An answer on a terminal wouldn't reach other environments.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountKind {
    /// Each deploy uploads the path, and containers can't write it.
    Content,
    /// A volume, which gets a copy of the path once.
    Data,
    /// A bind mount on one node.
    Host,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountReason {
    Declared,
    Deployed,
    ReadOnly,
    TextFile,
    /// The service must be able to run on another node, or beside a copy of itself.
    Unpinned,
    OnlyNode,
    Writable,
    Missing,
    NotUploadable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// Source code would be copied once, and would then hide each later version.
    FrozenCode,
    /// A file that was taken for data looks like configuration now.
    EditedFile,
    MissingContent,
    NotUploadable,
    ProductionData,
    NotCopyable,
    NotOnNode,
    /// A volume would get this machine's files instead of those that the containers have on the node.
    DataOnNode,
}

/// The use that all services together make of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    ReadOnly,
    /// It is read-only, but a directory below it is written.
    AboveWritten,
    /// A file with neither `ro` nor `rw`.
    UnmarkedFile,
    /// A file without `ro` whose services all have several containers or nodes.
    SharedFile,
    Written,
}

/// The way in which a path could be uploaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Upload {
    Inline,
    Image,
    Impossible,
}

/// The effect that a bind mount of this machine would have on a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pinning {
    /// This machine isn't a node, or the environment may not share its files.
    Remote,
    /// A volume keeps the service on another node.
    Impossible,
    /// The service asks for other nodes.
    Unwanted,
    Possible,
    /// The cluster has no other node, and the path needs no grant.
    Free,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) declared: Option<MountKind>,
    pub(super) access: Access,
    pub(super) pinning: Pinning,
    pub(super) source: SourceFacts,
    pub(super) deployed: DeployedFacts,
}

/// The path on this machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct SourceFacts {
    pub(super) exists: bool,
    pub(super) is_file: bool,
    pub(super) upload: Upload,
    /// False for a socket, a device, and a directory above the project.
    pub(super) is_copyable: bool,
    /// True if it has a file that isn't empty.
    pub(super) has_files: bool,
    /// True if it has such a file that Git doesn't ignore.
    pub(super) has_tracked_files: bool,
    /// True if it is being adopted, and every checkout has files of it.
    pub(super) is_committed: bool,
    /// True for a small file of text.
    pub(super) is_text: bool,
    /// True if it has source code of the application that its volume, if it has one, lacks.
    pub(super) has_new_code: bool,
    /// True if production mounts it, and this is another environment.
    pub(super) is_live: bool,
    /// True if production's deployed mount is writable, whatever this checkout says.
    pub(super) is_live_data: bool,
}

/// The path in the cluster. A volume outlives a change of kind, so several can be true.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeployedFacts {
    pub(super) is_content: bool,
    pub(super) is_host_path: bool,
    pub(super) has_volume: bool,
    /// True if its host path is the one that Docker's containers had. The files may be the server's own, such as certificates.
    pub(super) is_adopted: bool,
}

pub(super) type Verdict = Result<(MountKind, MountReason), Refusal>;

pub(super) fn classify(facts: &Facts) -> Verdict {
    if let Some(kind) = facts.declared {
        return check(facts, kind).map(|()| (kind, MountReason::Declared));
    }
    let (kind, reason) = match content_reason(facts) {
        Some(reason) => (MountKind::Content, reason),
        None => stored(facts),
    };
    check(facts, kind)?;

    let source = &facts.source;
    let is_edited =
        facts.access == Access::UnmarkedFile && source.is_text && source.has_tracked_files && !source.is_live;
    match kind {
        MountKind::Content if source.is_live_data && reason == MountReason::ReadOnly => {
            Err(Refusal::ProductionData)
        }
        MountKind::Data if source.has_new_code && source.is_live && facts.access == Access::AboveWritten => {
            Err(Refusal::ProductionData)
        }
        MountKind::Data if source.has_new_code => Err(Refusal::FrozenCode),
        MountKind::Data if is_edited => Err(Refusal::EditedFile),
        _ => Ok((kind, reason)),
    }
}

/// Returns `None` if the path isn't content.
fn content_reason(facts: &Facts) -> Option<MountReason> {
    let Facts { access, pinning, source, deployed, .. } = *facts;
    let is_stored = deployed.is_host_path || deployed.has_volume;
    let can_mount = !matches!(pinning, Pinning::Remote | Pinning::Impossible);
    match access {
        _ if !source.exists => deployed.is_content.then_some(MountReason::Deployed),
        Access::Written => None,
        Access::UnmarkedFile | Access::AboveWritten if is_stored => None,
        _ if deployed.is_content => Some(MountReason::Deployed),
        Access::AboveWritten => {
            let is_uploaded =
                pinning == Pinning::Remote && source.upload != Upload::Impossible && !source.is_live;
            is_uploaded.then_some(MountReason::ReadOnly)
        }
        Access::UnmarkedFile => {
            (source.is_text && !source.is_live && !can_mount).then_some(MountReason::TextFile)
        }
        Access::SharedFile => (source.upload == Upload::Inline).then_some(MountReason::Unpinned),
        // Otherwise no edit of a laptop or of CI would ever arrive.
        Access::ReadOnly if deployed.is_host_path => {
            let may_stay = matches!(pinning, Pinning::Possible | Pinning::Free)
                || pinning == Pinning::Remote && deployed.is_adopted;
            (!may_stay && source.upload == Upload::Inline && source.has_files)
                .then_some(MountReason::ReadOnly)
        }
        Access::ReadOnly => {
            let is_uploaded = match source.upload {
                // A bind mount of one file misses each edit that replaces the file, as those of Git and most editors do.
                Upload::Inline => {
                    source.is_file || source.is_committed || pinning != Pinning::Free || deployed.has_volume
                }
                Upload::Image => !can_mount || deployed.has_volume,
                Upload::Impossible => false,
            };
            is_uploaded.then_some(MountReason::ReadOnly)
        }
    }
}

/// Chooses between a volume and a host path.
fn stored(facts: &Facts) -> (MountKind, MountReason) {
    if facts.deployed.is_host_path {
        return (MountKind::Host, MountReason::Deployed);
    }
    if facts.deployed.has_volume {
        return (MountKind::Data, MountReason::Deployed);
    }
    let kind = if facts.pinning == Pinning::Remote { MountKind::Data } else { MountKind::Host };
    let reason = match facts.access {
        Access::ReadOnly if facts.pinning == Pinning::Free => MountReason::OnlyNode,
        Access::ReadOnly if !facts.source.exists => MountReason::Missing,
        Access::ReadOnly => MountReason::NotUploadable,
        _ => MountReason::Writable,
    };
    (kind, reason)
}

/// Fails if the path can't have this kind.
fn check(facts: &Facts, kind: MountKind) -> Result<(), Refusal> {
    let Facts { access, pinning, source, deployed, .. } = *facts;
    let has_data = matches!(access, Access::Written | Access::AboveWritten);
    match kind {
        MountKind::Content if !source.exists => Err(Refusal::MissingContent),
        MountKind::Content if source.upload == Upload::Impossible => Err(Refusal::NotUploadable),
        MountKind::Content if has_data && source.is_live => Err(Refusal::ProductionData),
        MountKind::Data if !deployed.has_volume && !source.is_copyable => Err(Refusal::NotCopyable),
        MountKind::Data if !deployed.has_volume && deployed.is_host_path && pinning == Pinning::Remote => {
            Err(Refusal::DataOnNode)
        }
        MountKind::Host if !deployed.is_host_path && pinning == Pinning::Remote => Err(Refusal::NotOnNode),
        _ => Ok(()),
    }
}

impl MountKind {
    pub(super) fn from_word(word: &str) -> Option<Self> {
        [Self::Content, Self::Data, Self::Host].into_iter().find(|kind| kind.word() == word)
    }

    /// Returns its name in `x-mill`.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Content => "content",
            Self::Data => "data",
            Self::Host => "host",
        }
    }
}

impl fmt::Display for MountReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Declared => "`x-mill` sets its kind",
            Self::Deployed => "it was deployed that way",
            Self::ReadOnly => "it is read-only",
            Self::TextFile => "it is a text file without `:rw`",
            Self::Unpinned => "its service may have several containers or nodes",
            Self::OnlyNode => "this is the cluster's only node",
            Self::Writable => "containers may write there",
            Self::Missing => "it doesn't exist here",
            Self::NotUploadable => "it is large, or can't be uploaded",
        })
    }
}
