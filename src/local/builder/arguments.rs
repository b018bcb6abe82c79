//! Writes the command line of each builder.

use std::path::Path;

use super::{Build, Builder};

/// `dockerfile` is relative to the context.
pub(super) fn of(builder: Builder, build: Build<'_>, dockerfile: &Path) -> Vec<String> {
    let Build { spec, name, .. } = build;
    let is_local = Path::new(&spec.context).is_absolute();
    let dockerfile = if is_local { Path::new(&spec.context).join(dockerfile) } else { dockerfile.to_owned() };
    // The builder's default needn't be this machine's platform: it may run in a virtual machine or on another host.
    let flags = spec.flags.iter().cloned().chain([("platform", Some(build.platform.to_owned()))]);
    let start: &[&str] = match builder {
        Builder::Buildx => &["buildx", "build", "--load", "--progress=plain"],
        Builder::Docker => &["build"],
        // Only Docker's format has a HEALTHCHECK.
        Builder::Podman | Builder::Buildah => &["build", "--layers", "--format=docker"],
        Builder::Buildctl => return of_buildctl(&spec.context, &dockerfile, flags),
    };
    let names = [name]
        .into_iter()
        .chain(spec.image.as_deref().filter(|image| *image != name))
        .map(|name| ("tag", Some(name.to_owned())));
    let flags = names
        .chain([("file", Some(dockerfile.display().to_string()))])
        .chain(flags)
        .map(|(flag, value)| written(flag, value));
    start
        .iter()
        .map(ToString::to_string)
        .chain(flags)
        .chain(["--".to_owned(), spec.context.clone()])
        .collect()
}

/// The options are those of BuildKit's frontend/dockerui/config.go.
fn of_buildctl(
    context: &str,
    dockerfile: &Path,
    flags: impl Iterator<Item = (&'static str, Option<String>)>,
) -> Vec<String> {
    let mut words = ["build", "--progress=plain", "--frontend=dockerfile.v0"].map(str::to_owned).to_vec();
    let is_local = Path::new(context).is_absolute();
    words.push(if is_local {
        format!("--local=context={context}")
    } else {
        format!("--opt=context={context}")
    });
    match dockerfile.parent().zip(dockerfile.file_name()).filter(|_| dockerfile.is_absolute()) {
        Some((directory, name)) => words.extend([
            format!("--local=dockerfile={}", directory.display()),
            format!("--opt=filename={}", name.display()),
        ]),
        None => words.push(format!("--opt=filename={}", dockerfile.display())),
    }
    let mut lists = [
        ("add-host", "add-hosts", vec![]),
        ("ulimit", "ulimit", vec![]),
        ("no-cache-filter", "no-cache", vec![]),
    ];
    for (flag, value) in flags {
        let text = value.clone().unwrap_or_default();
        match (flag, text.split_once('=')) {
            ("build-arg" | "label", _) => words.push(format!("--opt={flag}:{text}")),
            ("target" | "platform" | "shm-size", _) => words.push(format!("--opt={flag}={text}")),
            ("build-context", Some((name, path))) if Path::new(path).is_absolute() => {
                words.extend([
                    format!("--local=extra-{name}={path}"),
                    format!("--opt=context:{name}=local:extra-{name}"),
                ]);
            }
            ("build-context", _) => words.push(format!("--opt=context:{text}")),
            ("network", _) => words.push(format!("--opt=force-network-mode={text}")),
            ("pull", _) => words.push("--opt=image-resolve-mode=pull".to_owned()),
            ("cache-from" | "cache-to", typed) => {
                let (flag, kind) = (
                    if flag == "cache-to" { "export" } else { "import" },
                    if typed.is_some() { "" } else { "type=registry,ref=" },
                );
                words.push(format!("--{flag}-cache={kind}{text}"));
            }
            // It keeps no images that could have further names.
            ("tag", _) => {}
            _ => match lists.iter_mut().find(|(name, ..)| *name == flag) {
                Some((_, _, values)) => {
                    values.push(if flag == "add-host" { text.replacen(':', "=", 1) } else { text });
                }
                None => words.push(written(flag, value)),
            },
        }
    }
    words.extend(
        lists
            .iter()
            .filter(|(.., values)| !values.is_empty())
            .map(|(_, name, values)| format!("--opt={name}={}", values.join(","))),
    );
    words
}

fn written(flag: &str, value: Option<String>) -> String {
    value.map_or_else(|| format!("--{flag}"), |value| format!("--{flag}={value}"))
}

#[cfg(test)]
mod tests {
    use mill_model::BuildSpec;

    use super::*;

    #[test]
    fn each_builder_gets_the_flags_in_its_own_words() {
        let valued = [
            ("build-arg", "A=--b c"),
            ("add-host", "a:::1"),
            ("add-host", "b:1.2.3.4"),
            ("cache-from", "r.test/c"),
            ("build-context", "x=/x"),
        ];
        let flags = valued
            .map(|(flag, value)| (flag, Some(value.to_owned())))
            .into_iter()
            .chain([("no-cache", None)])
            .collect();
        let image = Some("web:1".to_owned());
        let spec = BuildSpec {
            context: "/app".to_owned(),
            dockerfile: "ci/File".into(),
            inline: None,
            flags,
            environment: vec![],
            image,
        };
        let line = |builder| {
            of(
                builder,
                Build { spec: &spec, name: "mill.local/a/b", platform: "linux/s390x" },
                &spec.dockerfile,
            )
            .join("|")
        };
        assert_eq!(
            line(Builder::Buildx),
            "buildx|build|--load|--progress=plain|--tag=mill.local/a/b|--tag=web:1|--file=/app/ci/File|--build-arg=A=--b c|--add-host=a:::1|\
             --add-host=b:1.2.3.4|--cache-from=r.test/c|--build-context=x=/x|--no-cache|--platform=linux/s390x|--|/app"
        );
        assert_eq!(
            line(Builder::Buildctl),
            "build|--progress=plain|--frontend=dockerfile.v0|--local=context=/app|--local=dockerfile=/app/ci|--opt=filename=File|\
             --opt=build-arg:A=--b c|--import-cache=type=registry,ref=r.test/c|--local=extra-x=/x|--opt=context:x=local:extra-x|--no-cache|\
             --opt=platform=linux/s390x|--opt=add-hosts=a=::1,b=1.2.3.4"
        );
    }
}
