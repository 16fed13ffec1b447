//! A route as a virtual service, for descriptions of the mesh.

use resources::{
    StringMatch,
    kinds::{
        gateway_api::{AttachmentPoint, Path, Route, Rule},
        virtual_service::{
            HttpMatchRequest, HttpRoute, HttpRouteDestination, TcpDestination, TcpRoute, VirtualService,
        },
    },
};

use super::Resolver;

impl Resolver<'_> {
    /// The matches, backends and timeouts of a route's rules, the most specific rule first. An invalid backend keeps its weight
    /// and has no destination. `None` if no parent accepts the route.
    pub(crate) fn to_virtual_service(self, route: Route<'_>) -> Option<VirtualService> {
        let parent = route.parent_refs.iter().find(|parent| self.attach(route, parent).is_ok())?;
        let hosts = match parent.attachment_point() {
            AttachmentPoint::Sidecar => {
                self.hosts(&parent.target(&route.id.namespace).id()?).into_iter().map(|host| host.name).collect()
            }
            AttachmentPoint::Gateway if route.hostnames.is_empty() => vec!["*".to_owned()],
            AttachmentPoint::Gateway => route.hostnames.to_vec(),
        };
        let mut converted = VirtualService { hosts, ..VirtualService::default() };
        let mut rules = route.rules();
        rules.sort_by_key(|rule| std::cmp::Reverse(rule.matches.iter().map(|matched| matched.rank).max()));
        for rule in &rules {
            let backends = rule
                .backends
                .iter()
                .map(|to| (self.destination(route.id, to, parent.attachment_point()).ok(), to.weight));
            if route.is_l7() {
                let route = backends
                    .map(|(destination, weight)| HttpRouteDestination { destination, weight, headers: None })
                    .collect();
                converted.http.push(HttpRoute {
                    r#match: matches(rule),
                    route,
                    timeout: rule.timeouts.request,
                    ..HttpRoute::default()
                });
            } else {
                let route = backends.map(|(destination, weight)| TcpDestination { destination, weight }).collect();
                converted.tcp.push(TcpRoute { route, ..TcpRoute::default() });
            }
        }
        Some(converted)
    }
}

fn matches(rule: &Rule<'_>) -> Vec<HttpMatchRequest> {
    let all = rule.matches.iter().flat_map(|matched| match &matched.path {
        Path::Prefix(prefix) => {
            let uri =
                (!prefix.is_empty()).then(|| StringMatch { prefix: Some(prefix.clone()), ..StringMatch::default() });
            vec![HttpMatchRequest { uri, ..matched.rest.clone() }]
        }
        Path::Exact(_) | Path::Regex(_) => matched.alternatives(),
    });
    all.collect()
}
