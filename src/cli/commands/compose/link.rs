//! Lets the binary stand in for `docker-compose` through a link of that name, so that scripts need no edit.

use std::ffi::OsString;
use std::path::Path;

/// The hidden option of `mill compose` that the link stands for.
pub(crate) const OPTION: &str = "--as-docker";

/// Rewrites `docker-compose ARGS` to `mill compose ARGS`.
pub(crate) fn expand(args: Vec<OsString>) -> Vec<OsString> {
    let rest = match args.as_slice() {
        [program, rest @ ..]
            if Path::new(program).file_stem().is_some_and(|name| name == "docker-compose") =>
        {
            rest
        }
        _ => return args,
    };
    let rest = match rest {
        [only] if only == "--version" || only == "-v" => &["version".into()],
        _ => rest,
    };
    [&["mill", "compose", OPTION].map(OsString::from), rest].concat()
}
