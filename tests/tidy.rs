//! The house keeps its own rules: what a compiler and clippy can't see is read off the files here.
//!
//! A [`Rule`] carries a little tree that breaks it and one that keeps it, so that none can rot into a rule that
//! nothing could ever fail.

mod forbidden;
mod guarantees;
mod imports;
mod layers;
mod limits;
mod modules;
mod planning;
mod pure_crates;
mod tree;

use tree::Tree;

/// Paths and texts of files, for a tree made by hand.
type Files = &'static [(&'static str, &'static str)];

/// Something that holds for the whole tree.
struct Rule {
    /// Function that returns the violations and their locations. The list is empty if the rule holds.
    check: fn(&Tree) -> Vec<String>,
    /// Trees of which each must be complained about.
    breaks: &'static [Files],
    /// A tree that must pass, as near to the broken ones as can be.
    keeps: Files,
}

impl Rule {
    fn holds(&self) {
        for files in self.breaks {
            let complaints = (self.check)(&Tree::of(files));
            assert!(!complaints.is_empty(), "the rule lets this pass:\n{files:#?}");
        }
        let complaints = (self.check)(&Tree::of(self.keeps));
        assert!(complaints.is_empty(), "the rule is too strict:\n{complaints:#?}\nabout {:#?}", self.keeps);
        let complaints = (self.check)(Tree::real());
        assert!(complaints.is_empty(), "\n  {}\n", complaints.join("\n  "));
    }
}

/// A test per rule, named by what it says.
macro_rules! rules {
    ($($name:ident: $rule:expr;)+) => {
        $(#[test]
        fn $name() {
            $rule.holds();
        })+
    };
}

rules! {
    crates_name_only_crates_of_earlier_rows: layers::ARROW;
    actors_are_not_compiled_against_real_drivers: layers::REAL_DRIVERS_APART;
    every_crate_is_a_member_with_the_workspace_lints: layers::MEMBERS;
    deciders_hold_no_crate_that_does_io: layers::DECIDERS;
    a_panic_unwinds_in_every_profile: layers::UNWIND;
    deciders_ask_no_clock_disk_socket_or_hash_map: pure_crates::SOURCES;
    clippy_is_told_the_same_in_every_decider: pure_crates::CLIPPY;
    files_have_at_most_500_lines: forbidden::LENGTH;
    no_test_is_ignored: forbidden::IGNORED;
    no_test_sleeps: forbidden::SLEEPS;
    unsafe_stays_with_the_drivers_and_init: forbidden::UNSAFE;
    nothing_is_left_for_later: forbidden::LATER;
    no_command_imports_another: imports::COMMANDS_APART;
    modules_form_no_import_cycle: imports::NO_CYCLES;
    planning_needs_no_terminal: planning::NO_TERMINAL;
    every_module_says_what_it_is: modules::HEADERS;
    every_actor_says_what_it_owns_and_who_restarts_it: modules::ACTORS;
    every_source_file_is_part_of_a_crate: modules::FORGOTTEN;
    every_example_config_is_read_by_a_test: modules::EXAMPLES;
    every_story_is_told_of: modules::STORIES;
    promises_name_tests_that_exist: modules::PROMISES;
}
