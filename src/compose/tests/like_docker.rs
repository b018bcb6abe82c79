//! Tests the results that scripts expect from Docker Compose.

use serde_json::json;

use super::Project;
use crate::{BuildPolicy, Purpose};

#[test]
fn document_has_types_and_defaults_and_reads_back() {
    let project = Project::web("ports: ['8080:80']\ninit: yes\nenvironment: {N: 1, PRICE: $$5}");
    let text = serde_json::to_string(&project.model().document()).unwrap();
    let expected = concat!(
        r#"{"name":"shop","services":{"web":{"environment":{"N":"1","PRICE":"$$5"},"image":"nginx","init":true,"#,
        r#""networks":{"default":null},"ports":[{"mode":"ingress","target":80,"published":"8080","protocol":"tcp"}]}},"#,
        r#""networks":{"default":{"name":"shop_default"}}}"#
    );
    assert_eq!(text, expected);
    assert_eq!(serde_json::to_string(&Project::new(&text).model().document()).unwrap(), expected);
}

#[test]
fn uninterpolated_project_keeps_its_variables_and_needs_none() {
    let mut project = Project::web("ports: ['${A:-1}:80', '${B:?}:81']\nenv_file: missing.env");
    project.request.purpose = Purpose::PrintUninterpolated;
    assert_eq!(project.at("/services/web/ports"), json!(["${A:-1}:80", "${B:?}:81"]));

    let model = project.model();
    assert!(model.variable_uses()["A"].default == "1" && model.variable_uses()["B"].is_required);
}

#[test]
fn every_hook_is_kept() {
    let project = Project::web("post_start: [{command: one}, {command: two}]");
    assert_eq!(project.at("/services/web/post_start"), json!([{"command": ["one"]}, {"command": ["two"]}]));
}

#[test]
fn buildable_image_is_the_one_that_was_pulled_or_built_last() {
    let built = json!({"built": ["web"], "images": {"web": "mill.local/shop/web"}});
    let pulled = json!({"built": ["web"], "images": {"web": "r.test/web:v1"}});
    for (policy, context, state, is_built) in [
        (BuildPolicy::Current, ".", &pulled, true),
        (BuildPolicy::Missing, ".", &pulled, false),
        (BuildPolicy::Missing, ".", &json!({}), true),
        (BuildPolicy::Missing, "absent", &json!({}), false),
        (BuildPolicy::Never, ".", &json!({}), false),
        (BuildPolicy::Never, "absent", &built, true),
    ] {
        let compose = format!("services: {{web: {{image: 'r.test/web:v1', build: {context}}}}}");
        let mut project = Project::new(&compose).file("Dockerfile", "").deployed(state);
        project.request.builds = policy;
        assert_eq!(project.config().builds.len(), usize::from(is_built), "{policy:?} {context} {state}");
    }
}

#[test]
fn pull_policy_and_command_decide_between_a_build_and_a_pull() {
    let new = json!({});
    let built = json!({"built": ["web"], "images": {"web": "mill.local/shop/web"}});
    for (written, policy, state, is_pullable, expected) in [
        ("build", BuildPolicy::Missing, &built, true, "current build"),
        ("build", BuildPolicy::Never, &built, true, "last build"),
        ("never", BuildPolicy::Missing, &built, true, "last build"),
        ("missing", BuildPolicy::Missing, &new, true, "pull"),
        ("missing", BuildPolicy::Missing, &new, false, "last build"),
        ("missing", BuildPolicy::Missing, &built, true, "last build"),
        ("always", BuildPolicy::Missing, &built, true, "pull"),
        ("always", BuildPolicy::Current, &built, false, "current build"),
        ("always", BuildPolicy::Never, &new, false, "pull"),
        ("always", BuildPolicy::Always, &new, true, "current build"),
        ("build", BuildPolicy::PullFirst, &built, true, "pull"),
    ] {
        let compose =
            format!("services: {{web: {{image: 'r.test/web:v1', build: ., pull_policy: {written}}}}}");
        let mut project = Project::new(&compose).file("Dockerfile", "").deployed(state);
        project.request.builds = policy;
        if !is_pullable {
            project.request.unpullable.insert("web".parse().unwrap());
        }
        let found = match project.config().builds.first() {
            Some(build) if build.follows_sources => "current build",
            Some(_) => "last build",
            None => "pull",
        };
        assert_eq!(found, expected, "{written} {policy:?} {state} {is_pullable}");
    }
}

#[test]
fn bare_name_of_a_build_is_never_pulled() {
    let mut project = Project::web("build: absent");
    project.request.builds = BuildPolicy::Never;
    assert_eq!(project.at("/services/web/pull_policy"), "never");
}

#[test]
fn variables_choose_the_env_files() {
    let project = || {
        Project::web("user: ${WHO:-none}").file(".env", "WHO=default").file("a", "WHO=a").file("b", "WHO=b")
    };
    assert_eq!(project().variable("COMPOSE_ENV_FILES", "a,b").at("/services/web/user"), "b");
    assert_eq!(project().variable("COMPOSE_DISABLE_ENV_FILE", "1").at("/services/web/user"), "none");
}

#[test]
fn included_project_has_its_own_variables() {
    let included = "services: {db: {image: db, environment: [MODE], secrets: [key]}}\nsecrets: {key: {environment: VALUE}}";
    let project = Project::new("include: [db/compose.yaml]")
        .file("db/compose.yaml", included)
        .file("db/.env", "MODE=fast\nVALUE=tulip");
    assert_eq!(project.at("/services/db/environment/MODE"), "fast");
    assert_eq!(project.config().secrets.values().next().unwrap().value.expose(), b"tulip");
}
