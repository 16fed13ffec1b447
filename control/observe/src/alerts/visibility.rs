//! A login with only some namespaces sees each problem that affects them or the whole mesh, without the details that
//! could name others.

use control::Namespaces;
use proto::mesh::AlertsResponse;

use crate::diagnosis::Incident;

/// Limits the problems to what a user may see. `incidents` are the visible incidents. `callees` has the IDs of the
/// nodes to which visible calls are unhealthy.
pub(super) fn alerts(
    visible: &Namespaces,
    incidents: &[Incident],
    callees: &[String],
    mut response: AlertsResponse,
) -> AlertsResponse {
    response.problems.retain_mut(|problem| {
        let namespace = problem.subject.get("namespace");
        let incident = incidents.iter().find(|incident| incident.cause.id == problem.node);
        if incident.is_none() && namespace.is_some_and(|name| visible.contains(name)) {
            return true;
        }
        problem.description.clear();
        if let Some(incident) = incident {
            problem.summary.clone_from(&incident.summary);
        } else if callees.contains(&problem.node) {
            problem.summary =
                format!("Calls to {} are unhealthy.", problem.subject.get("service").unwrap_or(&problem.node));
        } else if let Some(gateway) = problem.subject.get("gateway") {
            // A shared gateway that is down reports no calls, so the services behind it would only look idle.
            problem.summary = format!("The Gateway {gateway} of another namespace does not serve all its listeners.");
        } else if namespace.is_some() || !problem.node.is_empty() || problem.subject.contains_key("revision") {
            return false;
        } else {
            // The summary of a mesh-wide problem may name the workloads of any namespace.
            problem.summary =
                crate::problems::kinds::named(&problem.name).map_or_default(|kind| kind.condition.to_owned());
        }
        true
    });
    response.silences.retain(|silence| silence.matchers.get("namespace").is_some_and(|name| visible.contains(name)));
    response
}

#[cfg(test)]
mod tests {
    use proto::mesh::Problem;

    use super::*;

    #[test]
    fn a_problem_of_the_whole_mesh_is_shown_without_its_details() {
        let problem = |label: &str, value: &str, text: &str| Problem {
            name: "MeshProxyCertificateExpiring".into(),
            subject: [(label.into(), value.into())].into(),
            summary: text.into(),
            description: text.into(),
            ..Problem::default()
        };
        let problems = vec![
            problem("namespace", "shop", "cart"),
            problem("namespace", "bank", "vault"),
            problem("host", "a", "vault"),
        ];
        let shown = alerts(
            &Namespaces::Only(["shop".to_owned()].into()),
            &[],
            &[],
            AlertsResponse { problems, ..AlertsResponse::default() },
        )
        .problems;
        assert_eq!((shown.len(), shown[0].description.as_str()), (2, "cart"));
        assert!(!format!("{shown:?}").contains("vault"));
    }
}
