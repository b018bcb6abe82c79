//! Finds the cron jobs and systemd units that use Docker for a project.
//!
//! # Why
//! They fail once Mill runs the project, and a pipe hides that: `docker compose exec db pg_dump | gzip` writes an empty dump.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use mill_model::ProjectName;
use mill_model::adoption::Adoption;
use mill_project::{Finding, FindingKind};

/// The places of cron's tables and scripts, and of an admin's units. Each is a file, or a directory of files.
const PLACES: [&str; 9] = [
    "etc/crontab",
    "etc/cron.d",
    "etc/cron.hourly",
    "etc/cron.daily",
    "etc/cron.weekly",
    "etc/cron.monthly",
    "etc/systemd/system",
    "var/spool/cron",
    "var/spool/cron/crontabs",
];

/// A larger file is a program, not a script.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// A line that runs Docker for the project.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Job {
    /// The file, and the number of the line.
    pub(super) place: String,
    line: String,
    advice: String,
}

struct Search<'a> {
    root: &'a Path,
    /// The way to call Mill.
    mill: &'a str,
    project: &'a ProjectName,
    adoption: &'a Adoption,
}

/// Searches the machine whose `/` is `root`. It follows the scripts that a job runs, but not those that they run.
pub(super) fn find(root: &Path, mill: &str, project: &ProjectName, adoption: &Adoption) -> BTreeSet<Job> {
    let search = Search { root, mill, project, adoption };
    let mut jobs = BTreeSet::new();
    for file in PLACES.iter().flat_map(|place| files_at(&root.join(place))) {
        let Some(text) = read_text(&file) else { continue };
        // A table has a job in each line. A script or a unit may name the directory in another line than Docker.
        let is_table = !text.starts_with("#!") && file.extension().is_none_or(|it| it != "service");
        let is_about_project = !is_table && lines(&text).any(|(_, line)| search.mentions(line));
        jobs.extend(search.jobs(&file, &text, is_about_project));

        for (_, line) in lines(&text) {
            let is_about_project = is_about_project || search.mentions(line);
            for script in search.scripts(line, is_about_project) {
                let Some(text) = read_text(&script) else { continue };
                let is_about_project =
                    is_about_project || lines(&text).any(|(_, line)| search.mentions(line));
                jobs.extend(search.jobs(&script, &text, is_about_project));
            }
        }
    }
    jobs
}

/// Returns the command by which a job runs this program. The `PATH` of cron has only `/usr/bin` and `/bin`.
pub(super) fn program() -> String {
    let path = std::env::current_exe().ok().filter(|path| path != Path::new("/usr/bin/mill"));
    path.and_then(|path| Some(shlex::try_quote(path.to_str()?).ok()?.into_owned()))
        .unwrap_or("mill".to_owned())
}

pub(super) fn finding(project: &ProjectName, jobs: &BTreeSet<Job>) -> Option<Finding> {
    let message = format!("these jobs use Docker for {project}, and will fail or find no data:");
    let details =
        jobs.iter().flat_map(|job| [format!("{}: {}", job.place, job.line), format!("  {}", job.advice)]);
    let finding = Finding { details: details.collect(), ..Finding::new(FindingKind::Warning, message) };
    (!jobs.is_empty())
        .then(|| finding.hint("change them right after the adoption; on the node, `mill` must run as root"))
}

impl Search<'_> {
    fn jobs(&self, file: &Path, text: &str, is_about_project: bool) -> Vec<Job> {
        let shown = Path::new("/").join(file.strip_prefix(self.root).unwrap_or(file));
        let own =
            lines(text).filter(|(_, line)| uses_docker(line) && (is_about_project || self.mentions(line)));
        own.map(|(number, line)| Job {
            place: format!("{}:{number}", shown.display()),
            line: line.to_owned(),
            advice: self.advice(file, line),
        })
        .collect()
    }

    fn mentions(&self, line: &str) -> bool {
        let Adoption { source, containers, volumes, .. } = self.adoption;
        words(line).any(|word| {
            let volume = word.split(':').next().unwrap_or(word);
            Path::new(word).starts_with(&source.directory)
                || word == source.name
                || containers.iter().any(|container| container.name == word)
                || volumes.values().any(|it| {
                    it.docker_name == volume || word.contains(&format!("/volumes/{}/", it.docker_name))
                })
        })
    }

    /// Lists the files that a line may run.
    fn scripts(&self, line: &str, is_about_project: bool) -> Vec<PathBuf> {
        let paths =
            words(line).filter(|word| word.starts_with('/') || is_about_project && word.contains('.'));
        let paths = paths.map(|word| Path::new(&self.adoption.source.directory).join(word));
        let files = paths.map(|path| {
            self.root.join(path.strip_prefix("/").unwrap_or(&path)).components().collect::<PathBuf>()
        });
        files
            .filter(|file| {
                file.extension().is_some_and(|it| it == "sh")
                    || read_text(file).is_some_and(|text| text.starts_with("#!"))
            })
            .collect()
    }

    fn advice(&self, file: &Path, line: &str) -> String {
        let starts_or_stops = words(line).any(|word| ["up", "start", "down", "stop"].contains(&word));
        if starts_or_stops && file.extension().is_some_and(|it| it == "service") {
            let unit = file.file_name().unwrap_or_default().display();
            return format!("run `systemctl disable {unit}`: Mill starts the project at boot");
        }

        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut at = 0;
        while let Some(word) = words.get(at) {
            // Keep what stands before the program, such as `ExecStart=` or `$(`.
            let program = word.rfind(['=', '(', '"', '\'', '`']).map_or(0, |sign| sign + 1);
            let (before, program) = word.split_at(program);
            let rest: Vec<&str> = words.iter().skip(at + 1).map(String::as_str).collect();
            if let Some((count, command)) =
                self.replacement(program.rsplit('/').next().unwrap_or(program), &rest)
            {
                let new = format!("{before}{command}");
                words.splice(at..=at + count, [new]);
            }
            at += 1;
        }
        let new = words.join(" ");
        if uses_docker(&new) {
            "use `mill compose exec` or `mill compose run` instead".to_owned()
        } else {
            format!("use: {new}")
        }
    }

    /// Returns Mill's command for one of Docker, with the number of the arguments that it replaces too.
    fn replacement(&self, program: &str, arguments: &[&str]) -> Option<(usize, String)> {
        match (program, arguments) {
            ("docker-compose", _) => Some((0, format!("{} compose", self.mill))),
            ("docker", ["compose", ..]) => Some((1, format!("{} compose", self.mill))),
            ("docker", ["exec", rest @ ..]) => {
                let flags = rest.iter().take_while(|word| ["-i", "-t", "-it", "-ti"].contains(word)).count();
                let container =
                    self.adoption.containers.iter().find(|it| rest.get(flags) == Some(&it.name.as_str()))?;
                Some((
                    flags + 2,
                    format!("{} compose -p {} exec -T {}", self.mill, self.project, container.service),
                ))
            }
            _ => None,
        }
    }
}

fn uses_docker(line: &str) -> bool {
    !line.starts_with("Description=")
        && words(line).any(|word| {
            word.contains("/docker/volumes/")
                || matches!(word.rsplit('/').next(), Some("docker" | "docker-compose"))
        })
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|sign: char| sign.is_whitespace() || "=;&|()<>\"'`".contains(sign))
        .filter(|word| !word.is_empty())
}

/// Lists the lines that aren't comments, each with its number.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.starts_with('#'))
}

fn files_at(place: &Path) -> Vec<PathBuf> {
    match fs::read_dir(place) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(_) => vec![place.to_owned()],
    }
}

/// Returns `None` for anything but a small text file.
fn read_text(path: &Path) -> Option<String> {
    fs::metadata(path).ok().filter(|it| it.is_file() && (1..=FILE_BYTES_MAX).contains(&it.len()))?;
    let mut bytes = vec![];
    fs::File::open(path).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    (!bytes.contains(&0)).then(|| String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::adopt::records::Journal;

    #[test]
    fn jobs_of_the_project_are_found_with_their_replacements() {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [
            (
                "var/spool/cron/crontabs/root",
                "# 0 1 * * * cd /srv/shop && docker compose up
0 2 * * * cd /srv/shop && /usr/bin/docker compose exec -T db pg_dump | gzip >dump.gz
0 3 * * * cd /srv/shopping && docker compose pull
0 4 * * * docker exec -i shop-db-1 vacuumdb
0 5 * * * cd /srv/shop; ./backup.sh",
            ),
            ("srv/shop/backup.sh", "set -e\ndocker-compose run backup"),
            (
                "etc/systemd/system/shop.service",
                "WorkingDirectory=/srv/shop\nExecStart=/usr/bin/docker compose up",
            ),
        ] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let mut adoption =
            Adoption::from(serde_json::from_str::<Journal>(include_str!("golden/journal.json")).unwrap());
        adoption.containers[0].service = "db".to_owned();

        let jobs = find(root.path(), "mill", &"shop".parse().unwrap(), &adoption);
        assert_eq!(
            jobs.iter().map(|job| format!("{} {}", job.place, job.advice)).collect::<Vec<_>>(),
            [
                "/etc/systemd/system/shop.service:2 run `systemctl disable shop.service`: Mill starts the project at boot",
                "/srv/shop/backup.sh:2 use: mill compose run backup",
                "/var/spool/cron/crontabs/root:2 use: 0 2 * * * cd /srv/shop && mill compose exec -T db pg_dump | gzip >dump.gz",
                "/var/spool/cron/crontabs/root:4 use: 0 4 * * * mill compose -p shop exec -T db vacuumdb",
            ]
        );
    }
}
