//! Names and forgets the logins that contexts hold.

use std::path::Path;

use super::contexts::Contexts;
use crate::error::CliError;
use crate::ui::Ui;

/// There is no such context.
pub(crate) fn no_such(contexts: &Contexts, name: &str) -> CliError {
    let known: Vec<&str> = contexts.contexts.keys().map(String::as_str).collect();
    let hint = match known.as_slice() {
        [] => "no contexts exist yet: `mill login URL` creates one".to_owned(),
        _ => format!("there are: {}", known.join(", ")),
    };
    CliError::usage(format!("there is no context `{name}`"))
        .because("no login was saved under that name")
        .hint(hint)
}

/// A name that can be typed again.
pub(crate) fn check_name(name: &str) -> Result<(), CliError> {
    let sign = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '@');
    match !name.is_empty() && name.len() <= 100 && name.chars().all(sign) && !name.starts_with('-') {
        true => Ok(()),
        false => Err(CliError::usage("invalid context name")
            .because("a name may contain letters, digits, `-`, `_`, `.` and `@`, and can't start with `-`")
            .hint("`mill login URL --name prod`")),
    }
}

/// Forgets a context, the current one if none is named.
pub(crate) fn forget(ui: &mut Ui<'_>, path: &Path, name: Option<&str>) -> Result<(), CliError> {
    let contexts = Contexts::load(path)?;
    let Some(name) = name.map(str::to_owned).or_else(|| contexts.current.clone()) else {
        return Err(CliError::usage("no context is in use")
            .because(format!("{} names none", path.display()))
            .hint("specify a context from `mill context list`"));
    };
    let removed = Contexts::change(path, |contexts| {
        contexts.current.take_if(|current| *current == name);
        contexts.contexts.remove(&name)
    })?;
    if removed.is_none() {
        return Err(no_such(&contexts, &name));
    }
    ui.say(&format!("context `{name}` is removed; its token stays valid until you run `mill token revoke`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_can_be_typed_again() {
        for good in ["prod", "node-1", "ann@prod.eu"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", "-x", "a b", "a\u{7}", "é"] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
