//! Computes a digest of all that a build reads on this machine. An image with the same one needs no build.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::path::Path;

use mill_model::{BuildSpec, Digest};

use super::ignore::IgnoreRules;
use crate::image::{ContentHasher, digest_of};
use crate::metadata::{mode, modified, status_changed};

/// Flags with which the files don't decide the result.
const UNREPEATABLE: [&str; 6] = ["no-cache", "no-cache-filter", "pull", "build-context", "secret", "ssh"];

/// The inputs of a build, as they were when they were read.
#[derive(Debug, Clone)]
pub struct BuildSource {
    /// Covers the recipe, the contents of the files, and the bases.
    pub digest: Digest,
    /// Covers the times of the files. It shows an edit that was undone since.
    times: Digest,
    spec: BuildSpec,
    bases: Vec<Self>,
}

impl BuildSource {
    /// Returns `None` if only a build can tell. `bases` has the sources of the project's images that it is built on.
    pub fn read(spec: &BuildSpec, bases: &[Option<&Self>]) -> Option<Self> {
        let bases: Vec<Self> = bases.iter().map(|base| base.cloned()).collect::<Option<_>>()?;
        let Hashers { contents, times } = hash(spec, &bases)?;
        Some(Self { digest: contents.finish(), times: times.finish(), spec: spec.clone(), bases })
    }

    /// Returns true if nothing has touched the inputs, so that a build since then has read exactly these.
    pub fn is_unchanged(&self) -> bool {
        let bases: Vec<_> = self.bases.iter().map(Some).collect();
        Self::read(&self.spec, &bases).is_some_and(|now| now.digest == self.digest && now.times == self.times)
            && self.bases.iter().all(Self::is_unchanged)
    }
}

#[derive(Default)]
struct Hashers {
    contents: ContentHasher,
    times: ContentHasher,
}

impl Hashers {
    /// It must come before the file is read.
    fn add_times(&mut self, metadata: &Metadata) -> io::Result<()> {
        writeln!(self.times, "{:?} {:?}", modified(metadata), status_changed(metadata))
    }
}

fn hash(spec: &BuildSpec, bases: &[BuildSource]) -> Option<Hashers> {
    let context = Path::new(&spec.context);
    if !context.is_absolute() || spec.flags.iter().any(|(flag, _)| UNREPEATABLE.contains(flag)) {
        return None;
    }
    let file = context.join(&spec.dockerfile);
    let ignore_file = context.join(".dockerignore");
    let mut hashers = Hashers::default();
    // The ignore rules may leave these out. A directory's time shows a file that was there only for a while.
    for metadata in [context, &file, &ignore_file].into_iter().filter_map(|path| fs::metadata(path).ok()) {
        hashers.add_times(&metadata).ok()?;
    }

    let dockerfile = spec.inline.clone().or_else(|| fs::read_to_string(&file).ok())?;
    let bases: Vec<&str> = bases.iter().map(|base| base.digest.as_str()).collect();
    writeln!(hashers.contents, "{dockerfile:?} {:?} {bases:?}", spec.flags).ok()?;

    // Builders differ in which of these they read.
    let others = ["dockerignore", "containerignore"].map(|ending| file.with_added_extension(ending));
    for path in others.iter().filter(|path| path.exists()) {
        hashers.add_times(&fs::metadata(path).ok()?).ok()?;
        writeln!(hashers.contents, "{:?} {:?}", path.extension(), fs::read(path).ok()?).ok()?;
    }
    let is_sure = !others.iter().chain([&context.join(".containerignore")]).any(|path| path.exists());
    let rules = fs::read_to_string(ignore_file).ok().filter(|_| is_sure).unwrap_or_default();
    visit(context, &[], &IgnoreRules::read(&rules), &mut hashers).ok()?;
    Some(hashers)
}

fn visit(directory: &Path, names: &[&str], rules: &IgnoreRules, hashers: &mut Hashers) -> io::Result<()> {
    let mut entries = fs::read_dir(directory)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    for entry in entries {
        let (name, path, metadata) = (entry.file_name(), entry.path(), entry.metadata()?);
        let names = [names, &[name.to_str().ok_or(io::ErrorKind::InvalidFilename)?]].concat();
        if !rules.ignores(&names) {
            hashers.add_times(&metadata)?;
            let content = if metadata.is_file() { Some(digest_of(File::open(&path)?)?) } else { None };
            let target = if metadata.is_symlink() { Some(fs::read_link(&path)?) } else { None };
            writeln!(hashers.contents, "{names:?} {:o} {content:?} {target:?}", mode(&metadata))?;
        }
        if metadata.is_dir() && !rules.ignores_all_of(&names) {
            visit(&path, &names, rules, hashers)?;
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
    fn dockerfiles_with_the_same_text_differ_by_their_own_ignore_files() {
        let directory = tempfile::tempdir().unwrap();
        let digest = |name: &str, rules: &str| {
            fs::write(directory.path().join(name), "FROM a").unwrap();
            fs::write(directory.path().join(format!("{name}.dockerignore")), rules).unwrap();
            let spec =
                BuildSpec { dockerfile: directory.path().join(name), ..spec(&directory.path().join("app")) };
            BuildSource::read(&spec, &[]).unwrap().digest
        };
        fs::create_dir(directory.path().join("app")).unwrap();

        assert_ne!(digest("web", "admin"), digest("admin", "web"));
        assert_eq!(digest("web", "logs"), digest("admin", "logs"));
    }

    fn spec(context: &Path) -> BuildSpec {
        BuildSpec {
            context: context.display().to_string(),
            dockerfile: "Dockerfile".into(),
            inline: None,
            flags: vec![],
            environment: vec![],
            image: None,
        }
    }

    fn source_digest(spec: &BuildSpec, bases: &[Option<&BuildSource>]) -> Option<Digest> {
        BuildSource::read(spec, bases).map(|source| source.digest)
    }

    #[test]
    fn edit_that_was_undone_is_a_change_also_for_an_image_that_is_built_on_it() {
        for name in ["app", "Dockerfile"] {
            let contexts = [(); 2].map(|()| tempfile::tempdir().unwrap());
            for context in &contexts {
                for (name, text) in
                    [("Dockerfile", "FROM a"), ("app", "FROM a"), (".dockerignore", "Dockerfile")]
                {
                    fs::write(context.path().join(name), text).unwrap();
                }
            }
            let path = contexts[0].path().join(name);
            File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            let base = BuildSource::read(&spec(contexts[0].path()), &[]).unwrap();
            let dependent = BuildSource::read(&spec(contexts[1].path()), &[Some(&base)]).unwrap();
            assert!(dependent.is_unchanged());

            fs::write(&path, "FROM b").unwrap();
            fs::write(&path, "FROM a").unwrap();
            assert_eq!(source_digest(&base.spec, &[]).as_ref(), Some(&base.digest));
            assert!(!base.is_unchanged() && !dependent.is_unchanged(), "{name}");
        }
    }

    #[test]
    fn digest_changes_with_each_thing_that_the_build_reads_and_with_no_other() {
        let context = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(context.path().join(name), text).unwrap();
        let mut spec = spec(context.path());
        assert_eq!(source_digest(&spec, &[]), None, "the builder says what is missing");
        [("Dockerfile", "FROM base"), (".dockerignore", "*.log\nDockerfile"), ("a", "1")]
            .into_iter()
            .for_each(|(name, text)| write(name, text));
        let first = source_digest(&spec, &[]).unwrap();
        write("a", "1");
        write("b.log", "1");
        assert_eq!(source_digest(&spec, &[]).as_ref(), Some(&first));
        let mut seen = BTreeSet::from([first]);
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
        let base = BuildSource::read(&spec, &[]).unwrap();
        assert!(seen.insert(source_digest(&spec, &[Some(&base)]).unwrap()));
        assert_eq!(source_digest(&spec, &[None]), None);
        spec.flags.push(("build-arg", Some("A=1".to_owned())));
        assert!(seen.insert(source_digest(&spec, &[]).unwrap()));
        spec.flags.push(("pull", None));
        assert_eq!(source_digest(&spec, &[]), None);
    }
}
