//! Decides whether Ubuntu machines get the package with DRBD, which their kernels for virtual machines lack.

use crate::error::CliError;
use crate::ui::Ui;

/// A smaller cluster can't fail over, so it has no mirrors.
const NODES_MIN: usize = 3;

const QUESTION: &str =
    "Install it, and the package that keeps it current? That also installs firmware and the newest kernel.";

const ONLY_THIS_KERNEL: &str = "warning: only the running kernel gets DRBD; before the next one boots, install `linux-image-extra-virtual`, \
    or add `--yes` to this command";

/// The packages that a first installation adds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DrbdPackage {
    #[default]
    None,
    /// The modules of the running kernel.
    Modules,
    /// Also the metapackage that brings those of each later kernel.
    Metapackage,
}

impl DrbdPackage {
    /// `machines` lack the module, and will belong to a cluster of so many `nodes`.
    pub(super) fn choose(
        ui: &mut Ui<'_>,
        machines: &str,
        nodes: usize,
        has_consent: bool,
    ) -> Result<Self, CliError> {
        if machines.is_empty() || nodes < NODES_MIN {
            return Ok(Self::None);
        }
        ui.say(&format!("{machines}: mirrors need DRBD, which Ubuntu has in `linux-modules-extra`"))?;
        if has_consent {
            Ok(Self::Metapackage)
        } else if ui.asks.is_none() {
            // A script may deploy mirrors next.
            ui.say(ONLY_THIS_KERNEL)?;
            Ok(Self::Modules)
        } else {
            Ok(if ui.offer(QUESTION)? { Self::Metapackage } else { Self::None })
        }
    }

    /// Returns the argument for the installation script.
    pub(super) const fn argument(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Modules => "modules",
            Self::Metapackage => "metapackage",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `typed` is `None` without a terminal.
    fn choice(nodes: usize, has_consent: bool, typed: Option<&str>) -> DrbdPackage {
        let mut data = vec![];
        let mut talk = vec![];
        let mut input = typed.unwrap_or_default().as_bytes();
        let mut ui = Ui::plain(&mut data, &mut talk);
        if typed.is_some() {
            ui.asks = Some(&mut input);
        }
        DrbdPackage::choose(&mut ui, "root@one", nodes, has_consent).unwrap()
    }

    #[test]
    fn firmware_and_kernel_need_consent_and_a_cluster_that_can_fail_over() {
        assert_eq!(choice(2, true, None), DrbdPackage::None);
        assert_eq!(choice(3, true, None), DrbdPackage::Metapackage);
        assert_eq!(choice(3, false, Some("y\n")), DrbdPackage::Metapackage);
        assert_eq!(choice(3, false, Some("n\n")), DrbdPackage::None);
        assert_eq!(choice(3, false, None), DrbdPackage::Modules);
    }
}
