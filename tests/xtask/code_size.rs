//! Counts the functions in the development binary, so that generated code doesn't grow unnoticed.
//!
//! # Why
//! Build time grows with the number of functions, and most of them are instances of generic code. One new type parameter
//! on a widely used function can add thousands.

use crate::shell::{CommandError, Shell, say};
use crate::workspace::{Profile, Workspace};

/// A limit on the functions whose demangled name begins with `prefix`.
struct Budget {
    what: &'static str,
    prefix: &'static str,
    max: usize,
    remedy: &'static str,
}

/// Each limit leaves about a tenth for new features. Raise one only if its remedy doesn't apply.
const BUDGETS: [Budget; 3] = [
    Budget {
        what: "functions",
        prefix: "",
        max: 630_000,
        remedy: "find the generic function with many instances, and move its body into a function without type parameters",
    },
    Budget {
        what: "instances of tokio's task",
        prefix: "tokio::runtime::task::raw::poll",
        max: 230,
        remedy: "box the future or closure that a generic function spawns",
    },
    Budget {
        what: "instances of the stable sort",
        prefix: "core::slice::sort::stable::driftsort_main",
        max: 520,
        remedy: "each `collect` into a `BTreeMap` or `BTreeSet` has its own sort; use `extend` in generic code",
    },
];

/// Checks each budget, and returns their number.
pub(crate) fn check(house: &Workspace) -> Result<usize, CommandError> {
    let symbols = Shell::new("nm").args(["--demangle", "--defined-only", "--no-sort"]);
    let symbols = symbols.args([house.mill(Profile::Dev)]).read()?;
    for budget in &BUDGETS {
        let count = count_functions(&symbols, budget.prefix);
        say(&format!("{count} {}, at most {}", budget.what, budget.max));
        budget.check(count)?;
    }
    Ok(BUDGETS.len())
}

impl Budget {
    fn check(&self, count: usize) -> Result<(), CommandError> {
        let seen = match count {
            0 => format!("no {}; if `{}` was renamed, update {}", self.what, self.prefix, file!()),
            count if count > self.max => {
                format!("{count} {}, limit {}: {}", self.what, self.max, self.remedy)
            }
            _ => return Ok(()),
        };
        Err(CommandError::Unexpected { what: "generated code within its limits", seen })
    }
}

/// Counts the lines `ADDRESS TYPE NAME` of nm(1) that are code and whose name begins with `prefix`.
fn count_functions(symbols: &str, prefix: &str) -> usize {
    let symbols = symbols.lines().filter_map(|line| line.split_once(' ')?.1.split_once(' '));
    symbols.filter(|(kind, name)| ["t", "T", "W"].contains(kind) && name.starts_with(prefix)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_with_the_prefix_is_counted() {
        let symbols = "01 t a::poll\n02 T a::poll\n03 r a::poll::TABLE\n04 t <b as a::Trait>::poll\n";
        assert_eq!(count_functions(symbols, "a::poll"), 2);
        assert_eq!(count_functions(symbols, ""), 3);
    }

    #[test]
    fn budget_fails_above_its_limit_and_if_nothing_matches() {
        let budget = Budget { what: "tasks", prefix: "poll", max: 2, remedy: "box them" };
        assert_eq!([0, 1, 2, 3].map(|count| budget.check(count).is_ok()), [false, true, true, false]);
    }
}
