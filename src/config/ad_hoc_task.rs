//! Converts a task that was requested without a file into the text of a config file. It is then checked against every
//! rule for files, and its texts are read like those of a file.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use mill_model::image::ImageRef;
use mill_model::names::{ProjectName, WorkloadName};
use mill_model::spec::{EnvVar, TaskSpec};

use crate::diagnostic::Diagnostics;
use crate::print::text;
use crate::{Source, ValidConfig, parse};

/// Requested task. Absent fields come from the task that it overrides, or from the defaults.
#[derive(Debug, Clone, Copy)]
pub struct AdHocTask<'a> {
    pub project: &'a ProjectName,
    pub name: &'a WorkloadName,
    pub image: &'a ImageRef,
    /// Instead of the image's.
    pub entrypoint: Option<&'a [String]>,
    /// Instead of the image's.
    pub command: Option<&'a [String]>,
    pub env: &'a BTreeMap<String, String>,
    pub cpu: Option<f64>,
    /// As a file has it: `512M`.
    pub memory: Option<&'a str>,
    /// As a file has it: `10m`.
    pub timeout: Option<&'a str>,
    pub user: Option<&'a str>,
    pub workdir: Option<&'a str>,
    /// Beside those of the task.
    pub cap_add: &'a [String],
}

/// Called so in complaints.
const FILE: &str = "request";

impl AdHocTask<'_> {
    /// It as a file with one task.
    ///
    /// # Errors
    /// All that is wrong with it.
    pub fn parse(&self) -> Result<ValidConfig, Diagnostics> {
        parse(&Source { file: FILE, text: &self.written(), default_project: None })
    }

    /// `base` with what was asked for in the place of its own, from the task that [`AdHocTask::parse`] read.
    #[must_use]
    pub fn over(&self, base: TaskSpec, parsed: &ValidConfig) -> TaskSpec {
        let Some(asked) = parsed.spec.tasks.first().cloned() else { return base };
        let mut task = base;
        let (container, wanted) = (&mut task.container, asked.container);
        container.image = wanted.image;
        container.entrypoint = wanted.entrypoint.or(container.entrypoint.take());
        container.command = wanted.command.or(container.command.take());
        for variable in wanted.env {
            put(&mut container.env, variable);
        }
        let (mut reserved, mut most) = (container.resources, container.ceilings());
        if self.cpu.is_some() {
            (reserved.cpu, most.cpu) = (wanted.resources.cpu, Some(wanted.resources.cpu));
        }
        if self.memory.is_some() {
            (reserved.memory, most.memory) = (wanted.resources.memory, Some(wanted.resources.memory));
        }
        container.set_resources(reserved, most);
        if self.timeout.is_some() {
            task.timeout = asked.timeout;
        }
        let (options, wanted) = (&mut container.options, wanted.options);
        options.user = wanted.user.or(options.user.take());
        options.workdir = wanted.workdir.or(options.workdir.take());
        for name in wanted.cap_add {
            if !options.cap_add.contains(&name) {
                options.cap_add.push(name);
            }
        }
        task
    }

    fn written(&self) -> String {
        let mut page = format!("project {}\n", text(self.project.as_str()));
        let _ = writeln!(page, "task {} {{", text(self.name.as_str()));
        let _ = writeln!(page, "    image {}", text(&self.image.to_string()));
        let words = |words: &[String]| words.iter().map(|word| text(word)).collect::<Vec<_>>().join(" ");
        let fields = [
            ("entrypoint", self.entrypoint.map(words)),
            ("command", self.command.filter(|words| !words.is_empty()).map(words)),
            ("cpu", self.cpu.map(|cores| cores.to_string())),
            ("memory", self.memory.map(text)),
            ("timeout", self.timeout.map(text)),
            ("user", self.user.map(text)),
            ("workdir", self.workdir.map(text)),
            ("cap-add", Some(self.cap_add).filter(|names| !names.is_empty()).map(words)),
        ];
        for (name, value) in fields {
            if let Some(value) = value {
                let _ = writeln!(page, "    {name} {value}");
            }
        }
        if !self.env.is_empty() {
            page.push_str("    env {\n");
            for (name, value) in self.env {
                let _ = writeln!(page, "        {} {}", text(name), text(value));
            }
            page.push_str("    }\n");
        }
        page.push_str("}\n");
        page
    }
}

fn put(env: &mut Vec<EnvVar>, variable: EnvVar) {
    match env.iter_mut().find(|known| known.name == variable.name) {
        Some(known) => *known = variable,
        None => env.push(variable),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct TaskRequest {
        project: ProjectName,
        name: WorkloadName,
        image: ImageRef,
        env: BTreeMap<String, String>,
    }

    fn asked() -> TaskRequest {
        let (project, name) = ("shop".parse().unwrap(), "migrate".parse().unwrap());
        TaskRequest { project, name, image: "web:2".parse().unwrap(), env: BTreeMap::new() }
    }

    impl TaskRequest {
        fn inline(&self) -> AdHocTask<'_> {
            let Self { project, name, image, env } = self;
            AdHocTask {
                project,
                name,
                image,
                entrypoint: None,
                command: None,
                env,
                cpu: None,
                memory: None,
                timeout: None,
                user: None,
                workdir: None,
                cap_add: &[],
            }
        }
    }

    #[test]
    fn what_is_asked_for_is_laid_over_a_task_and_the_rest_stays() {
        let base = "task \"migrate\" { image \"web:1\"; command \"a\" \"b\"; cpu 0.5; memory \"64M\"; timeout \"10m\"; env { A \"1\"; B \"2\"; }; }";
        let base = parse(&Source { file: "f", text: base, default_project: Some("shop") }).unwrap();
        let base = base.spec.tasks[0].clone();
        let mut asked = asked();
        asked.env =
            [("B".to_owned(), "${secret(key)} $$x \"q\"\n".to_owned()), ("C".into(), "3".into())].into();
        let command = ["x y".to_owned(), "--flag".to_owned()];
        let capabilities = ["cap_net_raw".to_owned(), "SYS_TIME".to_owned()];
        let inline = AdHocTask {
            command: Some(&command),
            memory: Some("128M"),
            timeout: Some("90s"),
            user: Some("1000:1000"),
            workdir: Some("/srv"),
            cap_add: &capabilities,
            ..asked.inline()
        };
        let task = inline.over(base.clone(), &inline.parse().unwrap());
        let container = &task.container;
        assert_eq!(container.options.cap_add, ["NET_RAW", "SYS_TIME"]);
        assert_eq!(container.image, "web:2".parse().unwrap());
        assert_eq!(container.command.as_ref().unwrap().len(), 2);
        assert_eq!(container.env.iter().map(|v| v.name.as_str()).collect::<Vec<_>>(), ["A", "B", "C"]);
        assert_eq!(crate::interpolate::write(&container.env[1].value), "${secret(key)} $$x \"q\"\n");
        assert_eq!(container.resources.cpu, base.container.resources.cpu);
        assert_eq!(container.resources.memory.0, 128 << 20);
        assert_eq!(task.timeout, Duration::from_secs(90));
        assert_eq!(
            (container.options.user.as_deref(), container.options.workdir.as_deref()),
            (Some("1000:1000"), Some("/srv"))
        );
        let bare = self::asked();
        let plain = bare.inline().over(base.clone(), &bare.inline().parse().unwrap());
        assert_eq!((plain.timeout, plain.container.command), (base.timeout, base.container.command));
    }

    #[test]
    fn what_a_file_may_not_say_a_request_may_not_either() {
        let env = |name: &str| TaskRequest { env: [(name.to_owned(), "x".to_owned())].into(), ..asked() };
        for (what, wrong) in [
            ("a name", env("A=B").inline().parse().is_err()),
            (
                "a reference",
                TaskRequest { env: [("A".into(), "${nope(x)}".into())].into(), ..asked() }
                    .inline()
                    .parse()
                    .is_err(),
            ),
            ("cores", AdHocTask { cpu: Some(-1.0), ..asked().inline() }.parse().is_err()),
            ("endless cores", AdHocTask { cpu: Some(f64::INFINITY), ..asked().inline() }.parse().is_err()),
            ("memory", AdHocTask { memory: Some("a lot"), ..asked().inline() }.parse().is_err()),
            ("a timeout", AdHocTask { timeout: Some("soon"), ..asked().inline() }.parse().is_err()),
            ("a directory", AdHocTask { workdir: Some("srv"), ..asked().inline() }.parse().is_err()),
            (
                "a capability",
                AdHocTask { cap_add: &["NOPE".to_owned()], ..asked().inline() }.parse().is_err(),
            ),
            ("no entrypoint", AdHocTask { entrypoint: Some(&[]), ..asked().inline() }.parse().is_err()),
        ] {
            assert!(wrong, "{what}");
        }
        assert!(asked().inline().parse().is_ok());
    }
}
