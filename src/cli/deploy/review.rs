//! Shows the findings of a plan, and asks its one question.

use mill_api::Code;
use mill_project::{Action, Audience, Finding, Level, Plan};

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, escape};

/// The findings that the user of one command has accepted. A command that plans again asks only about new ones.
pub(crate) struct Review {
    audience: Audience,
    question: String,
    accepted: Vec<Finding>,
}

impl Review {
    pub(crate) fn new(audience: Audience, question: impl Into<String>) -> Self {
        Self { audience, question: question.into(), accepted: vec![] }
    }

    /// Fails unless the command may continue with these findings.
    pub(crate) fn accept(&mut self, ui: &mut Ui<'_>, findings: &[Finding]) -> Result<(), CliError> {
        let mut new: Vec<Finding> = vec![];
        for finding in findings {
            if !self.accepted.contains(finding) && !new.contains(finding) {
                new.push(finding.clone());
            }
        }
        let action = |finding: &Finding| finding.kind.level().action(self.audience);
        let strictest = new.iter().map(action).max().unwrap_or(Action::Note);
        if strictest >= Action::RequireYes {
            print(ui, new.iter().filter(|finding| action(finding) == Action::Warn))?;
            new.retain(|finding| action(finding) == strictest);
            return Err(refusal(&new, strictest));
        }

        print(ui, &new)?;
        if strictest == Action::Ask {
            ui.confirm(&self.question, false)?;
        } else if new.iter().any(|finding| action(finding) == Action::Offer) && !ui.offer("Deploy?")? {
            return Err(CliError::new(Exit::Refused, "nothing was deployed").hint(
                "`--open-port SERVICE:PORT` publishes a port, `-f` names the files, and `--env-file` uses variables without storing them",
            ));
        }
        self.accepted.extend(new);
        Ok(())
    }

    /// Fails unless the cluster and the user accept the plan.
    pub(super) fn accept_plan(&mut self, ui: &mut Ui<'_>, plan: &mut Plan) -> Result<(), CliError> {
        require_request(ui, plan)?;
        self.accept(ui, &plan.findings)
    }

    pub(super) fn has_shown(&self, message: &str) -> bool {
        self.accepted.iter().any(|finding| finding.message == message)
    }
}

/// Fails if the cluster has refused the request. A finding that stops every command explains that better.
pub(super) fn require_request(ui: &mut Ui<'_>, plan: &mut Plan) -> Result<(), CliError> {
    let Some(rejection) = plan.rejection.take().map(CliError::from) else { return Ok(()) };
    require_no_refusal(plan)?;

    if rejection.refusal != Some(Code::Outdated) {
        let is_warning =
            |finding: &&Finding| finding.kind.level().action(Audience::Consenting) == Action::Warn;
        print(ui, plan.findings.iter().filter(is_warning))?;
    }
    Err(rejection)
}

/// Fails if a finding stops every user.
pub(super) fn require_no_refusal(plan: &Plan) -> Result<(), CliError> {
    let mut refusals = plan.findings.clone();
    refusals.retain(|finding| finding.kind.level().action(Audience::Terminal) == Action::Refuse);
    if refusals.is_empty() { Ok(()) } else { Err(refusal(&refusals, Action::Refuse)) }
}

/// Returns the exit code of a command that a finding of this level stops.
pub(crate) const fn exit_of(level: Level) -> Exit {
    match level {
        Level::Question => Exit::Usage,
        _ => Exit::Refused,
    }
}

/// Prints the most serious findings last, next to the question.
pub(crate) fn print<'a>(
    ui: &mut Ui<'_>,
    findings: impl IntoIterator<Item = &'a Finding>,
) -> Result<(), CliError> {
    let action = |finding: &Finding| finding.kind.level().action(Audience::Terminal);
    let mut findings: Vec<&Finding> = findings.into_iter().collect();
    findings.sort_by_key(|finding| action(finding));

    for finding in findings {
        let label = if action(finding) >= Action::Warn { "warning: " } else { "" };
        ui.say(&format!("{label}{}", escape::line(&finding.message)))?;
        for line in &finding.details {
            ui.say(&format!("  {}", escape::line(line)))?;
        }
        if let Some(hint) = &finding.hint {
            ui.say(&format!("   hint: {}", escape::line(hint)))?;
        }
    }
    Ok(())
}

/// Makes one error of the findings that stop a command.
pub(super) fn refusal(findings: &[Finding], action: Action) -> CliError {
    let Some((first, others)) = findings.split_first() else {
        return CliError::new(Exit::Refused, "nothing was changed");
    };
    let reasons =
        first.details.iter().cloned().chain(others.iter().map(|other| format!("also: {}", other.message)));
    let error = reasons.fold(CliError::new(exit_of(first.kind.level()), &first.message), CliError::because);
    let remedy = first.hint.as_ref().map(|hint| format!("{hint}. ")).unwrap_or_default();
    if action == Action::RequireYes {
        error
            .because("that needs confirmation, and there is no terminal here")
            .hint(format!("{remedy}Nothing was changed; to confirm, run it on a terminal, or add `--yes`"))
    } else {
        error.hint(format!("{remedy}Nothing was changed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mill_project::FindingKind;

    /// Returns the exit code and the number of questions.
    fn review(audience: Audience, typed: &str, rounds: &[&[FindingKind]]) -> (Exit, usize) {
        let mut data = vec![];
        let mut talk = vec![];
        let mut input = typed.as_bytes();
        let mut ui = Ui { asks: Some(&mut input), ..Ui::plain(&mut data, &mut talk) };
        let mut review = Review::new(audience, "Deploy anyway?");
        let result = rounds.iter().try_for_each(|kinds| {
            let findings: Vec<Finding> = kinds.iter().map(|kind| Finding::new(*kind, "found")).collect();
            review.accept(&mut ui, &findings)
        });
        (
            result.map_or_else(|error| error.exit, |()| Exit::Ok),
            String::from_utf8(talk).unwrap().matches("? [").count(),
        )
    }

    #[test]
    fn strictest_finding_decides_and_a_terminal_gets_one_question() {
        use FindingKind::{DataDetached, MissingData, OlderCommit, SafeChoices, ServerFiles, Warning};
        for (audience, typed, kinds, expected) in [
            (Audience::Terminal, "y\n", &[SafeChoices, OlderCommit, DataDetached][..], (Exit::Ok, 1)),
            (Audience::Terminal, "\n", &[SafeChoices, OlderCommit], (Exit::Refused, 1)),
            (Audience::Terminal, "\n", &[SafeChoices, Warning], (Exit::Ok, 1)),
            (Audience::Terminal, "", &[SafeChoices, Warning], (Exit::Refused, 1)),
            (Audience::Terminal, "y\n", &[OlderCommit, MissingData], (Exit::Refused, 0)),
            (Audience::Script, "", &[OlderCommit, Warning], (Exit::Ok, 0)),
            (Audience::Script, "", &[OlderCommit, ServerFiles], (Exit::Usage, 0)),
            (Audience::Script, "", &[DataDetached], (Exit::Refused, 0)),
            (Audience::Consenting, "", &[DataDetached, ServerFiles], (Exit::Ok, 0)),
            (Audience::Consenting, "", &[MissingData], (Exit::Refused, 0)),
        ] {
            assert_eq!(review(audience, typed, &[kinds]), expected, "{audience:?} {typed:?} {kinds:?}");
        }
    }

    #[test]
    fn second_plan_asks_only_about_new_findings() {
        use FindingKind::{DataDetached, OlderCommit};
        assert_eq!(review(Audience::Terminal, "y\n", &[&[OlderCommit], &[OlderCommit]]), (Exit::Ok, 1));
        let worse = review(Audience::Terminal, "y\n", &[&[OlderCommit], &[OlderCommit, DataDetached]]);
        assert_eq!(worse, (Exit::Refused, 2));
    }
}
