//! Keeps passwords out of the config: converts `environment`, `secrets` and `configs`.

use std::path::{Path, PathBuf};

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote, template, text};
use mill_model::limits::SECRET_BYTES_MAX;
use mill_model::template::{Part, Template};
use mill_model::{SecretBox, SecretName};

use super::page::{Line, TRUE};
use super::{Converter, Workload, differs, names};
use crate::passwords::{STORED, has_login, is_sensitive};
use crate::tree::{Node, Scalar};

/// A value that goes to the cluster beside the config.
#[derive(Debug, Clone)]
pub struct Secret {
    pub value: SecretBox<Vec<u8>>,
    pub origin: SecretOrigin,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretOrigin {
    /// The name of a variable of the shell, of `.env` or of an `env_file`.
    Variable(String),
    File(PathBuf),
    /// The name of a config whose `content` has a password.
    Config(String),
}

/// Permissions of secrets and configs in Compose.
const MODE: &str = "0444";

impl<'a> Converter<'a> {
    pub(super) fn environment(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        let mut block = Line::new("env", service.get("environment").map_or(service.key, |node| node.key));
        for (name, node) in service.entries("environment") {
            let Some(scalar) = node.scalar() else { continue };
            let written = self.report.written(node.span);
            if scalar.is_typed && written != scalar.text {
                let message = format!(
                    "{} is {}, not {}, as in Compose",
                    quote(name),
                    quote(&scalar.text),
                    quote(written)
                );
                self.warning(
                    differs(node.span, message)
                        .because("YAML reads it as a number or a boolean")
                        .hint("put it into quotes"),
                );
            }
            let value = self.template(workload, scalar, is_sensitive(name));
            block.fields.push(Line::new(name, node.key).value(template(&value)));
        }
        workload.lines.extend((!block.fields.is_empty()).then_some(block));
        self.warn_of_unset_variables(workload);
    }

    /// Warns once, when `mill compose` creates the service.
    fn warn_of_unset_variables(&mut self, workload: &Workload<'_>) {
        let mut variables = workload.service.entries("environment");
        if self.model.defaults(workload.name).is_none()
            && let Some((name, node)) = variables.find(|(_, node)| node.scalar().is_none())
        {
            self.warning(
                differs(
                    node.key,
                    format!("unset variables such as {} keep their values from the image", quote(name)),
                )
                .because("Docker would remove them from the container")
                .hint("give a variable an empty value if the image's must not apply"),
            );
        }
    }

    pub(super) fn words(&mut self, workload: &Workload<'_>, words: &[Node]) -> Vec<Template> {
        words.iter().filter_map(Node::scalar).map(|word| self.template(workload, word, false)).collect()
    }

    /// Replaces the passwords that variables gave by references. With `is_secret`, some variable in it is one.
    pub(super) fn template(&mut self, workload: &Workload<'_>, scalar: &Scalar, is_secret: bool) -> Template {
        let notes = &self.model.notes;
        let names_password = scalar.variables.iter().any(|(_, name)| is_sensitive(name));
        let hides_all = (is_secret || has_login(&scalar.text)) && !names_password;
        let part = |(text, variable): (&str, Option<&str>)| {
            let variable = variable.filter(|name| {
                (hides_all || notes.is_password(name, text)) && text.len() <= SECRET_BYTES_MAX
            });
            let secret = variable.and_then(|variable| {
                if text.contains(STORED) {
                    return self.stored_variable(workload, variable);
                }
                // The name mustn't depend on which other services are deployed with this one.
                let is_shared = self.model.variables.get(variable).is_some_and(|value| value == text);
                let is_taken =
                    self.model.tree.get("secrets").is_some_and(|all| all.child(variable).is_some());
                let name = if is_shared && !is_taken {
                    variable.to_owned()
                } else {
                    format!("{}.{variable}", names::of(workload.name))
                };
                self.keep(&name, text.as_bytes(), &SecretOrigin::Variable(variable.to_owned()))
            });
            secret.map_or_else(|| Part::Text(text.to_owned()), Part::Secret)
        };
        Template {
            parts: scalar.pieces().into_iter().filter(|(text, _)| !text.is_empty()).map(part).collect(),
        }
    }

    /// Adds a secret, and returns its name: this one, or one like it that is free.
    pub(super) fn keep(&mut self, name: &str, value: &[u8], origin: &SecretOrigin) -> Option<String> {
        let name = secret_name(name);
        let candidates = [name.clone()].into_iter().chain((2..).map(|number| format!("{name}.{number}")));
        let is_free =
            |name: &SecretName| self.secrets.get(name).is_none_or(|known| known.value.expose() == value);
        let name = candidates.map_while(|name| SecretName::new(&name).ok()).find(is_free)?;
        self.secrets
            .insert(name.clone(), Secret { value: SecretBox::new(value.to_vec()), origin: origin.clone() });
        Some(name.to_string())
    }

    pub(super) fn secrets_and_configs(&mut self, workload: &mut Workload<'_>) {
        for (section, directory) in [("secrets", "/run/secrets"), ("configs", "/")] {
            for used in workload.service.items(section) {
                let name = used.text_at("source");
                let Some(definition) = self.definition(section, name, used.span) else { continue };
                self.apply_rules(definition, section, workload.network);
                let path = crate::paths::to_text(
                    &Path::new(directory).join(used.get("target").map_or(name, Node::text)),
                );
                let content = definition.get("content").and_then(Node::scalar);
                workload.lines.extend(match section {
                    "secrets" => {
                        self.secret(name, definition).map(|secret| secret_line(&secret, &path, used))
                    }
                    _ if let Some(secret) =
                        content.and_then(|content| self.secret_content(name, content)) =>
                    {
                        Some(secret_line(&secret, &path, used))
                    }
                    _ if self.is_password_variable(definition.text_at("environment")) => {
                        self.secret(name, definition).map(|secret| secret_line(&secret, &path, used))
                    }
                    _ => self.config(definition, &path, used),
                });
            }
        }
    }

    /// Returns the secret for a config whose `content` has a password.
    fn secret_content(&mut self, config: &str, content: &Scalar) -> Option<String> {
        let name = secret_name(&format!("config.{config}"));
        let needs_stored = content.text.contains(STORED);
        if needs_stored || content.lacks_password && self.model.deployed.has_secret(&name) {
            self.stored_secret(&name)
        } else if self.model.notes.has_password(content) {
            self.keep(&name, content.text.as_bytes(), &SecretOrigin::Config(config.to_owned()))
        } else {
            None
        }
    }

    fn is_password_variable(&self, name: &str) -> bool {
        self.model.notes.is_password(name, self.model.variables.get(name).map_or("", String::as_str))
    }

    /// Returns the name in Mill of a secret of the project.
    fn secret(&mut self, name: &str, definition: &'a Node) -> Option<String> {
        if is_external(definition) {
            return Some(
                definition
                    .get("name")
                    .or(definition.get("external.name"))
                    .map_or(name, Node::text)
                    .to_owned(),
            );
        }
        let (value, origin, span) = match definition.get("file") {
            Some(file) => {
                let read = self.options.files.read(Path::new(file.text()), SECRET_BYTES_MAX + 1);
                (read.map_err(|error| error.to_string()), SecretOrigin::File(file.text().into()), file.span)
            }
            None => {
                let value = self.model.variables.get(definition.text_at("environment"));
                if value.is_none_or(|value| value.contains(STORED))
                    && let Some(stored) = self.stored_secret(&secret_name(name))
                {
                    return Some(stored);
                }
                let (variable, value) = self.variable_of(definition)?;
                (Ok(value.into()), SecretOrigin::Variable(variable.text().to_owned()), variable.span)
            }
        };
        let reason = match value {
            Ok(value) if value.is_empty() => "it is empty".to_owned(),
            Ok(value) if value.len() > SECRET_BYTES_MAX => {
                format!("it has more than {} KiB", SECRET_BYTES_MAX >> 10)
            }
            Ok(value) => return self.keep(name, &value, &origin).or(Some(name.to_owned())),
            Err(reason) => reason,
        };
        let problem = RawDiagnostic::new(
            Code::UnreadableFile,
            span,
            format!("the secret {} has no value", quote(name)),
        );
        self.error(
            problem.because(reason).hint("give it one, or write `external: true` and use `mill secret set`"),
        );
        None
    }

    fn config(&mut self, definition: &'a Node, path: &str, used: &Node) -> Option<Line> {
        if let Some(file) = definition.get("file") {
            let line = self.portable(file.text(), path, file.span);
            if line.is_none() {
                let problem = RawDiagnostic::new(
                    Code::UnreadableFile,
                    file.span,
                    "this file can't be uploaded with the deploy",
                );
                self.error(
                    problem
                        .because("it is missing, or the project's files exceed 1 MiB")
                        .hint("correct its path, or put it into the image"),
                );
            }
            return line;
        }
        let content = match definition.get("content") {
            _ if is_external(definition) => return None,
            Some(content) => content.text(),
            None => self.variable_of(definition)?.1,
        };
        self.report.spend(content.len(), used.span).ok()?;
        let is_executable = u32::from_str_radix(used.text_at("mode"), 8).is_ok_and(|mode| mode & 0o111 != 0);
        Some(
            Line::new("file", used.span)
                .text(path)
                .text(content)
                .maybe("executable", is_executable.then_some(TRUE)),
        )
    }

    /// The variable that a secret or config names, and its value.
    pub(super) fn variable_of(&mut self, definition: &'a Node) -> Option<(&'a Node, &'a str)> {
        let Some(variable) = definition.get("environment") else {
            let problem = RawDiagnostic::new(
                Code::MissingField,
                definition.key,
                "this secret or config has no content",
            );
            self.error(
                problem
                    .because("the content must come from a file or a variable")
                    .hint("add `file: …` or `environment: …`"),
            );
            return None;
        };
        let value = self.model.variables.get(variable.text()).filter(|value| !value.contains(STORED));
        if value.is_none() {
            let problem = RawDiagnostic::new(
                Code::UnsetVariable,
                variable.span,
                format!("the variable {} has no value", quote(variable.text())),
            );
            self.error(problem.hint("write it into `.env`, or set it in the shell"));
        }
        Some((variable, value?))
    }
}

fn secret_line(secret: &str, path: &str, used: &Node) -> Line {
    let id = |key| used.get(key).map_or("0", Node::text);
    let owner = used.get("uid").or(used.get("gid")).map(|_| text(&format!("{}:{}", id("uid"), id("gid"))));
    let line = Line::new("secret", used.span).text(secret).field("path", text(path));
    line.maybe("owner", owner).field("mode", text(used.get("mode").map_or(MODE, Node::text)))
}

pub(super) fn is_external(definition: &Node) -> bool {
    definition.get("external").is_some_and(|external| external.text() != "false")
}

fn secret_name(name: &str) -> String {
    name.trim_start_matches(['.', '-'])
        .replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_")
}
