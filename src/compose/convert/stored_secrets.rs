//! Uses the project's stored secrets for variables that are unset, as they are in a fresh clone without `.env`.

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, listed};

use super::page::Page;
use super::{Converter, Workload, names};
use crate::model::deployed_service;
use crate::passwords::STORED;

impl Converter<'_> {
    /// Returns the name if the project has this secret.
    pub(super) fn stored_secret(&mut self, name: &str) -> Option<String> {
        self.model.deployed.has_secret(name).then(|| {
            self.kept_secrets.insert(name.to_owned());
            name.to_owned()
        })
    }

    /// Returns the secret in which an earlier deploy stored a variable of this service.
    pub(super) fn stored_variable(&mut self, workload: &Workload<'_>, variable: &str) -> Option<String> {
        let own = format!("{}.{variable}", names::of(workload.name));
        let deployed = deployed_service(&self.model.deployed, workload.name);
        let uses_own =
            deployed.is_some_and(|service| service.secret_variables.values().any(|name| *name == own));
        let is_taken = self.model.tree.get("secrets").is_some_and(|all| all.child(variable).is_some());
        if uses_own || is_taken {
            return self.stored_secret(&own);
        }
        self.stored_secret(variable).or_else(|| self.stored_secret(&own))
    }

    /// Names the secrets that were kept, and refuses each use of one where the config needs its value.
    pub(super) fn report_stored_secrets(&mut self, page: &Page) {
        let lines = page.text.lines().zip(&page.origins).filter(|(line, _)| line.contains(STORED));
        let arguments =
            self.model.tree.entries("services").flat_map(|(_, service)| service.entries("build.args"));
        let arguments = arguments.filter(|(_, node)| node.text().contains(STORED)).map(|(_, node)| node.span);
        for span in lines.map(|(_, span)| *span).chain(arguments) {
            let problem =
                RawDiagnostic::new(Code::UnsetVariable, span, "this needs a variable that is unset");
            self.report.error(
                problem
                    .because("the cluster has it as a secret, which can't be used here")
                    .hint("write it into `.env`, or set it in the shell"),
            );
        }
        if !self.kept_secrets.is_empty() {
            let span = self.model.tree.get("services").map_or(Span::default(), |services| services.key);
            let names: Vec<&String> = self.kept_secrets.iter().collect();
            let problem = RawDiagnostic::new(
                Code::UnsetVariable,
                span,
                format!("unset variables keep their stored secrets: {}", listed(&names)),
            );
            self.report.warning(
                problem
                    .because("an earlier deploy set them")
                    .hint("set a variable to change its secret; `NAME=` makes it empty"),
            );
        }
    }
}
