//! Reads the files of a project into one tree: variables, includes, `extends` and overrides.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, did_you_mean, quote};
use mill_model::limits::COMPOSE_DEPTH_MAX;

use crate::dotenv::{Assignments, EnvFile, Syntax};
use crate::environment::{self, Environments};
use crate::merge::{merge, remove_repeats, remove_reset};
use crate::normalize::Normalizer;
use crate::passwords::VariableNotes;
use crate::report::{FatalError, FileKind, Report};
use crate::substitute::Substitution;
use crate::tree::{Map, Node, Scalar, Value};
use crate::{Files, PathKind, Purpose, Request, Variables, paths, yaml};

const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

pub(crate) struct Project {
    /// As Compose has it.
    pub(crate) name: String,
    pub(crate) directory: PathBuf,
    pub(crate) tree: Node,
    pub(crate) variables: Variables,
    pub(crate) notes: VariableNotes,
    pub(crate) environments: Environments,
    /// The variables of the environment and of the cluster, which go over those of `.env`.
    pub(crate) overlay: Variables,
    pub(crate) env_file: LocalVariables,
}

/// The variables of `.env` or `--env-file` that the cluster lacks, or stores with another value.
#[derive(Debug, Clone, Default)]
pub struct LocalVariables {
    pub values: Variables,
    /// The names of those that the cluster stores.
    pub overridden: BTreeSet<String>,
    /// True if the deploy doesn't use the file.
    pub is_skipped: bool,
}

impl LocalVariables {
    /// A missing or wrong file gives none. If the deploy uses it, that is reported elsewhere.
    fn read(&mut self, named: &[PathBuf], directory: &Path, outer: &Variables, files: &dyn Files) {
        let mut paths = if named.is_empty() { vec![directory.join(".env")] } else { named.to_vec() };
        // A pipe can be read only once.
        paths.retain(|path| files.kind(path) == PathKind::File);
        self.values =
            Loader::new(files, &mut Report::new(directory)).assignments(outer, &paths).unwrap_or_default();
    }
}

/// A project's own files before they are merged, with its variables and its name.
pub(crate) struct Head {
    pub(crate) directory: PathBuf,
    pub(crate) documents: Vec<(PathBuf, Node)>,
    pub(crate) variables: Variables,
    pub(crate) notes: VariableNotes,
    pub(crate) name: String,
    /// The name in its files, from which those of its environments follow.
    pub(crate) base: String,
}

pub(crate) fn project(
    request: &Request,
    files: &dyn Files,
    report: &mut Report,
) -> Result<Project, FatalError> {
    let mut head = head(request, files, report)?;
    let environments = environment::select(request, &mut head, report)?;
    let mut overlay = environments.selected.as_ref().map(|it| it.variables.clone()).unwrap_or_default();
    overlay.extend(request.stored.values.clone());
    let mut env_file = LocalVariables::default();
    let mut outer = request.variables.clone();
    if environments.selected.is_some() || !overlay.is_empty() || !request.choices().is_empty() {
        // Other files may be read now, and `.env` may refer to the new variables.
        let refined = request.refined(files, environments.selected.as_ref(), &overlay);
        let passwords = head.notes.passwords;
        *report = Report::new(&request.working_directory);
        head = Head { name: head.name, ..self::head(&refined, files, report)? };
        head.notes.passwords.extend(passwords);
        // A stored value no longer shows that it was made from a password.
        head.notes
            .passwords
            .extend(request.stored.values.keys().filter(|name| request.deployed.has_secret(name)).cloned());
        env_file.is_skipped = refined.skips_env_file;
        outer = refined.variables;
    }
    env_file.read(&request.env_files(), &head.directory, &outer, files);
    env_file.values.retain(|name, value| match request.stored.values.get(name) {
        Some(stored) => stored != value,
        None => !overlay.contains_key(name),
    });
    env_file.overridden =
        env_file.values.keys().filter(|name| request.stored.values.contains_key(*name)).cloned().collect();

    let Head { directory, mut documents, mut variables, notes, name, .. } = head;
    let name = environments.selected.as_ref().map_or(name, |selected| selected.spelling.clone());
    variables.insert(PROJECT_NAME.to_owned(), name.clone());
    // The variables of the other environments needn't be set.
    for settings in documents.iter_mut().filter_map(|(_, document)| document.child_mut("x-mill")) {
        settings.remove("environments");
    }
    let keeps_variables = request.purpose == Purpose::PrintUninterpolated;
    let mut loader = Loader { notes, keeps_variables, ..Loader::new(files, report) };
    let mut tree = loader.merge_all(documents, &Scope { directory: &directory, variables: &variables })?;
    tree.child_mut("services").into_iter().flat_map(Node::children_mut).for_each(remove_repeats);
    variables.extend(loader.included);
    Ok(Project { name, directory, tree, variables, notes: loader.notes, environments, overlay, env_file })
}

pub(crate) fn head(request: &Request, files: &dyn Files, report: &mut Report) -> Result<Head, FatalError> {
    let here = &request.working_directory;
    let mut paths = request.find_files(files);
    if paths.is_empty() {
        paths.push(here.join(crate::FILE_NAMES[0]));
    }
    let of_file = || paths.first().map_or_else(|| here.clone(), |first| paths::parent(first));
    let directory =
        request.project_directory.as_ref().map_or_else(of_file, |named| paths::absolute(named, here));
    paths.extend(request.overrides.clone());
    let notes = VariableNotes::new(&request.deployed, &request.present_env_files(&directory, files));
    let mut loader = Loader { notes, ..Loader::new(files, report) };
    let documents = loader.parse_all(&paths, None)?;
    // A `.env` in the working directory counts too if no file was named, since it may name them.
    let outer = match request.files.is_empty() && request.env_files().is_empty() && *here != directory {
        true => loader.variables(&request.variables, &[], here)?,
        false => request.variables.clone(),
    };
    let variables = if request.lacks_env_file() {
        request.variables.clone()
    } else {
        loader.variables(&outer, &request.env_files(), &directory)?
    };
    let written = loader.written_name(&documents, &variables)?;
    let of_variable = variables.get(PROJECT_NAME).map(String::as_str);
    let of_directory = directory.file_name().map(|name| name.to_string_lossy());
    let name =
        spell_first(&[request.project.as_deref(), of_variable, written.as_deref(), of_directory.as_deref()]);
    let base = spell_first(&[written.as_deref(), of_variable, of_directory.as_deref()]);
    Ok(Head { directory, documents, variables, notes: loader.notes, name, base })
}

/// Normalizes the first name that is set, as Compose does.
fn spell_first(names: &[Option<&str>]) -> String {
    let name = names.iter().flatten().find(|name| !name.is_empty()).copied().unwrap_or_default();
    let name = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c), "");
    name.trim_start_matches(['_', '-']).to_owned()
}

pub(crate) struct Loader<'a> {
    files: &'a dyn Files,
    report: &'a mut Report,
    pub(crate) notes: VariableNotes,
    /// The files and services that are being included or extended.
    trail: Vec<(PathBuf, String)>,
    keeps_variables: bool,
    /// The variables that the secrets and configs of included projects name.
    included: Variables,
}

/// The surroundings in which a file is read.
struct Scope<'a> {
    directory: &'a Path,
    variables: &'a Variables,
}

/// The services of the files that `extends` names, before they are extended themselves.
type Bases = BTreeMap<PathBuf, Rc<Node>>;

impl<'a> Loader<'a> {
    pub(crate) fn new(files: &'a dyn Files, report: &'a mut Report) -> Self {
        Self {
            files,
            report,
            notes: VariableNotes::default(),
            trail: vec![],
            keeps_variables: false,
            included: Variables::new(),
        }
    }

    /// Returns `outer` over the variables of the named files, or of the directory's `.env`.
    pub(crate) fn variables(
        &mut self,
        outer: &Variables,
        named: &[PathBuf],
        directory: &Path,
    ) -> Result<Variables, FatalError> {
        let default = directory.join(".env");
        let default = (named.is_empty() && self.files.kind(&default) == PathKind::File).then_some(default);
        let found = self.assignments(outer, &[named, default.as_slice()].concat())?;
        Ok(found.into_iter().chain(outer.clone()).collect())
    }

    /// Returns the variables that the files define. Their values may name those of `outer`.
    fn assignments(&mut self, outer: &Variables, paths: &[PathBuf]) -> Result<Variables, FatalError> {
        let mut found = Assignments::new();
        for path in paths {
            let (text, start) = self.report.open(self.files, (path, FileKind::Variables), None)?;
            EnvFile { text: &text, start, syntax: Syntax::Compose }.read(
                outer,
                &mut found,
                &mut self.notes,
                self.report,
            )?;
        }
        Ok(found.into_iter().map(|(name, (value, _))| (name, value)).collect())
    }

    fn written_name(
        &mut self,
        documents: &[(PathBuf, Node)],
        variables: &Variables,
    ) -> Result<Option<String>, FatalError> {
        let written = documents.iter().rev().find_map(|(_, document)| document.get("name"));
        let lookup = |name: &str| variables.get(name).cloned();
        let mut substitution = Substitution { lookup: &lookup, notes: &mut self.notes, report: self.report };
        written.map(|name| Ok(substitution.text(name.text(), name.span)?.text)).transpose()
    }

    /// Returns the YAML documents of some files, each with its file.
    fn parse_all(
        &mut self,
        paths: &[PathBuf],
        named_at: Option<Span>,
    ) -> Result<Vec<(PathBuf, Node)>, FatalError> {
        let mut all = vec![];
        for path in paths {
            let (text, start) = self.report.open(self.files, (path, FileKind::Compose), named_at)?;
            let documents = yaml::parse(&text, start, self.report)?;
            let filled = documents.into_iter().filter(|document| !matches!(document.value, Value::Null));
            all.extend(filled.map(|document| (path.clone(), document)));
        }
        Ok(all)
    }

    fn merge_all(&mut self, documents: Vec<(PathBuf, Node)>, scope: &Scope<'_>) -> Result<Node, FatalError> {
        let mut tree = Node::new(Value::Map(Map::new()), Span::default());
        for (path, document) in documents {
            let mut document = self.prepare(document, scope)?;
            let mut included = tree.with(Value::Map(Map::new()));
            for include in document.items("include") {
                merge(&mut included, self.include(include, scope)?, "");
            }
            document.remove("include");
            if let Some(services) = document.child_mut("services") {
                let mut bases = Bases::from([(path.clone(), Rc::new(services.clone()))]);
                for (name, service) in services.map_mut().into_iter().flatten() {
                    self.extend(service, (&path, name), scope, &mut bases)?;
                }
            }
            merge(&mut tree, included, "");
            merge(&mut tree, document, "");
        }
        remove_reset(&mut tree);
        Ok(tree)
    }

    /// Replaces a document's variables and brings it into its long form.
    fn prepare(&mut self, mut document: Node, scope: &Scope<'_>) -> Result<Node, FatalError> {
        let lookup = |name: &str| scope.variables.get(name).cloned();
        if self.keeps_variables {
            // The variables are only noted, so an unset one is no error.
            let report = &mut self.report.clone();
            let _ =
                Substitution { lookup: &lookup, notes: &mut self.notes, report }.tree(&mut document.clone());
        } else {
            Substitution { lookup: &lookup, notes: &mut self.notes, report: self.report }
                .tree(&mut document)?;
        }
        let home = scope
            .variables
            .get(if cfg!(windows) { "USERPROFILE" } else { "HOME" })
            .map_or("/root", String::as_str);
        Normalizer {
            directory: scope.directory,
            home,
            keeps_variables: self.keeps_variables,
            report: self.report,
        }
        .document(document)
        .ok_or(FatalError)
    }

    fn include(&mut self, include: &Node, scope: &Scope<'_>) -> Result<Node, FatalError> {
        let mut resolve =
            |key| include.items(key).iter().map(|path| self.local_path(path, scope.directory)).collect();
        let (paths, env_files): (Result<Vec<_>, _>, Result<Vec<_>, _>) =
            (resolve("path"), resolve("env_file"));
        let paths = paths?;
        let first = paths.first().cloned().unwrap_or_default();
        let directory = include
            .get("project_directory")
            .map_or_else(|| paths::parent(&first), |named| named.text().into());
        self.enter((first, String::new()), include.span)?;
        let documents = self.parse_all(&paths, Some(include.span))?;
        let variables = self.variables(scope.variables, &env_files?, &directory)?;
        let mut tree = self.merge_all(documents, &Scope { directory: &directory, variables: &variables })?;
        self.trail.pop();
        tree.remove("name");
        self.resolve_included(&mut tree, &variables);
        Ok(tree)
    }

    /// Applies an included project's variables where its files name them without a `$`.
    fn resolve_included(&mut self, tree: &mut Node, variables: &Variables) {
        let services = tree.child_mut("services").into_iter().flat_map(Node::children_mut);
        let environment =
            services.filter_map(|service| service.child_mut("environment")?.map_mut()).flatten();
        for (name, node) in environment.filter(|(_, node)| node.scalar().is_none() && !self.keeps_variables) {
            if let Some(value) = variables.get(name)
                && self.report.spend(value.len(), node.span).is_ok()
            {
                let mut scalar = Scalar::default();
                scalar.push(value, Some(name));
                node.value = Value::Scalar(scalar);
            }
        }

        for node in
            tree.entries("secrets").chain(tree.entries("configs")).filter_map(|(_, it)| it.get("environment"))
        {
            let Some(value) = variables.get(node.text()) else { continue };
            if self.included.entry(node.text().to_owned()).or_insert_with(|| value.clone()) != value {
                let message = format!("another included project has a different {}", quote(node.text()));
                self.report.error(
                    RawDiagnostic::new(Code::ComposeUnsupported, node.span, message)
                        .hint("rename one of the variables"),
                );
            }
        }
    }

    /// Merges a service over the one that it extends.
    fn extend(
        &mut self,
        service: &mut Node,
        (file, name): (&Path, &str),
        scope: &Scope<'_>,
        bases: &mut Bases,
    ) -> Result<(), FatalError> {
        let Some(extends) = service.remove("extends").filter(|extends| extends.map().is_some()) else {
            return Ok(());
        };
        self.enter((file.to_owned(), name.to_owned()), extends.span)?;
        let other = extends.get("file").map(|path| self.local_path(path, scope.directory)).transpose()?;
        let directory = other.as_deref().map(paths::parent);
        let scope = Scope { directory: directory.as_deref().unwrap_or(scope.directory), ..*scope };
        let file = other.as_deref().unwrap_or(file);
        let services = self.services_of(file, extends.span, &scope, bases)?;
        let name = extends.text_at("service");
        let Some(base) = services.child(name) else {
            let message = format!("{} has no service {}", self.report.name_of(file), quote(name));
            let similar =
                did_you_mean(name, services.map().into_iter().flatten().map(|(name, _)| name.as_str()));
            let problem = RawDiagnostic::new(Code::UndefinedName, extends.span, message);
            return Err(self
                .report
                .abort(problem.hint("if the service is in another file, set `file`").maybe_hint(similar)));
        };
        self.report.spend(base.measure().0, extends.span)?;
        let mut base = Node { tag: service.tag, ..service.with(base.value.clone()) };
        self.extend(&mut base, (file, name), &scope, bases)?;
        self.trail.pop();
        merge(&mut base, std::mem::take(service), "services");
        *service = base;
        Ok(())
    }

    fn services_of(
        &mut self,
        file: &Path,
        span: Span,
        scope: &Scope<'_>,
        bases: &mut Bases,
    ) -> Result<Rc<Node>, FatalError> {
        if let Some(services) = bases.get(file) {
            return Ok(Rc::clone(services));
        }
        let mut tree = Node::new(Value::Map(Map::new()), span);
        for (_, document) in self.parse_all(&[file.to_owned()], Some(span))? {
            merge(&mut tree, self.prepare(document, scope)?, "");
        }
        Ok(Rc::clone(
            bases.entry(file.to_owned()).or_insert(Rc::new(tree.remove("services").unwrap_or_default())),
        ))
    }

    fn enter(&mut self, step: (PathBuf, String), span: Span) -> Result<(), FatalError> {
        let message = match &step {
            _ if self.trail.len() >= COMPOSE_DEPTH_MAX => {
                format!("more than {COMPOSE_DEPTH_MAX} files or services include or extend each other")
            }
            _ if !self.trail.contains(&step) => {
                self.trail.push(step);
                return Ok(());
            }
            (file, service) if service.is_empty() => format!("{} includes itself", self.report.name_of(file)),
            (_, service) => format!("{} extends itself", quote(service)),
        };
        Err(self.report.abort(
            RawDiagnostic::new(Code::ComposeCycle, span, message)
                .hint("move the shared part into a file or service of its own"),
        ))
    }

    fn local_path(&mut self, path: &Node, directory: &Path) -> Result<PathBuf, FatalError> {
        if !paths::is_remote(path.text()) {
            return Ok(paths::absolute(path.text(), directory));
        }
        let problem =
            RawDiagnostic::new(Code::ComposeUnsupported, path.span, "this file isn't on this machine");
        Err(self
            .report
            .abort(problem.because("Mill reads local files only").hint("fetch it, and name its path")))
    }
}
