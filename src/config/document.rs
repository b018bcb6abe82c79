//! `docs/reference/config.md`: the grammar for its readers, written from what the reader of config files knows itself.
//! `UPDATE_GOLDEN=1 cargo test -p mill-config document` writes it anew.

use std::fmt::Write as _;
use std::path::Path;

use mill_model::limits;

use crate::{Code, Source, parse, reference};

/// Each reference in a text, and what it stands for.
const REFERENCES: [(&str, &str); 9] = [
    ("${alloc.id}", "ID of this alloc (one instance of a service or task), such as `web-7k2f`"),
    ("${alloc.index}", "Index of this replica, starting at 0"),
    ("${node.name}", "Name of the node that runs the container"),
    ("${secret(db.password)}", "Value of a secret"),
    ("${service.db.address}", "`HOST:PORT` of a service's first port"),
    ("${service.db.host}", "Address of a service, without the port"),
    ("${service.db.port}", "Number of a service's first port"),
    ("${service.db.port(admin)}", "Number of a named port"),
    ("${service.accounts/auth.address}", "`HOST:PORT` of the service `auth` in the project `accounts`"),
];

const INTRODUCTION: &str = "# mill.kdl reference

<!-- Generated from src/config: UPDATE_GOLDEN=1 cargo test -p mill-config document. -->

A config file describes the services and tasks of one project. Mill reads `mill.kdl`, unless you name another file with
`-f`. The format is [KDL](https://kdl.dev) version 2, without templates, conditionals or loops. A
[Compose file](compose.md) can use the fields of services and tasks under `x-mill`.

`mill plan` validates the file and previews the deploy. Unknown fields, duplicates, wrong types and missing fields are
errors, and Mill reports all of them at once.
";

const SYNTAX: &str = r#"## Syntax and types

| Type | Examples |
|---|---|
| string | `"in quotes"`. Names, paths and commands are strings too. |
| list of strings | `"migrate" "--to" "latest"`, without brackets or commas |
| integer | `2` |
| number of cores | `2`, `0.5` |
| boolean | `#true`, `#false` |
| duration | `"500ms"`, `"10s"`, `"1m30s"`, `"2h"` |
| size | `"512M"`. `K`, `M`, `G` and `T` are powers of 1024, the same as `Ki`, `Mi`, `Gi` and `Ti`. |
| map | `{ NAME "value" }` or `NAME="value"` |

Comments are written `// to the end of the line` or `/* anywhere */`. `/-` before a field comments out the whole field.

Write a nested field as a property, `health path="/up"`, or in a block, `health { path "/up" }`. Both mean the same.
"#;

const APPLICATIONS: &str = "## Running existing applications

A service needs only an image. Without `cpu` and `memory`, it has a minimal reservation and can use its node's free
resources. Other services reach it by name, on every TCP port that it binds on all addresses.

These defaults differ from Docker's:

| Default | To change it |
|---|---|
| The image's `HEALTHCHECK` isn't used. | `health image=#true` |
| An unhealthy replica is restarted. | `on-failure=\"no-traffic\"` in `health` |
| Each start begins with an empty writable layer. | `keep-writes #true` |
| Processes can't gain privileges. | `no-new-privileges #false` |
";

fn example(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config-examples").join(file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A file that uses a reference.
fn using(reference: &str) -> String {
    let db = "service \"db\" {\n    image \"x\"\n    port 5432\n    port \"admin\" 8080\n}\n";
    format!("{db}service \"web\" {{\n    image \"x\"\n    env {{ VALUE {reference:?} }}\n}}\n")
}

fn is_valid(text: &str) -> bool {
    parse(&Source { file: "mill.kdl", text, default_project: Some("shop") }).is_ok()
}

fn document() -> String {
    let body = body();
    format!("{INTRODUCTION}\n{}\n{body}", table_of_contents(&body))
}

fn table_of_contents(body: &str) -> String {
    let mut text = String::new();
    for line in body.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            let _ = writeln!(text, "- {}", link_to(title));
        } else if let Some(title) = line.strip_prefix("### ") {
            let _ = writeln!(text, "  - {}", link_to(title));
        }
    }
    text
}

fn link_to(title: &str) -> String {
    format!("[{title}](#{})", title.to_lowercase().replace('`', "").replace(' ', "-"))
}

fn body() -> String {
    let mut text = format!("## Example\n\n```kdl\n{}```\n\n", example("hello.kdl"));
    text.push_str("See [`config-examples/`](../../config-examples) for more examples.\n\n");
    let _ = write!(
        text,
        "{SYNTAX}\nA file is limited to {} KiB, and a project to {} services and tasks.\n\n",
        limits::CONFIG_BYTES_MAX >> 10,
        limits::WORKLOADS_PER_PROJECT_MAX,
    );
    let _ = write!(text, "{APPLICATIONS}\n```kdl\n{}```\n\n", example("office.kdl"));
    text.push_str(&reference());
    text.push_str(
        "\n## References\n\nMill expands these references in `env`, `command`, `entrypoint` and `health` when a \
         container starts.\nWrite `$$` for a literal dollar sign. A `$` that isn't followed by `$` or `{` needs no \
         escaping.\n\n| Reference | Value |\n|---|---|\n",
    );
    for (reference, meaning) in REFERENCES {
        assert!(is_valid(&using(reference)), "{reference}");
        let _ = writeln!(text, "| `{reference}` | {meaning} |");
    }
    text.push_str(
        "\n## Error and warning codes\n\nThe code appears in brackets after `error` or `warning`, and as `code` in \
         `mill plan --json`.\nCodes are stable across versions.\n\n| Code | Reason |\n|---|---|\n",
    );
    for code in Code::ALL {
        let _ = writeln!(text, "| `{}` | {} |", code.as_str(), code.reason().replace('|', "\\|"));
    }
    text
}

#[test]
fn the_document_is_what_the_reader_knows() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/config.md");
    let text = document();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    let differs = written.lines().zip(text.lines()).position(|(old, new)| old != new);
    let line = differs.unwrap_or_else(|| written.lines().count().min(text.lines().count())) + 1;
    assert!(
        written == text,
        "docs/reference/config.md differs from line {line} on; `UPDATE_GOLDEN=1 cargo test -p mill-config document` regenerates it"
    );
}

#[test]
fn every_whole_example_in_the_document_parses() {
    let text = document();
    let blocks: Vec<&str> =
        text.split("```kdl\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(is_valid(block), "{block}");
    }
    for value in ["500ms", "10s", "1m30s", "2h"] {
        let file = using("x").replace("port 5432", &format!("stop grace=\"{value}\""));
        assert!(is_valid(&file), "{file}");
    }
    for (health, comment) in
        [("health path=\"/up\"", "// c"), ("health { path \"/up\"; }", "/* c */ /- cpu 1")]
    {
        assert!(
            is_valid(&using("x").replace("port 5432", &format!("port 80\n{health}\n{comment}"))),
            "{health}"
        );
    }
}
