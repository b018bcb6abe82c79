//! Starts builders, and stores the layers that they export.

use std::cmp::Reverse;
use std::io;
use std::path::Path;
use std::sync::Arc;

use mill_api::builders::{self, BlobImport, BuilderRequest, INPUTS, SCRIPT, context_path};
use mill_api::images::BlobEnd;
use mill_api::tasks::Task;
use mill_api::{ApiError, Code};
use mill_drivers_runtime::images::BlobStore;
use mill_drivers_storage::tree;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::{Cluster, Node};
use mill_model::builder::CACHE_PATH;
use mill_model::grant::Grant;
use mill_model::limits::BLOB_PART_BYTES_MAX;
use mill_model::spec::defaults::RESERVATION;
use mill_model::spec::{
    AnonymousVolume, ConfigFile, FileContent, FileEntry, NetworkMembership, NetworkMode, Place,
};
use mill_model::{
    Bytes, Ceilings, ContainerName, ImageRef, ProjectName, ProjectSpec, Role, TaskSpec, Template,
};

use super::deploys::images::pin_task;
use super::deploys::pushed_images;
use super::images::unstored;
use super::tasks::{no_image, submit};
use crate::router::{Answer, Call, Router};
use crate::server::Server;

/// The name of the task, and of its network. That has none of the project's services, as with a build under Docker.
const NAME: &str = "mill-build";

/// Each context is a mount. Few projects build a tenth as many images.
const CONTEXTS_MAX: usize = 200;

/// Disk space of a build whose token has a storage budget. It fits a base image with a compiler.
const BUDGETED_BUILD_DISK: Bytes = Bytes(4 << 30);

/// Bytes that one request imports. A slow disk takes a few seconds for them.
const IMPORT_BYTES_MAX: u64 = 64 << 20;

pub(crate) fn serve(router: &mut Router) {
    router.serve(builders::START, start).serve(builders::IMPORT, import);
}

async fn start(
    Call { server, caller, .. }: Call,
    project: ProjectName,
    request: BuilderRequest,
) -> Answer<Task> {
    let is_own = |image: &ImageRef| image.pushed_id().is_some_and(|id| id.repository.project == project);
    if request.contexts.len() > CONTEXTS_MAX || !request.contexts.iter().all(is_own) {
        return Err(ApiError::new(Code::BadRequest, "the build contexts can't be used")
            .hint(format!("name at most {CONTEXTS_MAX} images of {project}, with their digests")));
    }
    // Another node may have received them a moment ago.
    let cluster = server
        .reaches(|cluster| request.contexts.iter().all(|image| cluster.pushed_image(image).is_some()))
        .await;
    let Some(image) = cluster.settings.builder.image() else {
        return Err(ApiError::new(Code::Conflict, "this cluster doesn't build images")
            .hint("an admin can enable that: `mill settings builder=on`"));
    };

    let node = choose_node(&server, &cluster, &caller.grant)?;
    let mut task = task(image.clone(), request.contexts);
    confine(&mut task, node, &caller.grant);
    let mut spec = ProjectSpec { name: project, services: vec![], tasks: vec![task] };
    // An admin has chosen the builder's image, so the token needs no access to it.
    if let Some((_, reason)) = pushed_images::pin(&cluster, &server.down(), &Role::Admin, &mut spec)?.pop() {
        return Err(ApiError::new(Code::NoImage, "an image of the builder is unavailable")
            .because(reason)
            .hint("check `builder` in `mill settings`, and run the command again"));
    }
    pin_task(&*server.backend, &server.timings, &cluster, &mut spec)
        .await
        .map_err(|unresolved| no_image(&unresolved))?;
    submit(&server, &caller, spec.name, spec.tasks.remove(0), None).await
}

/// Chooses a node with the label `builder`, or else the one with the most memory.
///
/// The choice ignores the load, so that each build finds the cache of the last.
fn choose_node<'a>(server: &Server, cluster: &'a Cluster, grant: &Grant) -> Answer<&'a Node> {
    let down = server.down();
    let is_usable = |node: &&Node| {
        let is_granted = grant.node_labels.iter().all(|(label, value)| node.labels.get(label) == Some(value));
        is_granted && node.takes_work() && !down.contains(&node.facts.id)
    };
    let rank = |node: &&Node| {
        (node.labels.contains_key("builder"), node.facts.capacity.memory, Reverse(node.facts.id))
    };
    cluster.nodes.values().filter(is_usable).max_by_key(rank).ok_or_else(|| {
        ApiError::new(Code::Conflict, "no node can run a builder")
            .because("all nodes that this token may use are down or drained, or run no containers")
            .hint("`mill nodes` shows them")
    })
}

#[expect(clippy::expect_used, reason = "the name is a DNS label")]
fn task(image: ImageRef, contexts: Vec<ImageRef>) -> TaskSpec {
    let mut task = TaskSpec::new(NAME.parse().expect("it is a name"), image);
    task.container.entrypoint = Some(["sh", SCRIPT, "serve"].map(Template::text).into());

    let options = &mut task.container.options;
    options.builder = true;
    options.user = Some("0:0".to_owned());
    // Dockerfiles use `sudo`.
    options.new_privileges = true;
    options.tmpfs.insert(INPUTS.to_owned(), "mode=755".to_owned());
    options.network.mode = NetworkMode::Private;
    options.network.joins =
        vec![NetworkMembership { name: NAME.to_owned(), shared: false, internal: false, aliases: vec![] }];

    let content = FileContent(include_bytes!("builder.sh").as_slice().into());
    let script = FileEntry { name: String::new(), content, executable: false, summary: None };
    options.files.push(ConfigFile {
        path: SCRIPT.to_owned(),
        from: None,
        entries: vec![script],
        image: None,
    });
    for (index, image) in contexts.into_iter().enumerate() {
        options.files.push(ConfigFile {
            path: context_path(index),
            from: None,
            entries: vec![],
            image: Some(image),
        });
    }
    task
}

/// The small reservation gives a build the lowest share of a busy CPU. A token with a budget gets its usual limits later.
fn confine(task: &mut TaskSpec, node: &Node, grant: &Grant) {
    task.place = vec![Place::Node { name: node.facts.name.clone() }];
    let memory = grant.memory.is_none().then_some(Bytes(node.facts.capacity.memory.0 / 2));
    task.container.set_resources(RESERVATION, Ceilings { cpu: None, memory });
    // A cache that outlives the task wouldn't count against the budget.
    if grant.storage.is_some() {
        task.container.disk = Some(BUDGETED_BUILD_DISK);
        task.container.options.anonymous_volumes.push(AnonymousVolume {
            path: CACHE_PATH.to_owned(),
            copy: false,
            size: None,
        });
    }
}

async fn import(
    Call { server, cluster, .. }: Call,
    project: ProjectName,
    request: BlobImport,
) -> Answer<BlobEnd> {
    let BlobImport { builder, digest, mut offset } = request;
    let alloc = cluster.allocs.get(&builder).filter(|alloc| alloc.workload.project == project);
    let alloc = alloc.ok_or_else(|| crate::lookup::no_such_task(builder.as_str()))?;
    let unreadable = |error: io::Error| {
        ApiError::new(Code::Conflict, format!("a layer can't be read from {builder}"))
            .because(error_chain(&error))
            .hint("run the build again")
    };

    let container = ContainerName { alloc: builder.clone(), incarnation: alloc.status.incarnation };
    let root = server.backend.drivers().containers.open_root(&container).await;
    let root = Arc::new(root.map_err(io::Error::other).map_err(unreadable)?);
    let store = BlobStore::in_directory(&server.data_dir());
    let end = offset.saturating_add(IMPORT_BYTES_MAX);
    while offset < end {
        let root = Arc::clone(&root);
        let path = Path::new(CACHE_PATH).join("export/blobs/sha256").join(digest.hex());
        let part = off_thread(move || tree::read_part(&root, &path, offset, BLOB_PART_BYTES_MAX))
            .await
            .flatten()
            .map_err(unreadable)?;
        let stored = store
            .append(&project, &digest, offset, part.into())
            .await
            .map_err(|error| unstored(&server, &error))?;
        if stored <= offset {
            return Ok(BlobEnd { offset: stored });
        }
        offset = stored;
    }
    Ok(BlobEnd { offset })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn script_refuses_to_run_outside_its_container() {
        // Without the guard, an unknown command would do no harm either.
        let output =
            Command::new("sh").args(["-c", include_str!("builder.sh"), "sh", "none"]).output().unwrap();

        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.starts_with("builder.sh runs only in the container of a builder"), "{error}");
        assert_eq!((output.status.code(), error.lines().count()), (Some(2), 1));
    }
}
