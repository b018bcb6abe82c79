//! Decides which problems a receiver of notifications is told of.
//!
//! A problem is sent when two looks have found it, and once more if it becomes urgent or another deploy fails. It is over when
//! [`PROBLEM_CLEAR_LOOKS`] looks in a row haven't found it. So a restart causes no message, and a replica that keeps crashing one.

use std::collections::{BTreeSet, VecDeque};

use mill_fsm::notify::{Delivery, ProblemMap};
use mill_model::NodeName;
use mill_model::limits::{ANNOUNCED_PROBLEMS_MAX, PROBLEM_CLEAR_LOOKS, PROBLEMS_PER_MESSAGE_MAX};
use mill_model::problem::Problem;
use mill_model::text::cut;

/// The latest looks for problems, newest first.
#[derive(Debug, Default)]
pub struct ProblemWatch(VecDeque<Look>);

#[derive(Debug)]
struct Look {
    problems: ProblemMap,
    silent_nodes: BTreeSet<NodeName>,
}

/// The contents of one message.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct News {
    /// Urgent ones first.
    pub begun: Vec<Problem>,
    pub over: Vec<Problem>,
}

impl ProblemWatch {
    pub fn observe(&mut self, problems: Vec<Problem>, silent_nodes: BTreeSet<NodeName>) {
        let problems = problems.into_iter().map(|problem| (problem.id(), problem)).collect();
        self.0.push_front(Look { problems, silent_nodes });
        self.0.truncate(PROBLEM_CLEAR_LOOKS);
    }

    /// Returns the news for a receiver that knows these problems. `None` if there are none.
    pub fn news(&self, announced: &ProblemMap) -> Option<News> {
        let may_last = |look: &Look, id, problem: &Problem| {
            look.problems.contains_key(id)
                || problem.seen_by.iter().any(|node| look.silent_nodes.contains(node))
        };
        let is_over = |(id, problem): &(_, &Problem)| {
            self.0.len() == PROBLEM_CLEAR_LOOKS && !self.0.iter().any(|look| may_last(look, *id, problem))
        };
        let over: Vec<Problem> =
            announced.iter().filter(is_over).map(|(_, problem)| problem.clone()).collect();

        let rank = |problem: &Problem| (problem.deploy, problem.is_urgent);
        let is_news =
            |id, problem: &Problem| announced.get(id).is_none_or(|known| rank(problem) > rank(known));
        let was_seen =
            |id| self.0.iter().skip(1).any(|look| look.problems.get(id).is_some_and(|it| is_news(id, it)));
        let latest = self.0.front()?.problems.iter();
        let mut begun: Vec<Problem> =
            latest.filter(|(id, it)| is_news(*id, it) && was_seen(*id)).map(|(_, it)| it.clone()).collect();
        begun.sort_by_key(|problem| !problem.is_urgent);
        // A problem that can't be recorded would be sent again and again.
        let mut room = (ANNOUNCED_PROBLEMS_MAX + over.len()).saturating_sub(announced.len());
        begun.retain(|it| {
            announced.contains_key(&it.id()) || room.checked_sub(1).map(|left| room = left).is_some()
        });
        Some(News { begun, over }).filter(|news| *news != News::default())
    }
}

impl News {
    /// Returns one line for the subject of an e-mail.
    pub fn summary(&self) -> String {
        let first = self.begun.first().map(|it| it.what.clone());
        let first = first.or_else(|| Some(format!("over: {}", self.over.first()?.what))).unwrap_or_default();
        match (self.begun.len() + self.over.len()).saturating_sub(1) {
            0 => first,
            more => format!("{first} (and {more} more)"),
        }
    }

    /// Returns each problem with its hint, in at most `bytes_max` bytes. Hints are left out before problems are.
    pub fn text(&self, bytes_max: usize) -> String {
        let listed = (self.begun.len() + self.over.len()).min(PROBLEMS_PER_MESSAGE_MAX);
        let fewer_hints = (1..=listed).rev().map(|hints| self.list(listed, hints));
        let fewer_problems = (1..listed).rev().map(|problems| self.list(problems, 1));
        fewer_hints.chain(fewer_problems).find(|text| text.len() <= bytes_max).unwrap_or_else(|| {
            // A character has up to four bytes.
            cut(self.list(1, 0), bytes_max / 4)
        })
    }

    /// Lists the first `problems` problems, the first `hints` of them with their hint.
    fn list(&self, problems: usize, hints: usize) -> String {
        let begun = self.begun.iter().enumerate().map(|(index, problem)| {
            let word = if problem.is_urgent { "URGENT" } else { "WARNING" };
            let hint = if index < hints { format!("hint: {}\n", problem.hint) } else { String::new() };
            format!("{word}: {}\n{hint}", problem.what)
        });
        let mut all = begun.chain(self.over.iter().map(|problem| format!("OVER: {}\n", problem.what)));
        let mut entries: Vec<String> = all.by_ref().take(problems).collect();
        if let more @ 1.. = all.count() {
            entries.push(format!("… and {more} more; `mill console` shows the open ones\n"));
        }
        entries.join("\n")
    }

    /// Adds these news to the record of earlier ones.
    pub fn add_to(self, delivery: &mut Delivery) {
        let changed: BTreeSet<String> = self.begun.iter().chain(&self.over).map(Problem::id).collect();
        delivery.begun.retain(|problem| !changed.contains(&problem.id()));
        delivery.over.retain(|id| !changed.contains(id));
        delivery.over.extend(self.over.iter().map(Problem::id));
        delivery.begun.extend(self.begun);
    }
}

#[cfg(test)]
mod tests {
    use mill_model::DeployId;

    use super::*;

    /// A watch and one receiver, whose deliveries aren't recorded in the state yet.
    #[derive(Default)]
    struct Scene(ProblemWatch, Delivery);

    impl Scene {
        /// Returns the summaries of the messages that so many equal looks cause.
        fn looks(&mut self, count: usize, problems: &[Problem], silent: &[&str]) -> Vec<String> {
            let look = |_| {
                self.0.observe(problems.to_vec(), silent.iter().map(|name| name.parse().unwrap()).collect());
                let mut announced = ProblemMap::new();
                self.1.apply_to(&mut announced);
                let news = self.0.news(&announced)?;
                news.clone().add_to(&mut self.1);
                Some(news.summary())
            };
            (0..count).filter_map(look).collect()
        }
    }

    fn problem(subject: &str) -> Problem {
        Problem { subject: subject.to_owned(), what: subject.to_owned(), ..Problem::default() }
    }

    #[test]
    fn problem_is_sent_once_and_once_more_when_it_has_stayed_away() {
        let (mut scene, full) = (Scene::default(), [problem("full")]);
        assert!(scene.looks(1, &full, &[]).is_empty() && scene.looks(20, &[], &[]).is_empty());
        for _ in 0..2 {
            assert_eq!(scene.looks(20, &full, &[]), ["full"]);
            assert!(
                scene.looks(PROBLEM_CLEAR_LOOKS - 1, &[], &[]).is_empty()
                    && scene.looks(2, &full, &[]).is_empty()
            );
            assert_eq!(scene.looks(20, &[], &[]), ["over: full"]);
        }
    }

    #[test]
    fn problem_is_sent_again_only_when_it_gets_worse() {
        let (mut scene, mild) = (Scene::default(), problem("web"));
        let urgent = Problem { is_urgent: true, ..mild.clone() };
        let next = Problem { deploy: Some(DeployId(2)), ..mild.clone() };
        let sent = [&mild, &urgent, &mild, &urgent, &next]
            .map(|it| scene.looks(3, std::slice::from_ref(it), &[]).len());
        assert_eq!(sent, [1, 1, 0, 0, 1]);
    }

    #[test]
    fn problem_of_a_silent_node_is_not_over() {
        let mut scene = Scene::default();
        scene.looks(2, &[Problem { seen_by: Some("node-2".parse().unwrap()), ..problem("full") }], &[]);
        assert!(scene.looks(20, &[], &["node-2"]).is_empty());
        assert_eq!(scene.looks(20, &[], &["node-3"]), ["over: full"]);
    }

    #[test]
    fn flood_of_problems_is_one_short_message_with_the_urgent_one_first() {
        let mut all: Vec<Problem> = (0..500).map(|number| problem(&number.to_string())).collect();
        all.push(Problem { is_urgent: true, ..problem("zero room") });
        let mut scene = Scene::default();
        assert_eq!(scene.looks(9, &all, &[]), ["zero room (and 99 more)"]);
        let text = News { begun: scene.1.begun, over: vec![] }.text(2000);
        assert!(text.starts_with("URGENT: zero room\nhint: ") && text.contains("and 80 more"), "{text}");
    }

    #[test]
    fn long_text_loses_hints_first_and_then_problems() {
        let text = |what: &str| {
            let failed = Problem { hint: "h".repeat(200), ..problem(what) };
            let text = News { begun: vec![failed; 16], over: vec![] }.text(2000);
            assert!(text.len() <= 2000, "{text}");
            text
        };
        assert_eq!(text("web is down").matches("web is down").count(), 16);
        assert!(text(&"界".repeat(200)).contains("and 14 more"));
        assert!(text(&"界".repeat(900)).starts_with("WARNING: 界"));
    }
}
