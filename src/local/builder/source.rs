//! Computes a digest of all that a build reads on this machine. An image with the same one needs no build.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use mill_model::{BuildSpec, Digest};
use sha2::{Digest as _, Sha256};

use super::ignore::IgnoreRules;
use crate::image::digest_of;
use crate::metadata::mode;

/// Flags with which the files don't decide the result.
const UNREPEATABLE: [&str; 6] = ["no-cache", "no-cache-filter", "pull", "build-context", "secret", "ssh"];

/// Returns `None` if only a build can tell. `bases` has the digests of the project's images that it is built on.
pub fn source_digest(spec: &BuildSpec, bases: &[Option<&Digest>]) -> Option<Digest> {
    let context = Path::new(&spec.context);
    if !context.is_absolute() || spec.flags.iter().any(|(flag, _)| UNREPEATABLE.contains(flag)) {
        return None;
    }
    let file = context.join(&spec.dockerfile);
    let dockerfile = spec.inline.clone().or_else(|| fs::read_to_string(&file).ok())?;
    let recipe = format!("{dockerfile:?} {:?}", spec.flags);
    let mut hasher = Sha256::new();
    writeln!(
        hasher,
        "{recipe} {:?}",
        bases.iter().map(|digest| digest.map(Digest::as_str)).collect::<Option<Vec<_>>>()?
    )
    .ok()?;
    // Builders differ in which of these they read.
    let others = ["dockerignore", "containerignore"].map(|ending| file.with_added_extension(ending));
    let is_sure = !others.iter().chain([&context.join(".containerignore")]).any(|path| path.exists());
    let rules =
        fs::read_to_string(context.join(".dockerignore")).ok().filter(|_| is_sure).unwrap_or_default();
    visit(context, &[], &IgnoreRules::read(&rules), &mut hasher).ok()?;
    format!("sha256:{:x}", hasher.finalize()).parse().ok()
}

fn visit(directory: &Path, names: &[&str], rules: &IgnoreRules, hasher: &mut Sha256) -> io::Result<()> {
    let mut entries = fs::read_dir(directory)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    for entry in entries {
        let (name, path, metadata) = (entry.file_name(), entry.path(), entry.metadata()?);
        let names = [names, &[name.to_str().ok_or(io::ErrorKind::InvalidFilename)?]].concat();
        if !rules.ignores(&names) {
            let content = if metadata.is_file() { Some(digest_of(File::open(&path)?)?) } else { None };
            let target = if metadata.is_symlink() { Some(fs::read_link(&path)?) } else { None };
            writeln!(hasher, "{names:?} {:o} {content:?} {target:?}", mode(&metadata))?;
        }
        if metadata.is_dir() && !rules.ignores_all_of(&names) {
            visit(&path, &names, rules, hasher)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn digest_changes_with_each_thing_that_the_build_reads_and_with_no_other() {
        let context = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(context.path().join(name), text).unwrap();
        let (flags, environment) = (vec![], vec![]);
        let mut spec = BuildSpec {
            context: context.path().display().to_string(),
            dockerfile: "Dockerfile".into(),
            inline: None,
            flags,
            environment,
            image: None,
        };
        assert_eq!(source_digest(&spec, &[]), None, "the builder says what is missing");
        [("Dockerfile", "FROM base"), (".dockerignore", "*.log\nDockerfile"), ("a", "1")]
            .into_iter()
            .for_each(|(name, text)| write(name, text));
        let first = source_digest(&spec, &[]).unwrap();
        write("a", "1");
        write("b.log", "1");
        assert_eq!(source_digest(&spec, &[]).as_ref(), Some(&first));
        let mut seen = BTreeSet::from([first.clone()]);
        let changes: [&dyn Fn(); 5] = [
            &|| write("a", "2"),
            &|| write("Dockerfile", "FROM base AS x"),
            &|| fs::rename(context.path().join("a"), context.path().join("c")).unwrap(),
            &|| fs::set_permissions(context.path().join("c"), fs::Permissions::from_mode(0o755)).unwrap(),
            &|| std::os::unix::fs::symlink(".", context.path().join("link")).unwrap(),
        ];
        for change in changes {
            change();
            assert!(seen.insert(source_digest(&spec, &[]).unwrap()));
        }
        assert!(seen.insert(source_digest(&spec, &[Some(&first)]).unwrap()));
        assert_eq!(source_digest(&spec, &[None]), None);
        spec.flags.push(("build-arg", Some("A=1".to_owned())));
        assert!(seen.insert(source_digest(&spec, &[]).unwrap()));
        spec.flags.push(("pull", None));
        assert_eq!(source_digest(&spec, &[]), None);
    }
}
