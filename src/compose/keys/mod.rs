//! Defines the kinds of keys. `table` lists every key of the Compose specification.

mod table;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(crate) use self::table::KEYS;
use crate::short_forms::Expand;

/// Keys of one map that have the same shape and rule.
#[derive(Debug)]
pub(crate) struct Key {
    /// Path of the map: `services.deploy`. The names of services and the positions in lists are left out.
    pub(crate) parent: &'static str,
    /// Separated by spaces.
    pub(crate) names: &'static str,
    pub(crate) shape: Shape,
    pub(crate) rule: Rule,
    /// Values for which a warning or an error doesn't hold, beside `false` and empty ones.
    pub(crate) harmless: &'static [&'static str],
}

/// The value of a key in its long form.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Shape {
    Text,
    /// A text, which becomes an absolute path.
    Path,
    Choice(&'static [&'static str]),
    Flag,
    Number,
    /// A size, which becomes a number of bytes.
    Size,
    Duration,
    /// Permissions, which become four octal digits.
    Mode,
    /// A command, which becomes a list of words.
    Words,
    /// A health check, which becomes a list that begins with its kind.
    Test,
    Texts,
    /// Names with values, also as a list of `NAME=VALUE`.
    Pairs,
    /// Host names with addresses, which become a list of `NAME=ADDRESS`.
    Hosts,
    /// Keys of the table.
    Map(Short),
    /// A list of maps.
    Maps(Short),
    /// Maps by names that the user chooses, also as a list of these names.
    Named(Short),
    /// A value that isn't looked into.
    Any,
}

/// The meaning of a single value in the place of a map.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Short {
    No,
    /// It is the value of these keys.
    Keys(&'static [&'static str]),
    Form(Expand),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Rule {
    /// It has its effect. The text, for the manual, says how.
    Honoured(#[cfg_attr(not(test), expect(dead_code, reason = "a test writes the manual"))] &'static str),
    /// It has its effect in private mode, and causes a warning in mapped mode. The text is for the manual.
    Private(#[cfg_attr(not(test), expect(dead_code, reason = "a test writes the manual"))] &'static str),
    /// It has no effect, and needs none.
    Ignored,
    /// It has no effect. The texts give the reason and a way out.
    Warning(&'static str, &'static str),
    /// It stops the deploy. The texts give the reason and a way out.
    Error(&'static str, &'static str),
}

/// The keys of a map by their names.
pub(crate) fn of(parent: &str) -> Option<&'static BTreeMap<&'static str, &'static Key>> {
    static INDEX: LazyLock<BTreeMap<&str, BTreeMap<&str, &Key>>> = LazyLock::new(|| {
        let mut index: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for key in KEYS {
            for parent in key.parent.split(' ') {
                index.entry(parent).or_default().extend(key.names.split(' ').map(|name| (name, key)));
            }
        }
        index
    });
    INDEX.get(parent)
}

/// The path of a key.
pub(crate) fn join(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
}
