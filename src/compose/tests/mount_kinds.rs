//! Tests the kind that a mounted path of the project gets.

use mill_model::Timestamp;
use serde_json::json;

use super::{MODIFIED, Project};
use crate::MountKind::{self, Content, Data, Host};
use crate::{Conversion, UndeployedFiles};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    Laptop,
    /// One of several nodes.
    Node,
    OnlyNode,
}

/// The kind of the first mount, or a part of the error.
type Outcome = Result<MountKind, &'static str>;

fn project(volumes: &str, keys: &str) -> Project {
    Project::web(&format!("volumes: [{volumes}]\n{keys}"))
        .file("Dockerfile", "FROM scratch")
        .file("app.conf", "text")
        .file("app.db", "SQLite\0")
        .file("empty", "")
        .file("conf/site.conf", "text")
        .file("bare/.gitkeep", "")
        .file("src/app.py", "print()")
        .file("uploads/photo.jpg", "JFIF\0")
        .file("ignored/view.php", "<?php")
        .file("large/x", vec![0; 2 << 20])
        .file("../shared/site.conf", "text")
}

fn declared(source: &str, kind: &str) -> String {
    format!("{{type: bind, source: {source}, target: /x, x-mill: {{kind: {kind}}}}}")
}

/// Returns a project whose source was copied into a volume at this time.
fn seeded(source: &str, keys: &str, at: Timestamp) -> Project {
    let volume = project(&declared(source, "data"), "").config().seeds.remove(0).volume;
    let mut project = project(&format!("'{source}:/x'"), keys);
    project.request.deployed.volumes.insert(volume.clone());
    project.request.deployed.volumes_filled_at.insert(volume, at);
    project
}

fn mounted_from_node(project: Project, source: &str) -> Project {
    let mounts = json!({"/x": format!("/root/shop/{source}")});
    project.deployed(&json!({"services": {"web": {"volumes": {}, "mounts": mounts, "secret_variables": {}}}}))
}

#[track_caller]
fn check(mut project: Project, client: Client, expected: Outcome) -> Conversion {
    project.request.deployed.has_one_node = client != Client::Node;
    let conversion = project.convert(client != Client::Laptop).unwrap();
    let findings = conversion.findings();
    let context = format!("{client:?}\n{}\n{}", findings.diagnostics, conversion.source);
    assert_eq!(findings.has_errors(), expected.is_err(), "{context}");
    match expected {
        Err(message) => assert!(context.contains(message), "{message}: {context}"),
        Ok(kind) => {
            let field = match kind {
                Content => "file ",
                Data => "volume ",
                Host => "mount ",
            };
            let line = conversion.source.lines().find(|line| line.contains("\"/x\"")).unwrap();
            assert!(line.trim().starts_with(field), "{kind:?}: {context}");
            assert_eq!(conversion.local_mounts[0].kind, kind, "{context}");
        }
    }
    conversion
}

#[test]
fn new_mount_gets_its_kind_from_its_access_and_its_client() {
    for (volumes, keys, laptop, node, only_node) in [
        ("./conf:/x:ro", "", Content, Content, Host),
        ("./app.conf:/x:ro", "", Content, Content, Content),
        ("./conf:/x:ro", "scale: 2", Content, Content, Host),
        ("./conf:/x:ro", "deploy: {mode: global}", Content, Content, Content),
        ("../shared:/x:ro", "", Content, Content, Content),
        ("./large:/x:ro", "", Content, Host, Host),
        ("./missing:/x:ro", "", Data, Host, Host),
        ("./uploads:/x", "build: .", Data, Host, Host),
        ("./ignored:/x", "build: .", Data, Host, Host),
        (".:/x:ro, ./uploads:/x/uploads", "build: .", Content, Host, Host),
        ("./app.conf:/x", "", Content, Host, Host),
        ("./app.conf:/x:rw", "", Data, Host, Host),
        ("./app.db:/x", "", Data, Host, Host),
        ("./empty:/x", "", Data, Host, Host),
        ("./app.conf:/x", "scale: 2", Content, Content, Content),
        ("./empty:/x", "x-mill: {lifecycle: strict}", Content, Content, Content),
    ] {
        for (client, kind) in [(Client::Laptop, laptop), (Client::Node, node), (Client::OnlyNode, only_node)]
        {
            check(project(volumes, keys), client, Ok(kind));
        }
    }
}

#[test]
fn code_of_the_application_is_not_copied_once() {
    for (volumes, keys) in
        [(".:/x", "build: ."), (".:/x:rw", "build: ."), ("./src:/x", "build: ."), (".:/x", "")]
    {
        check(project(volumes, keys), Client::Laptop, Err("has source code"));
        check(project(volumes, keys), Client::OnlyNode, Ok(Host));
    }
    let builder = "services: {builder: {image: nginx, build: .}}";
    check(
        project("./src:/x", "").file("compose.override.yaml", builder),
        Client::Laptop,
        Err("has source code"),
    );

    // An earlier version has made the volume.
    check(seeded(".", "build: .", MODIFIED), Client::Laptop, Ok(Data));
    check(seeded(".", "build: .", Timestamp(0)), Client::Laptop, Err("has source code"));
}

#[test]
fn files_that_do_not_reach_the_containers_are_named() {
    let undeployed =
        |project, kind| check(project, Client::Laptop, Ok(kind)).local_mounts.remove(0).undeployed;
    let file = "./src/app.py".to_owned();
    assert_eq!(
        undeployed(project("./src:/x", ""), Data),
        Some(UndeployedFiles::CopiedCode { file: file.clone() })
    );
    assert_eq!(
        undeployed(mounted_from_node(project("./src:/x", ""), "src"), Host),
        Some(UndeployedFiles::CodeOnNode { file, directory: "/root/shop/src".to_owned() })
    );
    assert_eq!(
        undeployed(mounted_from_node(project("./app.conf:/x", ""), "app.conf"), Host),
        Some(UndeployedFiles::ConfigOnNode { path: "/root/shop/app.conf".to_owned() })
    );
    assert!(matches!(
        undeployed(seeded("./conf", "", Timestamp(0)), Data),
        Some(UndeployedFiles::Edit { file, .. }) if file == "./conf/site.conf"
    ));
    assert_eq!(undeployed(seeded("./conf", "", MODIFIED), Data), None);
    assert_eq!(undeployed(project(&declared("./src", "data"), ""), Data), None);
}

#[test]
fn data_file_that_has_become_text_needs_a_decision_unless_git_ignores_it() {
    for (source, expected) in [
        ("./app.conf", Err("configuration or data?")),
        ("./ignored/view.php", Ok(Data)),
        ("./app.db", Ok(Data)),
        ("./empty", Ok(Data)),
    ] {
        check(seeded(source, "", MODIFIED), Client::Laptop, expected);
    }
}

#[test]
fn deployed_content_stays_content_until_the_file_makes_it_writable() {
    let web = json!({"volumes": {}, "mounts": {}, "secret_variables": {}, "uploads": ["/x"]});
    for (volumes, client, expected) in [
        ("./conf:/x:ro", Client::OnlyNode, Ok(Content)),
        ("./large:/x:ro", Client::Node, Ok(Content)),
        ("./app.conf:/x", Client::Node, Ok(Content)),
        ("./empty:/x", Client::Laptop, Ok(Content)),
        ("./missing:/x:ro", Client::Laptop, Err("doesn't exist")),
        ("./missing:/x", Client::Node, Err("doesn't exist")),
        ("./app.conf:/x:rw", Client::Laptop, Ok(Data)),
        ("./conf:/x", Client::Node, Ok(Host)),
    ] {
        check(project(volumes, "").deployed(&json!({"services": {"web": web}})), client, expected);
    }
}

#[test]
fn read_only_host_path_stays_unless_that_would_hide_edits_or_pin_replicas() {
    for (source, keys, client, kind) in [
        ("conf", "", Client::Node, Host),
        ("conf", "scale: 2", Client::Node, Content),
        ("conf", "", Client::Laptop, Content),
        ("bare", "", Client::Laptop, Host),
        ("missing", "", Client::Laptop, Host),
        ("large", "", Client::Laptop, Host),
    ] {
        check(mounted_from_node(project(&format!("./{source}:/x:ro"), keys), source), client, Ok(kind));
    }
}

#[test]
fn declared_kind_applies_wherever_it_is_possible() {
    for (source, kind, client, expected) in [
        ("./src", "content", Client::OnlyNode, Ok(Content)),
        (".", "data", Client::Laptop, Ok(Data)),
        ("./uploads", "data", Client::OnlyNode, Ok(Data)),
        ("./conf", "host", Client::Node, Ok(Host)),
        ("./conf", "host", Client::Laptop, Err("can't be mounted from here")),
        ("..", "data", Client::Node, Err("can't be mounted from here")),
        ("./missing", "content", Client::Node, Err("doesn't exist")),
        ("/srv/data", "data", Client::Node, Err("relative path")),
        ("./conf", "contents", Client::Node, Err("contents")),
    ] {
        check(project(&declared(source, kind), "build: ."), client, expected);
    }

    let both = format!("{}, {}", declared("./conf", "data"), declared("./conf", "host").replace("/x", "/y"));
    check(project(&both, ""), Client::Node, Err("different `kind`"));

    let mut preview = project(&format!("{}, ./uploads:/y", declared(".", "content")), "");
    preview.request.production_paths = vec!["/srv/shop/uploads".into()];
    check(preview, Client::Laptop, Err("can't be uploaded to this environment"));
}

#[test]
fn reader_of_a_parent_directory_gets_the_volume_that_is_written_below_it() {
    for (parent, kind) in [("conf", Content), ("missing", Data)] {
        let volumes = format!("./{parent}:/x:ro, ./{parent}/new:/y");
        let source = check(project(&volumes, ""), Client::Laptop, Ok(kind)).source;
        let lines = source.lines().filter_map(|line| line.trim().strip_prefix("volume "));
        let names: Vec<_> = lines.filter_map(|line| line.split(' ').next()).collect();
        assert!(matches!(names[..], [read, written] if read == written), "{source}");
        assert_eq!(source.contains("/x/new"), kind == Content, "{source}");
    }
    check(project("./large:/x:ro, ./large/new:/y", ""), Client::Laptop, Err("mount point"));
}

#[test]
fn ro_alone_does_not_upload_a_path_that_production_writes() {
    for (volumes, expected) in [
        ("./uploads:/x:ro", Err("production's live data")),
        (".:/x:ro", Err("production's live data")),
        ("./conf:/x:ro", Ok(Content)),
        (&declared("./uploads", "content"), Ok(Content)),
    ] {
        let mut staging = project(volumes, "");
        staging.request.production_paths = vec!["/srv/shop/uploads".into(), "/srv/shop/conf".into()];
        staging.request.production_data = vec!["/srv/shop/uploads".into()];
        check(staging, Client::Laptop, expected);
    }
}

#[test]
fn refused_mount_does_not_stop_a_build() {
    let mut project = project(".:/x", "build: .");
    project.request.skips_mounts = true;
    let conversion = project.convert(false).unwrap();
    assert_eq!((conversion.findings().has_errors(), conversion.builds.len()), (false, 1));
}

#[test]
fn new_mount_of_a_laptop_gets_the_data_that_another_mount_has_on_the_node() {
    for (added, expected) in [
        ("./conf/new:/y", r#"mount "/root/shop/conf/new" path="/y""#),
        ("./conf/new/a:/y:ro", r#"mount "/root/shop/conf/new/a" path="/y""#),
        ("./conf:/y:ro", r#"mount "/root/shop/conf/new" path="/y/new""#),
    ] {
        let project = mounted_from_node(project(&format!("./conf/new:/x, {added}"), ""), "conf/new");
        let source = check(project, Client::Laptop, Ok(Host)).source;
        assert!(source.contains(expected) && !source.contains("local-"), "{source}");
    }
}

#[test]
fn host_path_shows_the_volume_of_a_directory_below_it() {
    let data = declared("./conf/new", "data").replace("/x", "/y");
    let restored = json!({"volumes": ["dir-conf-new"]});
    for project in [
        project(&format!("./conf:/x:ro, {data}"), ""),
        project(&format!("./conf:/x, {data}"), ""),
        project("./conf:/x:ro, ./conf/new:/y", "").deployed(&restored),
    ] {
        let source = check(project, Client::Node, Ok(Host)).source;
        let mut volumes = source.lines().filter(|line| line.trim().starts_with("volume "));
        assert!(volumes.any(|line| line.contains("-conf-new") && line.contains("/x/new")), "{source}");
    }
}

#[test]
fn directory_above_a_deployed_volume_gets_that_volume_below_it() {
    let db = "db: {image: db, volumes: ['./data/db:/db']}";
    let convert = |services: &str, state: &serde_json::Value| {
        let project = Project::new(&format!("services: {{{services}}}")).file("data/db/rows", "laptop");
        project.file("data/notes", "text").deployed(state).convert(false).unwrap()
    };
    let volume = convert(db, &json!({})).seeds.remove(0).volume;

    let backup = "backup: {image: backup, volumes: ['./data:/all']}";
    for services in [format!("{db}, {backup}"), backup.to_owned()] {
        let source = convert(&services, &json!({"volumes": [volume]})).source;
        assert!(source.contains(&format!("volume \"{volume}\" path=\"/all/db\"")), "{source}");
    }
    assert!(!convert(&format!("{db}, {backup}"), &json!({})).source.contains("/all/db"));
}
