//! Tests the comparison of a project's files with its containers. Scenarios run adoptions against a real Docker.

use mill_local::docker::{Container, Image, Volume};
use serde_json::json;

use super::differences;
use super::docker_project::RunningProject;
use super::journal::{Journal, Stage};
use super::storage::StoragePlan;
use crate::invocation::Invocation;

const FILE: &str = "name: shop
services:
  db:
    image: postgres
    command: serve --password tulip
    environment: {HASH: $$2a, PASSWORD: tulip}
    ports: ['127.0.0.1:5432:5432']
    volumes: ['db_data:/data', '/srv/dumps:/dumps']
  reports: {image: reports, profiles: [monthly], volumes: ['reports:/reports']}
volumes: {db_data: {}, reports: {}}
";

fn docker() -> RunningProject {
    let anonymous = "ab".repeat(32);
    let mount = |name: &str, path| json!({"Type": "volume", "Name": name, "Source": "", "Destination": path, "RW": true});
    let container: Container = serde_json::from_value(json!({
        "Id": "1", "Name": "/shop-db-1", "Image": "image", "Created": "",
        "State": {"Running": true, "Paused": false, "StartedAt": ""},
        "Config": {
            "Env": ["HASH=$2a", "PASSWORD=tulip"],
            "Cmd": ["serve", "--password", "tulip"],
            "Labels": {"com.docker.compose.service": "db"},
        },
        "HostConfig": {
            "RestartPolicy": {"Name": "", "MaximumRetryCount": 0},
            "AutoRemove": false,
            "PortBindings": {"5432/tcp": [{"HostIp": "127.0.0.1", "HostPort": "5432"}]},
        },
        "Mounts": [
            mount("shop_db_data", "/data"),
            mount(&anonymous, "/wal"),
            {"Type": "bind", "Source": "/srv/dumps", "Destination": "/dumps", "RW": true},
        ],
        "NetworkSettings": {"Networks": {"shop_default": {}}},
    }))
    .unwrap();

    let mut docker = RunningProject { containers: vec![container], ..RunningProject::default() };
    docker.files.name = "shop".to_owned();
    docker.images.insert("image".to_owned(), Image::default());
    for name in ["shop_db_data", "shop_reports", "shop_old", "blog_reports", &anonymous] {
        let labels = name.split_once('_').map(
            |(project, key)| json!({"com.docker.compose.project": project, "com.docker.compose.volume": key}),
        );
        let volume: Volume = serde_json::from_value(
            json!({"Name": name, "Driver": "local", "Mountpoint": "", "Labels": labels}),
        )
        .unwrap();
        docker.volumes.insert(name.to_owned(), volume);
    }
    docker
}

/// Returns the plan for the volumes, with all obstacles.
fn compare(file: &str, docker: &RunningProject) -> StoragePlan {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("compose.yaml"), file).unwrap();
    let (_, parsed, project) =
        crate::config_file::ComposeFiles::here(&Invocation::in_directory(directory.path()))
            .prepare(true)
            .unwrap();
    let mut plan = StoragePlan::make(docker, &project, &parsed.spec);
    plan.obstacles.extend(differences::find(docker, &project.model, &parsed.spec));
    plan
}

#[test]
fn named_anonymous_and_idle_volumes_are_copied() {
    let plan = compare(FILE, &docker());
    assert_eq!(plan.obstacles, [""; 0]);
    let copies: Vec<String> =
        plan.copies.iter().map(|(name, copy)| format!("{:.12} {name}", copy.docker_name)).collect();
    assert_eq!(copies, ["abababababab anon-db-ababab", "shop_db_data db-data", "shop_reports reports"]);
    assert_eq!(plan.unused, ["shop_old"]);
}

#[test]
fn files_that_differ_from_the_container_are_an_obstacle() {
    for (old, new, expected) in [
        ("PASSWORD: tulip", "PASSWORD: '${UNSET:-}'", "different values of PASSWORD"),
        ("PASSWORD: tulip", "", "different values of PASSWORD"),
        ("--password tulip", "--password ${UNSET:-}", "a different `command`"),
        ("127.0.0.1:", "", "publish port 5432"),
        ("'db_data:/data', ", "", "mounts shop_db_data at /data"),
        ("/srv/dumps", "/root/dumps", "mounts /srv/dumps at /dumps"),
        ("'db_data:/data'", "'db_data:/data', '/etc:/host'", "the mount at /host"),
        ("  db:", "  postgres:", "its service isn't in the files"),
    ] {
        let obstacles = compare(&FILE.replace(old, new), &docker()).obstacles.join("\n");
        assert!(obstacles.contains(expected) && !obstacles.contains("tulip"), "{new}: {obstacles}");
    }
}

#[test]
fn other_container_with_the_same_volume_or_network_is_an_obstacle() {
    let mut docker = docker();
    docker.others = docker.containers.clone();
    let obstacles = compare(FILE, &docker).obstacles.join("\n");
    assert!(
        obstacles.contains("the volume shop_db_data") && obstacles.contains("the network shop_default"),
        "{obstacles}"
    );
}

#[test]
fn stored_journal_gives_the_way_back() {
    let journal: Journal = serde_json::from_str(include_str!("golden/journal.json")).unwrap();
    assert_eq!(journal.stage, Stage::Switching);
    assert_eq!(
        journal.docker_commands(),
        ["docker update --restart=on-failure:3 shop-db-1", "docker start shop-db-1"]
    );
}
