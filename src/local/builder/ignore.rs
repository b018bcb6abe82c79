//! Reads `.dockerignore`, as docs.docker.com/build/concepts/context describes it.
//!
//! A pattern that isn't understood ignores nothing. That costs a build at most, while a file that is wrongly left out would
//! deploy old code.

#[derive(Debug, Default)]
pub(super) struct IgnoreRules(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    is_exception: bool,
    names: Vec<String>,
}

impl IgnoreRules {
    pub(super) fn read(text: &str) -> Self {
        let mut rules = vec![];
        for line in
            text.trim_start_matches('\u{FEFF}').lines().filter(|line| !line.starts_with('#')).map(str::trim)
        {
            let (is_exception, pattern) =
                line.strip_prefix('!').map_or((false, line), |pattern| (true, pattern.trim()));
            let names: Vec<String> =
                pattern.split('/').filter(|name| !["", "."].contains(name)).map(str::to_owned).collect();
            let is_plain = |name: &String| {
                name == "**" || !(name == ".." || name.contains(['[', '\\']) || name.contains("**"))
            };
            match names.iter().all(is_plain) {
                true if !names.is_empty() => rules.push(Rule { is_exception, names }),
                false if is_exception => rules.clear(),
                _ => {}
            }
        }
        Self(rules)
    }

    /// Returns true if the file with these names in its path is left out. The last rule that fits it, or a directory above it, decides.
    pub(super) fn ignores(&self, path: &[&str]) -> bool {
        self.0.iter().rev().find(|rule| rule.reach(path).0).is_some_and(|rule| !rule.is_exception)
    }

    /// Returns true if all that is below a directory is left out.
    pub(super) fn ignores_all_of(&self, path: &[&str]) -> bool {
        let decides = |rule: &&Rule| rule.reach(path).0 || rule.is_exception && rule.reach(path).1;
        self.0.iter().rev().find(decides).is_some_and(|rule| !rule.is_exception)
    }
}

impl Rule {
    /// Returns whether it fits the path or a directory above it, and whether it may fit something below it.
    fn reach(&self, path: &[&str]) -> (bool, bool) {
        // The numbers of the path's names that the rule's names so far can stand for.
        let (mut counts, mut goes_below) = (vec![0], false);
        for (index, name) in self.names.iter().enumerate() {
            goes_below |= counts.contains(&path.len());
            counts = match (name.as_str(), counts.first()) {
                ("**", Some(least)) => {
                    (least + usize::from(index + 1 == self.names.len())..=path.len()).collect()
                }
                _ => counts
                    .iter()
                    .filter(|count| path.get(**count).is_some_and(|own| fits(name, own)))
                    .map(|count| count + 1)
                    .collect(),
            };
        }
        (!counts.is_empty(), goes_below)
    }
}

/// Matches a name with `*` and `?`.
fn fits(pattern: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    let step = |counts: Vec<usize>, sign| match (sign, counts.first()) {
        ('*', Some(least)) => (*least..=name.len()).collect(),
        _ => counts
            .iter()
            .filter(|count| name.get(**count).is_some_and(|own| sign == '?' || sign == *own))
            .map(|count| count + 1)
            .collect(),
    };
    pattern.chars().fold(vec![0], step).contains(&name.len())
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
            ("#a\n[ab]\n.", "a", false, false),
            ("*\n![ab]", "c", false, false),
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
