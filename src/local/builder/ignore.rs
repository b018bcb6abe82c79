//! Reads `.dockerignore`, as docs.docker.com/build/concepts/context describes it.
//!
//! A pattern that isn't understood ignores nothing. That costs a build at most, while a file that is wrongly left out would
//! deploy old code.

use globset::{GlobBuilder, GlobMatcher};

#[derive(Debug, Default)]
pub(crate) struct IgnoreRules {
    rules: Vec<Rule>,
    /// A pattern that isn't understood.
    pub(super) unclear: Option<String>,
}

#[derive(Debug)]
struct Rule {
    is_exception: bool,
    names: Vec<Segment>,
}

#[derive(Debug)]
enum Segment {
    AnyDepth,
    Name(GlobMatcher),
}

impl IgnoreRules {
    pub(super) fn read(text: &str) -> Self {
        let mut rules = vec![];
        let mut unclear = None;
        for line in
            text.trim_start_matches('\u{FEFF}').lines().filter(|line| !line.starts_with('#')).map(str::trim)
        {
            let (is_exception, pattern) =
                line.strip_prefix('!').map_or((false, line), |pattern| (true, pattern.trim()));
            match segments(pattern) {
                Some(names) if names.is_empty() => {}
                Some(names) => rules.push(Rule { is_exception, names }),
                None => {
                    unclear = Some(line.to_owned());
                    if is_exception {
                        rules.clear();
                    }
                }
            }
        }
        Self { rules, unclear }
    }

    /// Returns true if the file with these names in its path is left out. The last rule that fits it, or a directory above it, decides.
    pub(crate) fn ignores(&self, path: &[&str]) -> bool {
        self.rules.iter().rev().find(|rule| rule.reach(path).0).is_some_and(|rule| !rule.is_exception)
    }

    /// Returns true if all that is below a directory is left out.
    pub(crate) fn ignores_all_of(&self, path: &[&str]) -> bool {
        let decides = |rule: &&Rule| rule.reach(path).0 || rule.is_exception && rule.reach(path).1;
        self.rules.iter().rev().find(decides).is_some_and(|rule| !rule.is_exception)
    }
}

impl Rule {
    /// Returns whether it fits the path or a directory above it, and whether it may fit something below it.
    fn reach(&self, path: &[&str]) -> (bool, bool) {
        // The numbers of the path's names that the rule's names so far can stand for.
        let (mut counts, mut goes_below) = (vec![0], false);
        for (index, name) in self.names.iter().enumerate() {
            goes_below |= counts.contains(&path.len());
            counts = match (name, counts.first()) {
                (_, None) => vec![],
                (Segment::AnyDepth, Some(least)) => {
                    (least + usize::from(index + 1 == self.names.len())..=path.len()).collect()
                }
                (Segment::Name(glob), _) => counts
                    .iter()
                    .filter(|count| path.get(**count).is_some_and(|own| glob.is_match(own)))
                    .map(|count| count + 1)
                    .collect(),
            };
        }
        (!counts.is_empty(), goes_below)
    }
}

/// Splits a pattern at `/`. `None` if Docker's meaning of it is unclear.
fn segments(pattern: &str) -> Option<Vec<Segment>> {
    let mut segments = vec![];
    for mut name in pattern.split('/').filter(|name| !["", "."].contains(name)) {
        // Docker reads `**.log` as any path that ends so.
        if name == pattern
            && name
                .strip_prefix("**")
                .is_some_and(|end| !end.is_empty() && !end.contains(['*', '?', '[', '\\']))
        {
            segments.push(Segment::AnyDepth);
            name = name.strip_prefix('*')?;
        }
        if name == "**" {
            segments.push(Segment::AnyDepth);
            continue;
        }
        // globset gives braces and `[!` a meaning that they don't have in Docker. On Windows, `\` separates names.
        if name == ".." || name.contains("**") || name.contains("[!") || cfg!(windows) && name.contains('\\')
        {
            return None;
        }
        let name = name.replace('{', "\\{").replace('}', "\\}");
        segments.push(Segment::Name(
            GlobBuilder::new(&name).backslash_escape(true).build().ok()?.compile_matcher(),
        ));
    }
    Some(segments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_rule_decides_and_unknown_patterns_ignore_nothing() {
        for (rules, path, is_ignored, is_skipped) in [
            ("node_modules", "node_modules/a/b", true, true),
            ("node_modules", "app/node_modules", false, false),
            ("**/node_modules/", "app/node_modules", true, true),
            ("/*.l?g\r\n", "a.log", true, true),
            ("*.log", "a/b.log", false, false),
            ("a/**", "a", false, false),
            ("a/**", "a/b", true, true),
            ("*\n!src/main.rs", "src", true, false),
            ("*\n!src/main.rs", "src/main.rs", false, false),
            ("*\n!src/main.rs", "target", true, true),
            ("!a\na", "a", true, true),
            ("#a\n[a\n.", "a", false, false),
            ("*.py[cod]", "a.pyc", true, true),
            ("[^a]", "a", false, false),
            ("*.{a,b}", "x.a", false, false),
            ("**.pem", "keys/a.pem", true, true),
            ("*\n![a", "c", false, false),
            ("*\n![ab]", "c", true, true),
        ] {
            let (read, names) = (IgnoreRules::read(rules), path.split('/').collect::<Vec<_>>());
            assert_eq!(
                (read.ignores(&names), read.ignores_all_of(&names)),
                (is_ignored, is_skipped),
                "{rules:?} {path}"
            );
        }
    }
}
