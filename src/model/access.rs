//! Defines access rights: roles, and the projects that they reach.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::ProjectName;
use crate::project_pattern::ProjectPattern;

/// Permissions of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// Lets machines join, and nothing else.
    Join,
    /// Reads the metrics for Prometheus, and nothing else.
    Metrics,
    /// Sees everything but secrets and who may do what; changes nothing.
    Viewer,
    /// Sees and changes projects: all, or some and then nothing of others.
    Deployer(Projects),
    Admin,
}

/// Projects that a deployer may access.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Projects {
    /// All, also those that don't exist yet.
    All,
    /// These, whether they exist or not. Never empty where it was checked.
    Only(BTreeSet<ProjectPattern>),
}

/// A role without its projects: the word for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RoleName {
    /// Name of [`Role::Join`]
    Join,
    /// Name of [`Role::Metrics`]
    Metrics,
    /// Name of [`Role::Viewer`]
    Viewer,
    /// Name of [`Role::Deployer`]
    Deployer,
    /// Name of [`Role::Admin`]
    Admin,
}

impl RoleName {
    /// All, from the one that may least to the one that may most.
    pub const ALL: [Self; 5] = [Self::Join, Self::Metrics, Self::Viewer, Self::Deployer, Self::Admin];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Metrics => "metrics",
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for RoleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Role {
    /// The word for it.
    pub const fn name(&self) -> RoleName {
        match self {
            Self::Join => RoleName::Join,
            Self::Metrics => RoleName::Metrics,
            Self::Viewer => RoleName::Viewer,
            Self::Deployer(_) => RoleName::Deployer,
            Self::Admin => RoleName::Admin,
        }
    }

    /// Returns true if the role may see anything of `project`.
    pub fn sees(&self, project: &ProjectName) -> bool {
        let is_listed = |only: &BTreeSet<ProjectPattern>| only.iter().any(|pattern| pattern.matches(project));
        !matches!(self, Self::Join | Self::Metrics) && self.only().is_none_or(is_listed)
    }

    pub fn deploys(&self, project: &ProjectName) -> bool {
        match self {
            Self::Join | Self::Metrics | Self::Viewer => false,
            Self::Deployer(_) | Self::Admin => self.sees(project),
        }
    }

    /// Returns the scope's patterns that end with `*`.
    pub fn wildcards(&self) -> BTreeSet<ProjectPattern> {
        self.only().into_iter().flatten().filter(|pattern| pattern.exact().is_none()).cloned().collect()
    }

    /// Returns the projects that the scope names in full. `None` if the role has no scope.
    pub fn named_projects(&self) -> Option<BTreeSet<ProjectName>> {
        Some(self.only()?.iter().filter_map(ProjectPattern::exact).collect())
    }

    /// The projects that it is held to; `None`: it isn't held to any.
    pub const fn only(&self) -> Option<&BTreeSet<ProjectPattern>> {
        match self {
            Self::Deployer(Projects::Only(only)) => Some(only),
            Self::Join | Self::Metrics | Self::Viewer | Self::Deployer(Projects::All) | Self::Admin => None,
        }
    }
}

impl fmt::Display for Role {
    /// `deployer of shop, blog`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name())?;
        for (index, project) in self.only().into_iter().flatten().enumerate() {
            write!(f, "{}{project}", if index == 0 { " of " } else { ", " })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deployer_of_some_projects_has_nothing_to_do_with_others() {
        let (shop, blog): (ProjectName, ProjectName) = ("shop".parse().unwrap(), "blog".parse().unwrap());
        let some = Role::Deployer(Projects::Only([shop.clone().into()].into()));
        for (role, sees_shop, changes_shop, sees_blog, changes_blog) in [
            (Role::Join, false, false, false, false),
            (Role::Metrics, false, false, false, false),
            (Role::Viewer, true, false, true, false),
            (some.clone(), true, true, false, false),
            (Role::Deployer(Projects::All), true, true, true, true),
            (Role::Admin, true, true, true, true),
        ] {
            assert_eq!((role.sees(&shop), role.deploys(&shop)), (sees_shop, changes_shop), "{role}");
            assert_eq!((role.sees(&blog), role.deploys(&blog)), (sees_blog, changes_blog), "{role}");
        }
        assert_eq!(some.to_string(), "deployer of shop");
        assert_eq!(Role::Admin.to_string(), "admin");
        let none = Role::Deployer(Projects::Only(BTreeSet::new()));
        assert!(!none.sees(&shop), "no project isn't every project");
    }
}
