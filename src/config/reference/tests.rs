use super::*;
use crate::{Source, parse};

fn accept(text: &str) {
    let source = Source { file: "mill.kdl", text, default_project: Some("shop") };
    let parsed = parse(&source);
    assert!(parsed.is_ok(), "{text}\n{}", parsed.unwrap_err());
}

/// Returns the other fields that the example of a field needs.
fn companions(name: &str) -> &'static str {
    match name {
        "health" | "route" | "listen" => "port \"http\" 80\n",
        "join" | "mtu" | "dns-round-robin" | "dns" | "dns-search" | "dns-options" => "network \"private\"\n",
        _ => "",
    }
}

#[test]
fn every_example_is_accepted_where_it_belongs() {
    let others = "service \"db\" { image \"x\" }\ntask \"migrate\" { image \"x\" }\n";
    for field in SERVICE {
        let image = if field.name == "image" { "" } else { "image \"x\"\n" };
        accept(&format!(
            "{others}service \"web\" {{\n{image}{}{}\n}}",
            companions(field.name),
            field.example
        ));
    }
    for field in TASK {
        let image = if field.name == "image" { "" } else { "image \"x\"\n" };
        accept(&format!("{others}task \"a\" {{\n{image}{}{}\n}}", companions(field.name), field.example));
    }
}

#[test]
fn every_example_of_a_property_is_accepted_as_property_and_as_child() {
    for (owner, start, needs) in [
        ("port", "port 80", ""),
        ("health", "health", "path=\"/h\""),
        ("route", "route \"a.b\"", ""),
        ("listen", "listen 8080", ""),
        ("allow", "allow", ""),
        ("volume", "volume \"v\"", "path=\"/v\" ephemeral=#true"),
        ("secret", "secret \"s\"", "path=\"/s\""),
        ("stop", "stop", ""),
        ("update", "update", ""),
        ("auto-update", "auto-update \"notify\"", ""),
    ] {
        let known = SERVICE.iter().find(|field| field.name == owner).unwrap();
        for field in known.fields {
            let needs: Vec<&str> = match field.name {
                "path" | "tcp" | "exec" | "grpc" | "image" if owner == "health" => vec![],
                "promote-after" => vec!["canary=1"],
                "forward-auth-headers" => vec!["forward-auth=\"http://web:80\""],
                "permanent" => vec!["redirect=\"/new\""],
                "cloud" => vec!["path=\"/v\" size=\"1G\""],
                "size" | "nfs" | "shared" | "backup" | "standby" => vec!["path=\"/v\""],
                _ => needs.split(' ').filter(|need| !need.starts_with(field.name)).collect(),
            };
            let needs = needs.join(" ");
            let port = if owner == "port" { "" } else { "port \"http\" 80\nnetwork \"private\"\n" };
            let child = field.example.replacen('=', " ", usize::from(field.fields.is_empty()));
            if child != field.example {
                accept(&format!(
                    "service \"web\" {{\nimage \"x\"\n{port}{start} {needs} {}\n}}",
                    field.example
                ));
            }
            accept(&format!("service \"web\" {{\nimage \"x\"\n{port}{start} {needs} {{ {child} }}\n}}"));
        }
    }
}

#[test]
fn a_foreign_or_misplaced_name_is_explained() {
    for (name, known, hint) in [
        ("environment", SERVICE, "did you mean `env`?"),
        ("image:", SERVICE, "write `image` without the colon"),
        ("Replica", SERVICE, "did you mean `replicas`?"),
        ("interval", SERVICE, "`interval` belongs in `health`"),
        ("replicas", TASK, "`replicas` belongs in a service"),
        ("timeout", SERVICE, "`timeout` belongs in a task or `health` or `route`"),
        ("services", FILE, "did you mean `service`?"),
        ("mem_limit", SERVICE, "did you mean `memory`?"),
        ("restart_policy", SERVICE, "did you mean `restart`?"),
    ] {
        assert_eq!(suggest(name, known).as_deref(), Some(hint), "{name}");
    }
    assert_eq!(suggest("quux", SERVICE), None);
}

/// Returns every field at any depth, with the name of the field that contains it.
fn all_fields() -> Vec<(Option<&'static str>, &'static Field)> {
    let mut all = vec![];
    let mut rest: Vec<(Option<&'static str>, &'static Field)> =
        FILE.iter().map(|field| (None, field)).collect();
    while let Some((parent, field)) = rest.pop() {
        rest.extend(field.fields.iter().map(|nested| (Some(field.name), nested)));
        all.push((parent, field));
    }
    all
}

#[test]
fn every_field_at_any_depth_is_in_the_section_of_its_parent() {
    let text = reference();
    for (parent, field) in all_fields() {
        let title = match parent {
            None => "Top-level fields".to_owned(),
            Some(_) if OPTIONS.iter().any(|option| option.field == *field) => {
                "Container options of services and tasks".to_owned()
            }
            Some(name) => format!("`{name}`"),
        };
        let below = text.split(&format!("# {title}\n")).nth(1).unwrap_or_default();
        let section = below.lines().take_while(|line| !line.starts_with('#'));
        let mut first_cells = section.filter_map(|line| line.split('|').nth(1));
        let name = format!("`{}`", field.name);
        assert!(first_cells.any(|cell| cell.contains(&name)), "{name} is missing under {title}");
    }
}

/// `x-mill` in a Compose file converts its values by these types.
#[test]
fn the_type_of_a_field_accepts_its_example() {
    for (_, field) in all_fields() {
        let value = field.example.split([' ', '=']).nth(1).unwrap();
        assert_eq!(field.takes_boolean(), value.starts_with('#'), "{}", field.example);
        assert!(field.takes_number() || value.parse::<f64>().is_err(), "{}", field.example);
    }
}

#[test]
fn every_table_row_has_five_cells() {
    let text = reference();
    assert!(text.lines().all(|line| !line.starts_with("| ") || line.matches(" | ").count() == 4), "{text}");
}
