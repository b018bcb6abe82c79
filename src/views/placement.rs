//! Warns of the replicas that break their placement rules.

use std::collections::BTreeSet;

use mill_api::status::Alarm;
use mill_control::leader::left_behind;
use mill_model::Workload;

use crate::View;
use crate::warnings::Warning;

pub(crate) fn warnings(view: &View<'_>) -> Vec<Warning> {
    let mut services: BTreeSet<&Workload> = BTreeSet::new();
    services.extend(left_behind(view.cluster, &view.down).into_iter().map(|it| &it.workload));
    let warning = |service: &Workload| {
        let detail = format!(": {service} can't follow the service that it runs beside");
        Warning::new(Alarm::Placement, service, detail).in_project(&service.project)
    };
    services.into_iter().map(warning).collect()
}
