//! Defines the access levels of the API's routes.

use mill_model::{ProjectName, Role, RoleName};

/// Access level that a route requires. The only table of levels is [`crate::table`]: the access
/// check, the text of the refusal, the reference and the tests are derived from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Every token but those for metrics and for machines that join. What one that is held to projects gets is about those, and nodes.
    See,
    /// The same, if they aren't held to some projects: it shows the machine, on which all are.
    SeeAll,
    /// The same, and tokens for metrics, which open nothing else.
    Metrics,
    /// A deployer of the project that it is about, and admins.
    Deploy,
    /// Deployers of all projects, and admins: it is about something that every project may use.
    DeployAll,
    Admin,
    /// Machines that join, by their token, which opens nothing else.
    Join,
    /// Every caller: no token is checked.
    Public,
    /// No remote caller: only the machine's own socket answers the route.
    Local,
}

impl Access {
    /// All of them.
    pub const ALL: [Self; 9] = [
        Self::See,
        Self::SeeAll,
        Self::Metrics,
        Self::Deploy,
        Self::DeployAll,
        Self::Admin,
        Self::Join,
        Self::Public,
        Self::Local,
    ];

    /// Returns the level's name in the references.
    pub const fn word(self) -> &'static str {
        match self {
            Self::See => "see",
            Self::SeeAll => "see all",
            Self::Metrics => "metrics",
            Self::Deploy => "deploy",
            Self::DeployAll => "deploy all",
            Self::Admin => "admin",
            Self::Join => "join",
            Self::Public => "any client",
            Self::Local => "socket only",
        }
    }

    pub const fn who(self) -> &'static str {
        match self {
            Self::See => "viewers, deployers and admins",
            Self::SeeAll => "viewers, admins, and deployers that aren't project-scoped",
            Self::Metrics => "metrics tokens, and tokens that can view all projects",
            Self::Deploy => "deployers of the project, and admins",
            Self::DeployAll => "deployers of all projects, and admins",
            Self::Admin => "admins",
            Self::Join => "joining machines, with a join token",
            Self::Public => "any client, without a token",
            Self::Local => "clients of the node's local socket only",
        }
    }

    /// Returns true if `role` may use the route. `project` is the project that the request is about. `None` if it
    /// isn't known here: the caller that knows it checks again.
    pub fn admits(self, role: &Role, project: Option<&ProjectName>) -> bool {
        if self != Self::Public && (*role == Role::Join || self == Self::Join) {
            return *role == Role::Join && self == Self::Join;
        }
        if *role == Role::Metrics {
            return matches!(self, Self::Metrics | Self::Public);
        }
        match self {
            Self::Public => true,
            Self::See => project.is_none_or(|project| role.sees(project)),
            Self::SeeAll | Self::Metrics => role.only().is_none(),
            Self::Deploy => match project {
                Some(project) => role.deploys(project),
                None => role.name() != RoleName::Viewer,
            },
            Self::DeployAll => role.name() != RoleName::Viewer && role.only().is_none(),
            Self::Admin => role.name() == RoleName::Admin,
            Self::Join | Self::Local => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::routes;

    #[test]
    fn what_changes_the_cluster_is_no_viewers_and_what_shows_all_is_no_projects() {
        let shop: ProjectName = "shop".parse().unwrap();
        let held = Role::Deployer(mill_model::Projects::Only([shop.clone().into()].into()));
        let all = Role::Deployer(mill_model::Projects::All);
        for access in Access::ALL {
            let joins = matches!(access, Access::Join | Access::Public);
            assert_eq!(access.admits(&Role::Join, None), joins, "{access:?}");
            let scrapes = matches!(access, Access::Metrics | Access::Public);
            assert_eq!(access.admits(&Role::Metrics, None), scrapes, "{access:?}");
            let may = [&Role::Viewer, &held, &all, &Role::Admin].map(|role| access.admits(role, None));
            let expected = match access {
                Access::See | Access::Public => [true, true, true, true],
                Access::SeeAll | Access::Metrics => [true, false, true, true],
                Access::Deploy => [false, true, true, true],
                Access::DeployAll => [false, false, true, true],
                Access::Admin => [false, false, false, true],
                Access::Join | Access::Local => [false, false, false, false],
            };
            assert_eq!(may, expected, "{access:?}");
            assert!(!access.who().is_empty());
        }
        let blog: ProjectName = "blog".parse().unwrap();
        for access in [Access::See, Access::Deploy] {
            assert!(access.admits(&held, Some(&shop)) && !access.admits(&held, Some(&blog)), "{access:?}");
        }
        for route in routes().filter(|route| route.is_write()) {
            assert!(!route.access.admits(&Role::Viewer, Some(&shop)), "{route:?}");
        }
    }
}
