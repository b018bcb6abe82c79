//! Writes the values of constants into docs/reference/limits.md.
//!
//! A number there is followed by `<!--NAME-->`, or `<!--file::NAME-->` if several files have such a constant, and then by its unit.
//! The constants are read from the source, because most are private to their crates.

use std::fs;
use std::path::Path;

use super::tree::Tree;

const PAGE: &str = "docs/reference/limits.md";

/// Sizes are in bytes, and durations in milliseconds.
const UNITS: [(&str, u64); 7] = [
    (" KiB", 1 << 10),
    (" MiB", 1 << 20),
    (" GiB", 1 << 30),
    (" cores", 1000),
    (" hours", 3_600_000),
    (" days", 86_400_000),
    (" years", 8766 * 3_600_000),
];
const DURATIONS: [(&str, u64); 3] = [("from_millis(", 1), ("from_secs(", 1000), ("from_hours(", 3_600_000)];

fn constant(tree: &Tree, path: &str) -> u64 {
    let (stem, name) = path.split_once("::").unwrap_or(("", path));
    let head = format!("const {name}:");
    let files = tree.sources().filter(|file| !file.is_test && (stem.is_empty() || file.stem() == stem));
    let found: Vec<&str> =
        files.filter_map(|file| file.text.split_once(&head)?.1.split(['=', ';']).nth(1)).collect();
    assert_eq!(found.len(), 1, "{PAGE} names {path}, which must be one constant");
    evaluate(tree, found[0])
}

/// Knows numbers, constants, durations and three operators. Anything else is taken for a missing constant.
fn evaluate(tree: &Tree, expression: &str) -> u64 {
    let value = |part| evaluate(tree, part);
    let expression = expression.trim();
    for (call, millis) in DURATIONS {
        if let Some((_, argument)) = expression.split_once(call) {
            return value(argument.trim_end_matches(')')) * millis;
        }
    }
    if let Some((left, right)) = expression.split_once("<<") {
        value(left) << value(right)
    } else if let Some((left, right)) = expression.split_once('*') {
        value(left) * value(right)
    } else if let Some((left, right)) = expression.rsplit_once('/') {
        value(left) / value(right)
    } else {
        expression.replace('_', "").parse().unwrap_or_else(|_| constant(tree, expression))
    }
}

fn with_commas(number: u64) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", with_commas(number / 1000), number % 1000)
    }
}

fn with_values(tree: &Tree) -> String {
    let mut parts = tree.text(PAGE).unwrap().split("<!--");
    let mut page = parts.next().unwrap().to_owned();
    for part in parts {
        let (name, rest) = part.split_once("-->").unwrap();
        let unit = UNITS.iter().find(|(unit, _)| rest.starts_with(unit)).map_or(1, |(_, size)| *size);
        let value = constant(tree, name);
        assert!(value.is_multiple_of(unit), "{name} needs a smaller unit in {PAGE}");
        page.truncate(page.trim_end_matches(|c: char| c.is_ascii_digit() || c == ',').len());
        page.extend([&with_commas(value / unit), "<!--", part]);
    }
    page
}

#[test]
fn outdated_value_is_replaced() {
    let tree = Tree::of(&[
        (PAGE, "| 1,000<!--HALF--> KiB |"),
        ("src/a.rs", "const ALL: u64 = 4 << 20;\nconst HALF: u64 = ALL / 2;"),
    ]);
    assert_eq!(with_values(&tree), "| 2,048<!--HALF--> KiB |");
}

#[test]
fn limits_page_has_the_values_of_the_constants() {
    let wanted = with_values(Tree::real());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE), wanted).unwrap();
    } else {
        assert!(Tree::real().text(PAGE) == Some(&wanted), "UPDATE_GOLDEN=1 writes the values into {PAGE}");
    }
}
