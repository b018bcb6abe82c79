//! Capabilities: the usual ones, and what a config adds and takes away.

use std::collections::BTreeSet;

use mill_init::program_file::CAPABILITIES as ALL;
use mill_model::ContainerOptions;
use mill_model::privileges::default_capabilities;

use super::SpecError;

/// The capabilities of a container, of those that the node itself has (`held`: a mask by number). As with Docker,
/// what is added by name wins over what is dropped.
pub(super) fn granted(
    mut granted: BTreeSet<&'static str>,
    add: &[String],
    drop: &[String],
    held: u64,
) -> Result<BTreeSet<&'static str>, SpecError> {
    for name in drop {
        match known(name)? {
            Some(one) => _ = granted.remove(one),
            None => granted.clear(),
        }
    }
    granted.retain(|name| held & bit(name) != 0);
    granted.extend(added(add, held)?);
    Ok(granted)
}

/// The capabilities that a config adds, of those that the node itself has.
pub(super) fn added(add: &[String], held: u64) -> Result<BTreeSet<&'static str>, SpecError> {
    let mut added = BTreeSet::new();
    for name in add {
        match known(name)? {
            Some(one) => _ = added.insert(one),
            None => added.extend(ALL),
        }
    }
    added.retain(|name| held & bit(name) != 0);
    Ok(added)
}

/// The capabilities of a container that neither adds nor drops any.
pub(super) fn defaults(options: &ContainerOptions) -> BTreeSet<&'static str> {
    let is_default =
        |name: &&str| default_capabilities(options).any(|own| name.strip_prefix("CAP_") == Some(own));
    ALL.into_iter().filter(is_default).collect()
}

/// Capabilities that `mill-init` needs in addition to those granted to the program, to turn itself into that program.
/// It takes ownership of its streams, drops excess capabilities, and sets the user and groups. It also kills programs
/// that were executed beside the container's own program.
const BECOMING: [&str; 5] = ["CAP_CHOWN", "CAP_KILL", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID"];

/// The capabilities of the container's first process, before it becomes its program.
pub(super) fn of_init(granted: &BTreeSet<&'static str>, held: u64) -> BTreeSet<&'static str> {
    granted.iter().copied().chain(BECOMING).filter(|name| held & bit(name) != 0).collect()
}

/// Capabilities as a mask by number.
pub(super) fn mask(names: &BTreeSet<&'static str>) -> u64 {
    names.iter().fold(0, |mask, name| mask | bit(name))
}

fn bit(name: &str) -> u64 {
    ALL.iter().position(|one| *one == name).map_or(0, |number| 1 << number)
}

/// The capability of this name, with or without `CAP_`; `None` for `ALL`.
fn known(name: &str) -> Result<Option<&'static str>, SpecError> {
    let upper = name.to_ascii_uppercase();
    if upper == "ALL" {
        return Ok(None);
    }
    let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
    let found = ALL.iter().find(|one| one.strip_prefix("CAP_") == Some(bare)).copied();
    found.map(Some).ok_or_else(|| SpecError::UnknownCapability { name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults() -> BTreeSet<&'static str> {
        super::defaults(&ContainerOptions::default())
    }

    fn granted(add: &[String], drop: &[String], held: u64) -> Result<BTreeSet<&'static str>, SpecError> {
        super::granted(defaults(), add, drop, held)
    }

    fn texts(words: &str) -> Vec<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn adding_and_dropping_follow_docker() {
        let without =
            |gone: &[&str]| defaults().into_iter().filter(|c| !gone.contains(c)).collect::<BTreeSet<_>>();
        let table = [
            ("", "", without(&[])),
            ("", "chown CAP_KILL", without(&["CAP_CHOWN", "CAP_KILL"])),
            ("", "ALL", BTreeSet::new()),
            ("NET_ADMIN", "all", ["CAP_NET_ADMIN"].into()),
            ("CHOWN", "CHOWN", without(&[])),
            ("ALL", "", ALL.into()),
        ];
        for (add, drop, wanted) in table {
            assert_eq!(granted(&texts(add), &texts(drop), u64::MAX).unwrap(), wanted, "+{add} -{drop}");
        }
        assert!(!granted(&[], &[], u64::MAX).unwrap().contains("CAP_NET_RAW"));
    }

    #[test]
    fn what_the_node_lacks_is_not_granted() {
        let granted = granted(&texts("ALL"), &[], 0b11).unwrap();
        assert_eq!(granted, ["CAP_CHOWN", "CAP_DAC_OVERRIDE"].into());
    }

    #[test]
    fn the_first_process_has_what_it_takes_to_become_the_program_as_far_as_the_node_has_it() {
        let none = granted(&[], &texts("ALL"), u64::MAX).unwrap();
        assert_eq!(of_init(&none, u64::MAX), BECOMING.into());
        assert_eq!(of_init(&none, 0b11), ["CAP_CHOWN"].into());
        let defaults = granted(&[], &[], u64::MAX).unwrap();
        assert_eq!(of_init(&defaults, u64::MAX), defaults, "which are among the usual ones");
        assert_eq!((mask(&defaults), mask(&none)), (0xa804_05fb, 0));
    }

    #[test]
    fn an_unknown_capability_is_named() {
        let error = granted(&texts("NET_ADMINN"), &[], u64::MAX).unwrap_err();
        assert_eq!(error.to_string(), "there is no capability `NET_ADMINN`");
    }
}
