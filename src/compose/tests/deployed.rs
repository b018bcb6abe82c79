//! Tests that a conversion keeps the volumes and mounts of a deployed project.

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
    assert!(Project::web("volumes: ['./other:/data']").deployed(&state).findings().has_errors());
}
