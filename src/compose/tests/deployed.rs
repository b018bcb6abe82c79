//! Tests that a conversion keeps the volumes, mounts and secrets of a deployed project.

use serde_json::json;

use super::Project;

#[test]
fn name_identifies_a_volume_and_existing_volumes_stay_attached() {
    let web = json!({"web": {"volumes": {"/data": "data"}, "mounts": {}, "secret_variables": {}}});
    let origin = |volumes| json!({"name": "shop", "directory": "/", "services": [], "volumes": volumes});
    let fresh = json!({});
    let released = json!({"volumes": ["data"], "services": web});
    let unnamed = json!({"volumes": ["data"], "origin": origin(json!({}))});
    let recorded = json!({"volumes": ["data"], "services": web, "origin": origin(json!({"keepme": "data"}))});
    for (state, key, name, expected) in [
        (&fresh, "data", "keepme", "keepme"),
        (&released, "data", "keepme", "data"),
        (&released, "renamed", "keepme", "data"),
        (&unnamed, "renamed", "shop_data", "data"),
        (&recorded, "renamed", "keepme", "data"),
        (&recorded, "data", "other", "other"),
        (&recorded, "data", "data", "v1-data"),
    ] {
        let file = format!(
            "services: {{web: {{image: a, volumes: ['{key}:/data']}}}}\nvolumes: {{{key}: {{name: {name}}}}}"
        );
        let project = Project::new(&file).deployed(state);
        assert!(
            project.config().source.contains(&format!("volume \"{expected}\"")),
            "{key}, {name}, {state}"
        );
        assert_eq!(project.model().origin().volumes[name].as_str(), expected);
    }
}

#[test]
fn remote_client_keeps_the_directory_that_was_mounted_from_the_node() {
    let state = json!({"services": {"web": {"volumes": {}, "mounts": {"/data": "/root/app/uploads"}, "secret_variables": {}}}});
    let kept = Project::web("volumes: ['./uploads:/data']").deployed(&state).convert(false).unwrap();
    assert!(
        !kept.findings().has_errors() && kept.source.contains("mount \"/root/app/uploads\""),
        "{}",
        kept.source
    );
    let other = Project::web("volumes: ['./other:/data']").deployed(&state).convert(false).unwrap();
    assert!(!other.source.contains("mount \""), "{}", other.source);
}

#[test]
fn client_directory_becomes_a_volume_that_is_seeded_once_and_stays_on_the_node() {
    let project =
        || Project::web("volumes: ['./data:/data', './data/logs:/logs:ro']").file("data/logs/old", "x");
    let first = project().convert(false).unwrap();
    let seeds: Vec<_> = first.seeds.iter().map(|seed| (seed.volume.as_str(), seed.source.to_str())).collect();
    assert_eq!(seeds, [("local-data-d872e2", Some("/srv/shop/data"))]);
    assert!(
        first.source.contains(r#"volume "local-data-d872e2" path="/logs" subpath="logs""#),
        "{}",
        first.source
    );

    let state = json!({"volumes": ["local-data-d872e2"]});
    for is_on_node in [false, true] {
        let later = project().deployed(&state).convert(is_on_node).unwrap();
        assert_eq!((&later.source, later.seeds.len()), (&first.source, 0));
    }
    assert!(Project::web("volumes: ['..:/above']").findings().has_errors());
}

#[test]
fn large_directory_is_uploaded_again_after_a_deploy_that_lacked_it() {
    let project = || Project::web("volumes: ['./data:/site:ro']");
    assert!(project().convert(false).unwrap().source.contains("local-data-d872e2"));
    let later =
        project().file("data/x", vec![0; 2 << 20]).deployed(&json!({"volumes": ["local-data-d872e2"]}));
    for is_on_node in [false, true] {
        assert_eq!(later.convert(is_on_node).unwrap().large_files.len(), 1);
    }
}

#[test]
fn node_uploads_the_files_of_a_service_whose_volume_is_on_another_node() {
    for (elsewhere, uploads) in [(json!([]), 0), (json!(["data"]), 2)] {
        let project = Project::web("volumes: ['data:/data', './app.ini:/app.ini', './large:/large:ro']")
            .file("compose.override.yaml", "volumes: {data: {}}")
            .file("app.ini", "text")
            .file("large/x", vec![0; 2 << 20])
            .deployed(&json!({"volumes": ["data"], "volumes_elsewhere": elsewhere}));
        let source = project.config().source;
        assert_eq!(source.matches(" from=").count(), uploads, "{source}");
    }
}

#[test]
fn text_file_of_a_client_is_kept_in_a_volume_if_its_mount_says_rw() {
    let project = Project::web("volumes: ['./users:/users:rw']").file("users", "admin");
    let conversion = project.convert(false).unwrap();
    assert!(conversion.source.contains("volume \"file-users-"), "{}", conversion.source);
    assert!(conversion.findings().diagnostics.to_string().contains("copied only once"));
}

#[test]
fn hook_keeps_shell_variables_and_refuses_a_password() {
    let hook = |word: &str| {
        Project::web(&format!("post_start: [{{command: [login, '{word}']}}]"))
            .variable("DB_PASSWORD", "hunter2")
    };
    assert!(hook("$${DB_PASSWORD}").config().source.contains(r#"post-start "login" "${DB_PASSWORD}""#));
    let leaking = hook("$DB_PASSWORD").convert(true).unwrap();
    assert!(leaking.findings().has_errors() && !leaking.source.contains("hunter2"), "{}", leaking.source);
}

#[test]
fn hook_can_empty_a_variable() {
    let source = Project::web("pre_stop: [{command: flush, environment: [PROXY=]}]").config().source;
    assert!(source.contains("PROXY \"\"") || source.contains("PROXY=\"\""), "{source}");
}

#[test]
fn clone_without_env_file_gives_the_same_config_and_changes_no_secret() {
    for (keys, top) in [
        ("environment: [DB_PASSWORD]", ""),
        (
            "environment: {A: '${DB_PASSWORD:?}', B: '${DB_PASSWORD:-default}', C: 'db://a:$DB_PASSWORD@db'}",
            "",
        ),
        ("command: serve -p$DB_PASSWORD", ""),
        ("env_file: app.env", ""),
        ("env_file: [{path: .env, required: false}]", ""),
        ("secrets: [a]", "secrets: {a: {environment: DB_PASSWORD}}"),
        ("configs: [a]", "configs: {a: {content: 'x $DB_PASSWORD'}}"),
    ] {
        let clone =
            || Project::web(keys).file("compose.override.yaml", top).file("app.env", "A=-p$DB_PASSWORD");
        let first = clone().file(".env", "DB_PASSWORD=hunter2").config();
        let web = json!({"volumes": {}, "mounts": {}, "secret_variables": {"DB_PASSWORD": "DB_PASSWORD"}});
        let state = json!({"secrets": first.secrets.keys().collect::<Vec<_>>(), "services": {"web": web}});
        let second = clone().deployed(&state).config();
        assert_eq!(second.source, first.source, "{keys}");
        assert!(second.secrets.is_empty(), "{keys}");
    }
    let misplaced = Project::web("user: $DB_PASSWORD").deployed(&json!({"secrets": ["DB_PASSWORD"]}));
    assert!(misplaced.findings().has_errors());
}

#[test]
fn deployed_service_keeps_the_strict_lifecycle_until_the_file_asks() {
    let strict = json!({"strict": ["web"]});
    for (state, top, follows_docker) in [
        (&json!({}), "", true),
        (&json!({"strict": ["db"]}), "", true),
        (&json!({}), "x-mill: {lifecycle: strict}", false),
        (&json!({"lacks_private_mode": true}), "", false),
        (&strict, "", false),
        (&strict, "x-mill: {lifecycle: docker}", true),
    ] {
        let web = "{image: a, restart: 'on-failure:2', depends_on: [db], healthcheck: {test: 'true'}}";
        let source = Project::new(&format!("{top}\nservices: {{db: {{image: a}}, web: {web}}}"))
            .deployed(state)
            .config()
            .source;
        let web = source.split_once("service \"web\"").unwrap().1;
        for line in ["lifecycle \"docker\"", "until=\"started\"", "no-traffic", "max-restarts 2"] {
            assert_eq!(web.contains(line), follows_docker, "{line} with {state} and {top}");
        }
    }
}

#[test]
fn own_volumes_are_those_of_the_active_services_without_external_ones() {
    let mut project = Project::new(
        "services:
  db: {image: a, volumes: ['data:/a', 'media:/b', './files:/c']}
  tool: {image: a, profiles: [tools], volumes: ['reports:/a']}
volumes: {data: , reports: , unused: , media: {external: true}}",
    )
    .deployed(&json!({"anonymous_volumes": {"of-db": "db", "of-tool": "tool"}}));
    assert_eq!(json!(project.model().own_volumes()), json!(["data", "of-db"]));
    assert_eq!(json!(project.model().origin().own_volumes), json!(["data"]));
    project.request.profiles = vec!["tools".to_owned()];
    assert_eq!(json!(project.model().own_volumes()), json!(["data", "of-db", "of-tool", "reports"]));
}

#[test]
fn missing_source_is_not_created_if_the_file_forbids_it() {
    for (source, creates, directories, is_refused) in
        [("./data", true, 1, false), ("./data", false, 0, true), ("/mnt/data", false, 0, false)]
    {
        let mount =
            format!("{{type: bind, source: {source}, target: /data, bind: {{create_host_path: {creates}}}}}");
        let conversion = Project::web(&format!("volumes: [{mount}]")).convert(true).unwrap();
        assert_eq!(conversion.missing_directories.len(), directories, "{mount}");
        assert_eq!(conversion.findings().has_errors(), is_refused, "{mount}");
    }
}
