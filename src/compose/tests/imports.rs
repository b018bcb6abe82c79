//! Tests the import of variables.

use std::path::Path;

use proptest::prelude::*;

use super::Project;
use crate::{Findings, Variables, quote_value, read_variables};

fn import(text: &str) -> Result<(Variables, Findings), Findings> {
    let project = Project::new("").file(".env", text).variable("USER", "root");
    read_variables(&project.request, Path::new(".env"), &project)
}

#[test]
fn value_that_would_lose_text_is_refused_by_its_line_and_not_shown() {
    for line in ["A=abc$hunter2", "A=\"$2b$12$hunter2\"", "A='x'hunter2", "hunter2", "# x\rA=hunter2"] {
        let findings = import(&format!("B=1\n{line}\n")).unwrap_err();
        assert_eq!(findings.diagnostics.list[0].place.line, 2, "{line}");
        assert!(!findings.diagnostics.to_string().contains("hunter2"), "{line}");
    }
}

#[test]
fn value_that_differs_from_its_text_has_a_warning() {
    for (text, value, warnings) in [
        ("A='abc$def9 #1'", "abc$def9 #1", 0),
        ("A=5$", "5$", 0),
        ("# saved with CR\rA=1\rB=2\r", "1", 0),
        ("B=db\nA=${B}:5432", "db:5432", 1),
        ("A=abc$USER", "abcroot", 1),
        ("A=pa$$word", "pa$word", 1),
        ("A=abc #1", "abc", 1),
        ("A=1\nA=2", "2", 1),
    ] {
        let (variables, findings) = import(text).unwrap();
        assert_eq!((variables["A"].as_str(), findings.diagnostics.list.len()), (value, warnings), "{text}");
    }
}

proptest! {
    #[test]
    fn shown_value_is_imported_unchanged(value in "[anu1{}$#='\"\\\\ \t\r\n\u{1b}\u{a0}\u{2028}é]{0,12}") {
        let (variables, findings) = import(&format!("A={}\nB=1\n", quote_value(&value))).unwrap();
        prop_assert_eq!(&variables["A"], &value);
        prop_assert!(findings.diagnostics.list.is_empty());
    }
}
