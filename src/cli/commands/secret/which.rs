//! Finds the secret that the user means.

use clap::Args;
use mill_api::names::closest;
use mill_api::secrets::Secret;
use mill_model::{ProjectName, SecretId};

use crate::connection::invocation::{FILE, Invocation};
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::ProjectHere;

/// A secret by its name.
#[derive(Debug, Args)]
pub(super) struct WhichArgs {
    /// Secret name: `db.password`, or `shop/db.password` to include the project
    #[arg(value_name = "NAME")]
    name: SecretId,

    /// Project of the secret (default: the current directory's project; without one, that of the existing secret)
    #[arg(short, long, value_name = "PROJECT", conflicts_with = "shared")]
    project: Option<ProjectName>,

    /// Select a secret shared by all projects
    #[arg(long)]
    shared: bool,
}

impl WhichArgs {
    /// One that exists.
    pub(super) fn known(&self, invocation: &Invocation, secrets: &[Secret]) -> Result<SecretId, CliError> {
        self.in_environment(invocation)?.choose(secrets, || here(invocation), false)
    }

    /// One that exists, or is about to.
    pub(super) fn to_set(&self, invocation: &Invocation, secrets: &[Secret]) -> Result<SecretId, CliError> {
        self.in_environment(invocation)?.choose(secrets, || here(invocation), true)
    }

    /// Returns the same arguments, with the project of `--env`.
    fn in_environment(&self, invocation: &Invocation) -> Result<Self, CliError> {
        let project = invocation.project(self.project.as_ref()).cloned();
        if self.shared && project.is_some() {
            return Err(CliError::usage("`--shared` can't be used with `--env`")
                .because("a shared secret belongs to all projects")
                .hint("remove one of the two"));
        }
        Ok(Self { name: self.name.clone(), project, shared: self.shared })
    }

    /// The project of `here` is asked for only where it wasn't said which one is meant.
    fn choose(
        &self,
        secrets: &[Secret],
        here: impl FnOnce() -> Result<Option<ProjectName>, CliError>,
        new: bool,
    ) -> Result<SecretId, CliError> {
        let name = &self.name.name;
        if let Some(said) = self.said()? {
            return match new || secrets.iter().any(|known| known.secret == said) {
                true => Ok(said),
                false => Err(none(&said.to_string(), secrets)),
            };
        }
        let mut known = secrets.iter().map(|known| &known.secret).filter(|known| known.name == *name);
        let of_here = here()?.map(|project| SecretId::of_project(project, name.clone()));
        if let Some(of_here) = of_here {
            let is_known = known.clone().any(|known| *known == of_here);
            if is_known || (new && known.clone().next().is_none()) {
                return Ok(of_here);
            }
            if let Some(other) = known.clone().find(|known| known.scope.project().is_some()) {
                return Err(CliError::usage(format!("which `{name}`?"))
                    .because(format!("this directory's project has no such secret, but there is `{other}`"))
                    .hint(format!("write `{of_here}` or `{other}`; nothing was changed")));
            }
        }
        match (known.next(), known.next()) {
            (Some(only), None) => Ok(only.clone()),
            (Some(first), Some(second)) => {
                let others = known.map(|known| format!(", `{known}`")).collect::<String>();
                Err(CliError::usage(format!("which `{name}`?"))
                    .because(format!("it matches `{first}`, `{second}`{others}"))
                    .hint("specify `PROJECT/NAME`, `--project PROJECT` or `--shared`"))
            }
            (None, _) if new => Err(CliError::usage(format!("secret `{name}` needs a scope"))
                .because(format!(
                    "the secret doesn't exist yet, and no {FILE} in this directory names a project"
                ))
                .hint("use `--project PROJECT` for one project, or `--shared` for all projects")),
            (None, _) => Err(none(name.as_str(), secrets)),
        }
    }

    /// Returns the secret if it was named in full.
    fn said(&self) -> Result<Option<SecretId>, CliError> {
        let name = || self.name.name.clone();
        match (self.name.scope.project(), &self.project, self.shared) {
            (None, None, false) => Ok(None),
            (None, Some(project), _) => Ok(Some(SecretId::of_project(project.clone(), name()))),
            (None, None, true) => Ok(Some(SecretId::shared(name()))),
            (Some(_), None, false) => Ok(Some(self.name.clone())),
            (Some(own), Some(project), _) if own == project => Ok(Some(self.name.clone())),
            (Some(own), ..) => Err(CliError::usage(format!("`{}` belongs to project {own}", self.name))
                .because("an option specifies a different scope")
                .hint("use only one of `PROJECT/NAME`, `--project PROJECT` and `--shared`")),
        }
    }
}

/// The project of the config file in this directory.
fn here(invocation: &Invocation) -> Result<Option<ProjectName>, CliError> {
    Ok(ProjectHere::find(invocation)?.name(|_| true))
}

fn none(typed: &str, secrets: &[Secret]) -> CliError {
    let names = secrets.iter().flat_map(|known| [known.secret.to_string(), known.secret.name.to_string()]);
    let hint = match closest(typed, names).as_slice() {
        [] => "`mill secret list` lists the secrets".to_owned(),
        similar => format!("did you mean `{}`?", similar.join("` or `")),
    };
    CliError::new(Exit::Refused, format!("there is no secret `{typed}`"))
        .because("the secret was never set, or was deleted")
        .hint(hint)
}

#[cfg(test)]
mod tests {
    use mill_model::Timestamp;

    use super::*;

    fn secrets(names: &[&str]) -> Vec<Secret> {
        let secret = |name: &&str| Secret {
            secret: name.parse().unwrap(),
            version: 1,
            set_at: Timestamp(1),
            by: None,
            used_by: vec![],
        };
        names.iter().map(secret).collect()
    }

    fn which(typed: &str) -> WhichArgs {
        let (name, rest) = typed.split_once(' ').unwrap_or((typed, ""));
        let project = rest.strip_prefix("-p ").map(|project| project.parse().unwrap());
        WhichArgs { name: name.parse().unwrap(), project, shared: rest == "--shared" }
    }

    #[test]
    fn what_is_said_counts_then_the_file_here_then_what_there_is() {
        let shop: ProjectName = "shop".parse().unwrap();
        let here = Some(&shop);
        for (typed, known, here, new, meant) in [
            ("key -p blog", &["key"][..], here, true, "blog/key"),
            ("key --shared", &["shop/key"], here, true, "key"),
            ("blog/key", &[], here, true, "blog/key"),
            ("blog/key -p blog", &[], None, true, "blog/key"),
            ("key", &["shop/key", "key"], here, false, "shop/key"),
            ("key", &["blog/key", "key"], Some(&"blog".parse().unwrap()), false, "blog/key"),
            ("key", &["key"], here, true, "key"),
            ("key", &["blog/key"], None, false, "blog/key"),
            ("key", &["other"], here, true, "shop/key"),
        ] {
            let chosen = which(typed).choose(&secrets(known), || Ok(here.cloned()), new);
            assert_eq!(chosen.unwrap().to_string(), meant, "{typed} {known:?}");
        }
        for (typed, known, here, new, hint) in [
            ("key", &["shop/key", "key"][..], None::<&ProjectName>, false, "--shared"),
            ("key", &[], None, true, "--project PROJECT"),
            ("key", &["blog/key"], here, true, "`shop/key` or `blog/key`"),
            ("key", &["kex"], None, false, "did you mean `kex`?"),
            ("shop/key", &["key"], None, false, "mill secret list"),
            ("shop/key -p blog", &[], None, true, "use only one"),
            ("shop/key --shared", &[], None, true, "use only one"),
        ] {
            let error = which(typed).choose(&secrets(known), || Ok(here.cloned()), new).unwrap_err();
            assert!(error.hint.as_ref().unwrap().contains(hint), "{typed} {known:?}: {error:?}");
        }
    }

    #[test]
    fn a_file_that_can_not_be_read_is_in_nobodys_way_who_says_the_project() {
        let broken = || Err(CliError::usage("mill.kdl can't be read"));
        for typed in ["shop/key", "key -p shop", "key --shared"] {
            assert!(which(typed).choose(&[], broken, true).is_ok(), "{typed}");
        }
        assert!(which("key").choose(&[], broken, true).is_err());
    }
}
