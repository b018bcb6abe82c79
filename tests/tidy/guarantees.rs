//! Checks that docs/reference/guarantees.md names the tests of each promise, as tests/promises.txt lists them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const LABEL: &str = "Tests:";

/// Links to the files with tests of each promise, in the order of the list.
fn links(promises: &str) -> BTreeMap<&str, Vec<String>> {
    let mut links: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for line in promises.lines().filter(|line| !line.starts_with('#')) {
        if let [promise, path, _] = line.split_whitespace().collect::<Vec<_>>().as_slice() {
            let link = format!("[{path}](../../{path})");
            let known = links.entry(promise).or_default();
            if !known.contains(&link) {
                known.push(link);
            }
        }
    }
    links
}

/// The page with the tests of each promise in the place of those that it has.
fn with_tests(page: &str, promises: &str) -> String {
    let links = links(promises);
    let mut promise = "";
    let mut text = String::new();
    for line in page.lines() {
        if let Some((_, number)) = line.strip_prefix("## ").and_then(|title| title.rsplit_once('(')) {
            promise = number.trim_end_matches(')');
        }
        match line.starts_with(LABEL) {
            true => text.push_str(&format!("{LABEL} {}", links.get(promise).unwrap_or(&vec![]).join(", "))),
            false => text.push_str(line),
        }
        text.push('\n');
    }
    text
}

#[test]
fn guarantees_name_the_tests_that_hold_them() {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let page = top.join("docs/reference/guarantees.md");
    let (text, promises) =
        (fs::read_to_string(&page).unwrap(), fs::read_to_string(top.join("tests/promises.txt")).unwrap());
    let wanted = with_tests(&text, &promises);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&page, &wanted).unwrap();
    } else {
        assert!(
            text == wanted,
            "UPDATE_GOLDEN=1 writes the tests of each promise into docs/reference/guarantees.md"
        );
    }
    assert!((1..=13).all(|number| wanted.contains(&format!("(P{number})"))), "a promise is missing");
    assert!(!wanted.lines().any(|line| line.trim_end() == LABEL), "a promise has no test");
}
