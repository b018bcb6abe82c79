//! Tests that files become the model that docker-compose 5.5 makes of them.

use serde_json::json;

use super::Project;

const ENVIRONMENT: &str = "/services/web/environment";

#[test]
fn scalars_are_the_texts_that_compose_makes_of_them() {
    for (written, text) in [
        ("0440", "288"),
        ("1.50", "1.5"),
        ("1e3", "1000"),
        ("True", "true"),
        ("0x1f", "31"),
        ("1_000", "1000"),
        ("+5", "5"),
        ("089", "89"),
        (".5", "0.5"),
        ("1e21", "1e+21"),
        ("0.00001", "1e-05"),
        ("123456789.5", "1.234567895e+08"),
        ("0", "0"),
        ("no", "no"),
        ("22:22", "22:22"),
        ("1.2.3", "1.2.3"),
        ("'0440'", "0440"),
        ("!!str 1.50", "1.50"),
    ] {
        assert_eq!(
            Project::web(&format!("environment:\n  A: {written}")).at(ENVIRONMENT)["A"],
            text,
            "{written}"
        );
    }
}

#[test]
fn variables_are_replaced_by_every_rule() {
    for (written, text) in [
        ("$SET ${SET}x $SETx.", "1 1x ."),
        ("${EMPTY:-a} ${EMPTY-a} ${NONE-a} ${SET:-a}", "a  a 1"),
        ("${EMPTY:+a} ${EMPTY+a} ${NONE+a} ${SET:+a}", " a  a"),
        ("${EMPTY?no}${SET:?no}", "1"),
        ("${NONE:-${NONE:-$SET}}${NONE:-{a}b}", "1{a}b"),
        ("$$SET $ $1", "$$SET $$ $$1"),
        ("$FILE $BOTH $COMPOSE_PROJECT_NAME", "file shell shop"),
    ] {
        let project =
            Project::web(&format!("environment:\n  A: '{written}'")).file(".env", "FILE=file\nBOTH=file");
        let project = project.variable("SET", "1").variable("EMPTY", "").variable("BOTH", "shell");
        assert_eq!(project.at(ENVIRONMENT)["A"], text, "{written}");
    }
}

#[test]
fn env_files_are_read_with_quotes_comments_and_references() {
    let text = "# comment\nexport A = 1 # note\nB=a#b\nC='$A \\' x' # note\nD=\"$A\\n\\$A\\\"\"\nE: yaml\nF=\"two\nlines\"\nSHELL\nNONE\nG=\nOWN=file";
    let project = Project::web(
        "env_file: [a.env, {path: raw.env, format: raw}, {path: none, required: false}]\nenvironment: [OWN=own, SHELL, UNSET]",
    );
    let project = project.file("a.env", text).file("raw.env", "R='$A' # x").variable("SHELL", "sh");
    let expected = json!({
        "A": "1", "B": "a#b", "C": "$$A ' x", "D": "1\n$$A\"", "E": "yaml", "F": "two\nlines", "G": "", "R": "'$$A' # x",
        "SHELL": "sh", "OWN": "own", "UNSET": null,
    });
    assert_eq!(project.at(ENVIRONMENT), expected);
}

#[test]
fn files_are_read_as_editors_save_them() {
    let (compose, env) = (
        "services:\n  web:\n    image: nginx\n    environment:\n      A: |\n        $B\n        ö\n",
        "B=\"b\"\n",
    );
    let utf16 =
        |text: &str| format!("\u{FEFF}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let ways: [fn(&str) -> Vec<u8>; 3] =
        [|text| format!("\u{FEFF}{text}").into(), |text| text.replace('\n', "\r\n").into(), utf16];
    for save in ways {
        let project = Project::new("").file("compose.yaml", save(compose)).file(".env", save(env));
        assert_eq!(project.at(ENVIRONMENT)["A"], "b\nö\n");
    }
}

#[test]
fn short_forms_become_long_ones() {
    for (keys, pointer, long) in [
        ("command: a 'b c' \"d\\\"\" e\\ f #g $$(h i)", "command", json!(["a", "b c", "d\"", "e f"])),
        ("command: 'a \"\" #g $$(h i) 2>&1 x'", "command", json!(["a", "", "#g", "$$(h i)"])),
        ("healthcheck: {test: a b}", "healthcheck/test", json!(["CMD-SHELL", "a b"])),
        ("ports: [80]", "ports", json!([{"target": "80", "protocol": "tcp"}])),
        (
            "ports: ['[::1]:90-91:80-81/UDP']",
            "ports/1",
            json!({"host_ip": "::1", "published": "91", "target": "81", "protocol": "udp"}),
        ),
        ("volumes: ['../a:/a']", "volumes/0/source", json!("/srv/a")),
        (
            "volumes: ['~/a:/a:z,ro']",
            "volumes/0",
            json!({"type": "bind", "source": "/home/ann/a", "target": "/a", "read_only": "true"}),
        ),
        ("extra_hosts: ['a:1.2.3.4', 'b=[::1]']", "extra_hosts", json!(["a=1.2.3.4", "b=::1"])),
        ("mem_limit: 1.5GiB", "mem_limit", json!("1610612736")),
        ("ulimits: {nofile: 5}", "ulimits/nofile", json!({"soft": "5", "hard": "5"})),
        (
            "secrets: [{source: a, mode: 0440}, {source: b, mode: '440'}]",
            "secrets",
            json!([{"source": "a", "mode": "0440"}, {"source": "b", "mode": "0440"}]),
        ),
        ("build: app", "build", json!({"context": "/srv/shop/app"})),
    ] {
        assert_eq!(
            Project::web(keys).variable("HOME", "/home/ann").at(&format!("/services/web/{pointer}")),
            long,
            "{keys}"
        );
    }
}

#[test]
fn anchors_are_merged_below_own_keys_and_earlier_anchors() {
    let project = Project::new(
        "x-a: &a {user: a, image: a}\nx-b: &b {user: b, tty: true}\nservices:\n  web: {image: own, <<: [*a, *b]}",
    );
    assert_eq!(project.at("/services/web"), json!({"image": "own", "user": "a", "tty": "true"}));
}

#[test]
fn override_is_merged_by_the_rule_of_each_key() {
    let base = "command: [a]\nenvironment: [A=1, B=1]\nports: ['80:80']\nvolumes: ['/a:/x', '/b:/y']\ncap_add: [A]\ndns: [a]\nuser: a\ntty: true";
    let over = "services:\n  web:\n    command: b\n    environment: {B: 2}\n    ports: [{target: 80, published: 80}, 81]\n    \
                volumes: ['/c:/x']\n    cap_add: [B, A]\n    dns: !override [b]\n    user: !reset null\n    tty:\n";
    let web = Project::web(base).file("compose.override.yaml", over).at("/services/web");
    assert_eq!((&web["command"], &web["environment"]), (&json!(["b"]), &json!({"A": "1", "B": "2"})));
    assert_eq!(
        (&web["cap_add"], &web["dns"], &web["user"], &web["tty"]),
        (&json!(["A", "B"]), &json!(["b"]), &json!(null), &json!("true"))
    );
    assert_eq!(
        (web["ports"].as_array().unwrap().len(), &web["volumes"][0]["source"], &web["volumes"][1]["source"]),
        (2, &json!("/c"), &json!("/b"))
    );
}

#[test]
fn extended_and_included_files_have_their_own_directories() {
    let main = "include: [db/compose.yaml]\nservices:\n  web: {extends: {file: lib/base.yaml, service: app}, user: own}\n  db: {tty: true}";
    let project = Project::new(main)
        .file(".env", "BOTH=outer")
        .file(
            "lib/base.yaml",
            "services:\n  root: {image: a, volumes: ['./r:/r']}\n  app: {extends: root, user: base}",
        )
        .file("db/compose.yaml", "services:\n  db: {image: $OWN-$BOTH, volumes: ['./d:/d']}")
        .file("db/.env", "OWN=inner\nBOTH=inner");
    let (web, db) = (project.at("/services/web"), project.at("/services/db"));
    assert_eq!(
        (&web["image"], &web["user"], &web["volumes"][0]["source"]),
        (&json!("a"), &json!("own"), &json!("/srv/shop/lib/r"))
    );
    assert_eq!(
        (&db["image"], &db["tty"], &db["volumes"][0]["source"]),
        (&json!("inner-outer"), &json!("true"), &json!("/srv/shop/db/d"))
    );
}

#[test]
fn profiles_and_names_select_services_and_the_others_are_kept() {
    let file = "services:\n  web: {image: a, depends_on: {app_db: {}, debug: {required: false}}}\n  app_db: {image: a}\n  \
                cron: {image: a}\n  debug: {image: a, profiles: [dev]}";
    for (services, profiles, kept) in [
        (&[][..], "", "debug"),
        (&[], "other,dev", ""),
        (&["web"], "", "cron debug"),
        (&["app-db"], "", "cron debug web"),
        (&["debug"], "", "app-db cron web"),
    ] {
        let mut project = Project::new(file).variable("COMPOSE_PROFILES", profiles);
        project.request.services = services.iter().map(ToString::to_string).collect();
        let names: Vec<String> = project.config().kept.iter().map(ToString::to_string).collect();
        assert_eq!(names.join(" "), kept, "{services:?} {profiles}");
    }
}

#[test]
fn files_are_found_above_and_by_the_variable_and_name_the_project() {
    let name = |project: &Project| project.model().project().unwrap().to_string();
    let mut project = Project::web("")
        .file("docker-compose.yml", "name: older")
        .file("/My App_2.x/other.yml", "services: {}");
    project.request.working_directory = "/srv/shop/src/deep".into();
    assert_eq!(name(&project), "shop");
    project = project.file("src/deep/.env", "COMPOSE_FILE=/My App_2.x/other.yml");
    assert_eq!(name(&project), "myapp-2x");
    project.request.files = vec!["../../docker-compose.yml".into()];
    assert_eq!(name(&project), "older");
    project = project.variable("COMPOSE_PROJECT_NAME", "by_shell");
    assert_eq!(name(&project), "by-shell");
    project.request.project = Some("asked".to_owned());
    assert_eq!(name(&project), "asked");
}

#[test]
fn format_is_known_by_the_first_line() {
    for (text, is_compose) in [
        ("services:", true),
        ("\n# x", true),
        ("---", true),
        ("{\"a\"", true),
        ("name: x", true),
        ("project \"a:\"", false),
        ("// a:", false),
        ("", false),
    ] {
        assert_eq!(crate::is_compose(text), is_compose, "{text}");
    }
}
