//! Shows everything that is known about one object of any kind.
//!
//! A name is resolved within the caller's permissions. Only an admin can find a token. A caller who is limited to
//! some projects doesn't see the actors of the machine.

use mill_api::access::Access;
use mill_api::actors::{Actor, Actors};
use mill_api::inspect::{self, Inspected, WorkloadSpec};
use mill_api::names::NameIndex;
use mill_api::objects::{ObjectIndex, ObjectRef};
use mill_api::{ApiError, Code};
use mill_model::spec::{FileContent, FileSummary};
use mill_views::{View, redaction};
use sha2::{Digest as _, Sha256};

use super::actors::both;
use super::{registries, secrets, tokens};
use crate::caller::Caller;
use crate::router::{Answer, Call, Router};
use crate::server::Server;
use crate::streams::progress::add_tail;

pub(crate) fn serve(router: &mut Router) {
    router.serve(inspect::GET, one);
}

async fn one(Call { server, caller, cluster, .. }: Call, name: String) -> Answer<Inspected> {
    let view = server.whole_view(&cluster, &caller).await;
    let mut anything = anything(&view, &server, &caller);
    let may_see_actors = Access::SeeAll.admits(&caller.role, None);
    let mut trees = None;
    let found = match anything.resolve(&name) {
        // The plane is asked for its tree only when nothing else has the name, or nothing else can have it.
        found if may_see_actors && (ObjectIndex::is_actors(&name) || is_unknown(&found)) => {
            trees = both(&server).await.ok();
            anything.actors = trees.as_ref().map(paths).unwrap_or_default();
            anything.resolve(&name)
        }
        found => found,
    };
    let thing = found?;
    let inspected = describe(&server, &view, trees, &thing);
    let mut inspected = inspected.ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("{thing} is gone"))
            .because("the object no longer exists")
            .hint("`mill services` and `mill allocs --all` list the available names")
    })?;
    if let Inspected::Deploy { progress, .. } = &mut inspected {
        for progress in progress {
            add_tail(&server, progress).await;
        }
    }
    if !Access::Deploy.admits(&caller.role, None) {
        hide_values(&mut inspected);
    }
    Ok(inspected)
}

/// Replaces the content of a spec's files by their size and digest, and hides its variables. A deployer can read both in the
/// container anyway.
fn hide_values(inspected: &mut Inspected) {
    let mut containers = match inspected {
        Inspected::Alloc { spec, .. } | Inspected::Service { spec, .. } | Inspected::Task { spec, .. } => {
            match spec.as_mut() {
                WorkloadSpec::Service(service) => vec![&mut service.container],
                WorkloadSpec::Task(task) => vec![&mut task.container],
            }
        }
        Inspected::Project { spec, .. } => spec.containers_mut().collect(),
        Inspected::Node { .. }
        | Inspected::Deploy { .. }
        | Inspected::Secret(_)
        | Inspected::Token { .. }
        | Inspected::Registry { .. }
        | Inspected::Actor { .. } => vec![],
    };
    containers.iter_mut().for_each(|container| redaction::hide_variables(container));
    let files = containers.into_iter().flat_map(|container| &mut container.options.files);
    for entry in files.flat_map(|file| &mut file.entries) {
        let FileContent(bytes) = std::mem::take(&mut entry.content);
        entry.summary = Some(FileSummary {
            size: bytes.len(),
            digest: mill_model::Digest::from_sha256(Sha256::digest(&bytes).into()).into(),
        });
    }
}

fn is_unknown(found: &Result<ObjectRef, ApiError>) -> bool {
    found.as_ref().is_err_and(|error| error.code == Code::NotFound)
}

/// Returns everything that the caller may see, except actors.
fn anything(view: &View<'_>, server: &Server, caller: &Caller) -> ObjectIndex {
    let cluster = view.cluster;
    let tasks = mill_views::tasks::ids(view);
    let known = view.known();
    let allocs = known.allocs.into_iter().filter(|id| !tasks.contains(id)).collect();
    // They are in no project, so what is seen of the state by one who is held to some doesn't say whose they are.
    let all = Access::Admin.admits(&caller.role, None).then(|| server.cluster());
    let tokens = all.iter().flat_map(|all| all.tokens.values().map(|token| token.name.clone()));
    let registries = all.iter().flat_map(|all| all.registries.keys().cloned());
    ObjectIndex {
        tasks: tasks.iter().cloned().collect(),
        secrets: cluster.secrets().map(|(id, _)| id.clone()).collect(),
        tokens: tokens.collect(),
        registries: registries.collect(),
        actors: vec![],
        known: NameIndex { allocs, ..known },
    }
}

fn describe(server: &Server, view: &View<'_>, trees: Option<Actors>, thing: &ObjectRef) -> Option<Inspected> {
    let all = server.cluster();
    match thing {
        ObjectRef::Known(target) => mill_views::inspect::inspect(view, target),
        ObjectRef::Task(id) => mill_views::inspect::task(view, id),
        ObjectRef::Secret(id) => Some(Inspected::Secret(Box::new(secrets::versions(view.cluster, id)?))),
        ObjectRef::Token(name) => {
            let token = all.tokens.values().find(|token| token.name == *name)?;
            Some(Inspected::Token { token: Box::new(tokens::info(server, token)) })
        }
        ObjectRef::Registry(host) => {
            let registry = registries::info(host, all.registries.get(host)?);
            Some(Inspected::Registry { registry: Box::new(registry) })
        }
        ObjectRef::Actor(path) => {
            let trees = trees?;
            let found = std::iter::once(trees.daemon).chain(trees.plane).find_map(|root| take(root, path))?;
            Some(Inspected::Actor { actor: Box::new(found) })
        }
    }
}

/// The paths of all actors of both trees.
fn paths(trees: &Actors) -> Vec<String> {
    fn all(actor: &Actor, into: &mut Vec<String>) {
        into.push(actor.path.clone());
        actor.children.iter().for_each(|child| all(child, into));
    }
    let mut paths = vec![];
    std::iter::once(&trees.daemon).chain(&trees.plane).for_each(|root| all(root, &mut paths));
    paths
}

/// The actor at a path, out of its tree.
fn take(actor: Actor, path: &str) -> Option<Actor> {
    match actor.path == path {
        true => Some(actor),
        false => actor.children.into_iter().find_map(|child| take(child, path)),
    }
}
