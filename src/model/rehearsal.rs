//! Names the copy of a project in which a rehearsal runs.
//!
//! # Why
//! The copy has the project's data and secrets. Tokens are matched by name, so the name alone must say whose copy it is.

use crate::ProjectName;

/// It differs from the name of an environment `rehearsal`, and the conversion of Compose's names leaves it as it is.
const SUFFIX: &str = "-mill-rehearsal";

impl ProjectName {
    /// `None` if the name would be too long.
    pub fn rehearsal_copy(&self) -> Option<Self> {
        format!("{self}{SUFFIX}").parse().ok()
    }

    /// Returns the name of the original, if this is the name of a copy.
    pub fn rehearsed(&self) -> Option<&str> {
        self.as_str().strip_suffix(SUFFIX)
    }
}

#[cfg(test)]
mod tests {
    use crate::project_pattern::ProjectPattern;

    #[test]
    fn copy_is_covered_by_the_tokens_of_its_original_and_by_no_others() {
        let copy = "shop".parse::<crate::ProjectName>().unwrap().rehearsal_copy().unwrap();
        let covers = |pattern: &str| pattern.parse::<ProjectPattern>().unwrap().matches(&copy);
        assert_eq!(["shop", "sh*", "shop-*", "shop-mill-r*"].map(covers), [true, true, false, false]);
    }
}
