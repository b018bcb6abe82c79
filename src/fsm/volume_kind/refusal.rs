//! Defines the reasons why a kind of volume doesn't support an operation, each with its remedy.

use std::fmt::Display;

use thiserror::Error;

/// The message is the cause, in which "it" is the volume. [`Self::remedy`] says what to do instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Refusal {
    #[error("it is on its node's own disk")]
    NotCloud,
    #[error("it is a directory without a size")]
    NoSize,
    #[error("it has no standby copy or mirror")]
    NoSecondCopy,
    #[error("it has a mirror")]
    Mirrored,

    #[error("it is a host path, which stays on its node")]
    HostPathFixed,
    #[error("it is a host path, whose storage Mill doesn't manage")]
    HostPathUnmanaged,
    #[error("it is a host path, which has no copy on another node")]
    HostPathOnlyCopy,
    #[error("it is a host path, whose files aren't in Mill's storage")]
    HostPathReadable,
    #[error("it is a host path, and Mill doesn't delete the files of a bind mount")]
    HostPathNotEmptied,
    #[error("it is a host path, whose files a deletion leaves in place")]
    HostPathKept,

    #[error("it is a cloud volume, which moves without a copy")]
    CloudReattached,
    #[error("it is a cloud volume, whose size is set in its config")]
    CloudSizeInConfig,
    #[error("it is a cloud volume, which keeps its data and moves to another node automatically")]
    CloudFailsOver,
    #[error("it is a cloud volume, which needs a name in the config")]
    CloudNamed,
    #[error("it is a cloud volume, which the provider destroys at once")]
    CloudDestroyed,
}

impl Refusal {
    /// Says what to do instead, with commands for this volume.
    pub fn remedy(self, volume: impl Display) -> String {
        match self {
            Self::NotCloud => format!("`mill volume move {volume}` copies it to another node"),
            Self::NoSize => format!("give it a size first: `mill volume move {volume} NODE --size SIZE`"),
            Self::NoSecondCopy | Self::HostPathOnlyCopy => {
                format!("start its node again. If the data is lost: `mill volume restore {volume}`")
            }
            Self::Mirrored => {
                "keep the mirror, or deploy its services with `availability: normal`".to_owned()
            }

            Self::HostPathFixed => {
                "copy the directory yourself, and set `place node` for its services".to_owned()
            }
            Self::HostPathUnmanaged => "keep the files in a volume instead of a bind mount".to_owned(),
            Self::HostPathReadable => "read the directory on its node".to_owned(),
            Self::HostPathNotEmptied => "stop its services, and empty the directory yourself".to_owned(),
            Self::HostPathKept => "deploy the project from that node again".to_owned(),

            // Only a client from before cloud volumes asks for a copy.
            Self::CloudReattached => "use `mill volume move` from this version of Mill".to_owned(),
            Self::CloudSizeInConfig => "leave the size out, and raise `size` in the config".to_owned(),
            Self::CloudFailsOver => format!(
                "if its service stays down, `mill why` names the cause. `mill volume move {volume}` moves it now"
            ),
            Self::CloudNamed => "mount it by its name".to_owned(),
            Self::CloudDestroyed => {
                format!("deploy it again, and then restore its last backup: `mill volume restore {volume}`")
            }
        }
    }
}
