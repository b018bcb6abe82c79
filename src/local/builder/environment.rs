//! Moves the values of build arguments from the command line, which all users can read, into the builder's environment.
//!
//! For `--build-arg NAME` a builder reads the variable of the same name. So an argument whose name would also configure the builder, or
//! a shell script around it, has to stay on the command line.

use mill_model::{BuildSpec, SecretBox};

/// Variables that builders, their credential helpers or shells read or set.
const RESERVED_NAMES: [&str; 16] = [
    "BASH_ENV",
    "EUID",
    "GODEBUG",
    "GOMAXPROCS",
    "GOMEMLIMIT",
    "HOME",
    "IFS",
    "OLDPWD",
    "PATH",
    "PPID",
    "PWD",
    "SHLVL",
    "SSH_AUTH_SOCK",
    "TMPDIR",
    "UID",
    "USER",
];
const RESERVED_PREFIXES: [&str; 13] = [
    "BUILDAH_",
    "BUILDKIT_",
    "BUILDX_",
    "CONTAINER_",
    "CONTAINERS_",
    "DOCKER_",
    "DYLD_",
    "LD_",
    "PODMAN_",
    "REGISTRY_AUTH_",
    "SSL_CERT_",
    "STORAGE_",
    "XDG_",
];

/// Parts of names that mark a credential, which is hidden even with a reserved prefix: `DOCKER_PASSWORD`.
const CREDENTIALS: [&str; 4] = ["KEY", "PASS", "SECRET", "TOKEN"];

/// Returns the same build with only the names of its arguments among the flags.
pub(super) fn hide_arguments(spec: &BuildSpec) -> BuildSpec {
    let mut spec = spec.clone();
    for (_, argument) in spec.flags.iter_mut().filter(|(flag, _)| *flag == "build-arg") {
        let Some((name, value)) = argument.as_deref().and_then(|text| text.split_once('=')) else { continue };
        if can_set(name) || std::env::var(name).is_ok_and(|inherited| inherited == value) {
            spec.environment.push((name.to_owned(), SecretBox::new(value.to_owned())));
            *argument = Some(name.to_owned());
        }
    }
    spec
}

fn can_set(name: &str) -> bool {
    // Some shells drop variables with other characters.
    let is_portable = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_reserved = RESERVED_NAMES.contains(&name)
        || RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || name.to_ascii_uppercase().ends_with("_PROXY");
    // Programs on Windows depend on dozens of variables, whose names have no case.
    let is_taken = cfg!(windows) && std::env::var_os(name).is_some();
    is_portable && !is_taken && (!is_reserved || CREDENTIALS.iter().any(|part| name.contains(part)))
}
