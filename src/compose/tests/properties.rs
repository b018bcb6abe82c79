//! Properties that hold for any file.

use mill_config::Source;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::Project;
use crate::keys::KEYS;

/// Values that mean something to one key or another.
const VALUES: [&str; 24] = [
    "",
    "~",
    "0",
    "-1",
    "1e99",
    "true",
    "a",
    "web",
    "'é:ü'",
    "80:80",
    "1-9:1-9/udp",
    "./a:/b:ro",
    "/",
    "$A",
    "'${'",
    "[]",
    "{}",
    "[a, {a: b}]",
    "[[a]]",
    "!reset a",
    "!override [a]",
    "{source: a, target: /a, path: a}",
    "[CMD]",
    "99999999999999999999h",
];

fn key_with_value() -> impl Strategy<Value = String> {
    let paths = KEYS.iter().flat_map(|key| {
        key.parent.split(' ').flat_map(|parent| key.names.split(' ').map(move |name| (parent, name)))
    });
    let of_services: Vec<_> =
        paths.filter_map(|(parent, name)| Some((parent.strip_prefix("services")?, name))).collect();
    (prop::sample::select(of_services), prop::sample::select(&VALUES[..])).prop_map(
        |((parent, name), value)| {
            parent
                .rsplit('.')
                .filter(|key| !key.is_empty())
                .fold(format!("{name}: {value}"), |inner, key| format!("{key}: {{{inner} }}"))
        },
    )
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(33), failure_persistence: None, ..Config::default() })]

    #[test]
    fn any_keys_give_a_valid_config_or_errors_with_a_way_out(keys in prop::collection::vec(key_with_value(), 1..4)) {
        let project = Project::web(&keys.join("\n"));
        let findings = project.findings();
        prop_assert!(findings.diagnostics.list.iter().all(|complaint| complaint.hint.is_some() && complaint.file.starts_with(|c: char| c != '/')));
        if !findings.has_errors() {
            let text = project.config().source;
            let parsed = mill_config::parse(&Source { file: "", text: &text, default_project: None });
            prop_assert!(parsed.is_ok());
        }
    }

    #[test]
    fn any_value_reaches_the_program_unchanged(value in "[^\\x00]{0,20}|[$\\{\\}\"\\\\\n#/*a]{0,12}") {
        let project = Project::web("environment: {A: $V}\ncommand: [a, $V]\nhostname: h\nx-mill: {task: true}").variable("V", &value);
        let text = project.config().source;
        let spec = mill_config::parse(&Source { file: "", text: &text, default_project: None }).unwrap().spec;
        let container = &spec.tasks[0].container;
        prop_assert_eq!(container.env[0].value.as_text(), Some(value.as_str()));
        prop_assert_eq!(container.command.as_ref().unwrap()[1].as_text(), Some(value.as_str()));
    }

    #[test]
    fn damaged_file_is_read_or_refused(at in 0_usize..2500, length in 0_usize..40, put in "[ -~\n]{0,4}") {
        let mut text = include_str!("../golden/everything.yaml").to_owned();
        text.replace_range(at..at + length, &put);
        // It lacks its other files, so it always has an error.
        prop_assert!(Project::new(&text).findings().has_errors());
    }
}
