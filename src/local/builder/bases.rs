//! Finds the images and the mounted files that a Dockerfile builds on.

use std::collections::BTreeMap;
use std::path::Path;

use mill_model::BuildSpec;

/// Returns the images in `FROM`, `COPY --from`, `RUN --mount` and additional contexts, without the names of stages.
pub fn base_images(spec: &BuildSpec) -> Vec<String> {
    let pairs = |wanted: &str| -> BTreeMap<&str, &str> {
        let flags = spec.flags.iter().filter(|(flag, _)| *flag == wanted);
        flags.filter_map(|(_, value)| value.as_deref()?.split_once('=')).collect()
    };
    let dockerfile = dockerfile(spec);
    let contexts = pairs("build-context");
    let resolve = |name: String| match contexts.get(name.as_str()) {
        Some(context) => context.strip_prefix("docker-image://").map(str::to_owned),
        None => Some(name),
    };
    references(&dockerfile, &pairs("build-arg")).into_iter().filter_map(resolve).collect()
}

/// Returns true if a step has a bind mount, which is the default type of `--mount`.
///
/// Buildah reuses such a step although the mounted files have changed: 1.28 always, and 1.43 for some forms.
pub(super) fn has_bind_mount(spec: &BuildSpec) -> bool {
    let is_other = |options: &str| {
        ["cache", "secret", "ssh", "tmpfs"].iter().any(|kind| options.contains(&format!("type={kind}")))
    };
    dockerfile(spec)
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("--mount="))
        .any(|options| !is_other(options))
}

fn dockerfile(spec: &BuildSpec) -> String {
    let read = || std::fs::read(Path::new(&spec.context).join(&spec.dockerfile)).unwrap_or_default();
    spec.inline.clone().unwrap_or_else(|| String::from_utf8_lossy(&read()).into_owned())
}

fn references(dockerfile: &str, arguments: &BTreeMap<&str, &str>) -> Vec<String> {
    let lines = dockerfile.trim_start_matches('\u{feff}').lines().map(str::trim_end);
    let lines: Vec<&str> =
        lines.filter(|line| !line.is_empty() && !line.trim_start().starts_with('#')).collect();
    let mut variables = BTreeMap::new();
    let mut stages: Vec<String> = vec![];
    let mut images = vec![];
    for line in lines.join("\n").replace("\\\n", "").lines() {
        let mut words = line.split_whitespace();
        let mut add = |word: &str| {
            let name = expand(word, &variables);
            if !stages.contains(&name.to_lowercase()) {
                images.push(name);
            }
        };
        match words.next().unwrap_or_default().to_uppercase().as_str() {
            "FROM" => {
                words.find(|word| !word.starts_with("--")).into_iter().for_each(add);
                stages.extend(words.nth(1).map(str::to_lowercase));
            }
            "COPY" | "RUN" => {
                let flags = words.map_while(|word| word.strip_prefix("--"));
                let options = flags.flat_map(|flag| flag.trim_start_matches("mount=").split(','));
                options.filter_map(|option| option.strip_prefix("from=")).for_each(&mut add);
            }
            // `FROM` sees only the arguments that are declared before the first stage.
            "ARG" if images.is_empty() => {
                for word in words {
                    let (name, default) = word.split_once('=').unwrap_or((word, ""));
                    let value =
                        arguments.get(name).map_or_else(|| expand(default, &variables), ToString::to_string);
                    variables.insert(name.to_owned(), value);
                }
            }
            _ => {}
        }
    }
    images
}

/// Removes quotes, and replaces `$NAME`, `${NAME}`, `${NAME:-DEFAULT}` and `${NAME:+TEXT}`.
fn expand(word: &str, variables: &BTreeMap<String, String>) -> String {
    let word = word.replace(['"', '\''], "");
    let mut parts = word.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let name_end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
        let braced = part.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (expression, rest) = braced.unwrap_or_else(|| part.split_at(name_end));
        let (name, modifier) = expression.split_once(':').unwrap_or((expression, ""));
        let value = variables.get(name).map_or("", String::as_str);
        expanded += modifier.strip_prefix(if value.is_empty() { '-' } else { '+' }).unwrap_or(value);
        expanded += rest;
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_behind_flags_and_variables_and_stages_are_no_images() {
        for (dockerfile, expected) in [
            ("# FROM old\nfrom --platform=linux/amd64 \\\r\n  base:1\nRUN echo --from=app", "base:1"),
            ("FROM base AS base\nFROM node AS Web\nFROM web\nCOPY --from=base a b", "base node"),
            ("FROM a\nCOPY --link --from=b x y\nRUN --mount=type=bind,from=c,target=/c ls", "a b c"),
            ("ARG TAG=1 TEAM=\"shop\"\nFROM $TEAM/${NAME:-base}:${TAG}", "shop/base:2"),
        ] {
            assert_eq!(references(dockerfile, &[("TAG", "2")].into()).join(" "), expected);
        }
    }
}
