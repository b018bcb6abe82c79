//! Lists the examples of the `mill env` commands.

use super::Example;

pub(super) const EXAMPLES: &[(&str, &[Example])] = &[
    ("env", &[("mill env list", "List the environments and previews.")]),
    ("env list", &[("mill env list --json", "List the environments and previews for a script.")]),
    ("env show", &[("mill env show --env staging --values", "Print the stored variables of staging.")]),
    ("env set", &[("mill env set --env staging LOG_LEVEL=debug", "Store a variable for staging.")]),
    ("env import", &[("mill env import --env staging staging.env", "Store a file's variables for staging.")]),
    ("env unset", &[("mill env unset --env staging LOG_LEVEL", "Delete a stored variable of staging.")]),
];
