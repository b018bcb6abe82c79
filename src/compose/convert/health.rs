//! Converts a service's `healthcheck`.

use std::time::Duration;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, duration, exec, text};
use mill_model::limits::{HEALTH_INTERVAL_MIN, HEALTH_RETRIES_MAX};
use mill_model::spec::defaults::HEALTH_START_PERIOD;
use mill_model::template::Template;

use super::page::Line;
use super::{Converter, Workload};
use crate::units;

/// Docker's interval and timeout where a check names none.
const DOCKER_DEFAULT: Duration = Duration::from_secs(30);

impl Converter<'_> {
    pub(super) fn health(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        let origin = service.get("healthcheck").map_or(service.key, |check| check.key);
        let mut line = Line::new("health", origin);
        let (default, command) = match service.items("healthcheck.test") {
            _ if service.is_set("healthcheck.disable") => return,
            [kind, ..] if kind.text() == "NONE" => return,
            [] => (None, vec![]),
            [kind, words @ ..] if kind.text() == "CMD" && !words.is_empty() => {
                (Some(DOCKER_DEFAULT), self.words(workload, words))
            }
            [kind, words @ ..] if kind.text() == "CMD-SHELL" && !words.is_empty() => {
                let shell = ["/bin/sh", "-c"].map(Template::text);
                (Some(DOCKER_DEFAULT), shell.into_iter().chain(self.words(workload, words)).collect())
            }
            [kind, ..] => {
                let problem = RawDiagnostic::new(
                    Code::BadValue,
                    kind.span,
                    "the `test` list is missing its type or its command",
                );
                return self.error(
                    problem
                        .hint("write `[\"CMD\", \"program\", \"argument\"]`, or the command as one string"),
                );
            }
        };
        if command.is_empty() {
            line = line.field("image", text("if-any"));
        } else {
            // Several words make a block of it.
            let values = match command.as_slice() {
                [_] => vec![exec(&command)],
                words => words.iter().map(mill_config::authoring::template).collect(),
            };
            line.fields.push(Line { values, ..Line::new("exec", origin) });
        }
        // Zero stands for the default.
        let given = |key: &str| {
            units::duration(service.text_at(&format!("healthcheck.{key}"))).filter(|time| !time.is_zero())
        };
        let time = |key| given(key).or(default).map(|time| duration(time.max(HEALTH_INTERVAL_MIN)));
        let retries =
            service.text_at("healthcheck.retries").parse::<u64>().ok().filter(|retries| *retries > 0);
        // With Docker's default of none, a program that starts slowly would be ended.
        let start_period = given("start_period").filter(|time| *time > HEALTH_START_PERIOD);
        workload.add(
            line.maybe("interval", time("interval"))
                .maybe("timeout", time("timeout"))
                .maybe("retries", retries.map(|retries| retries.min(HEALTH_RETRIES_MAX.into()).to_string()))
                .maybe("start-period", start_period.map(duration))
                .maybe("on-failure", workload.follows_docker().then(|| text("no-traffic"))),
        );
    }
}
