//! The headers that ingress-nginx sets and hides without a snippet.

use ingress_nginx::{settings, snippet::set_header};
use model::{HeaderChanges, Policy, PolicyKind};

use super::Translation;
use crate::mesh::ingress::ServedIngress;

impl Translation<'_> {
    /// The header changes of the class.
    pub(super) fn class_headers(self) -> Vec<Policy> {
        let class = self.host.class;
        let mut request = class.header_map(settings::PROXY_SET_HEADERS).changes;
        if class.settings().value(settings::PROXY_ADD_ORIGINAL_URI_HEADER) {
            _ = set_header(&mut request, "x-original-uri", "$request_uri");
        }
        let mut hidden = HeaderChanges::default();
        for name in class.settings().value(settings::HIDE_HEADERS) {
            _ = set_header(&mut hidden, &name, "");
        }
        let mut response = class.header_map(settings::ADD_HEADERS).changes;
        response.remove.extend(hidden.remove);
        let kinds =
            [if_any(request).map(PolicyKind::RequestHeaders), if_any(response).map(PolicyKind::ResponseHeaders)];
        kinds.into_iter().flatten().map(|kind| Policy::new(self.class_source(), kind)).collect()
    }

    /// The header changes of the annotations.
    pub(super) fn own_headers(self, ingress: ServedIngress<'_>) -> Vec<Policy> {
        let mut request = HeaderChanges::default();
        let prefix = ingress.annotations.get(settings::X_FORWARDED_PREFIX);
        request.set.extend(prefix.map(|prefix| ("x-forwarded-prefix".to_owned(), prefix.clone())));
        let response = ingress.custom_headers(self.resolver.snapshot).changes;
        self.policies(
            ingress,
            [
                (&[settings::X_FORWARDED_PREFIX], if_any(request).map(PolicyKind::RequestHeaders)),
                (&[settings::CUSTOM_HEADERS], if_any(response).map(PolicyKind::ResponseHeaders)),
            ],
        )
    }
}

fn if_any(changes: HeaderChanges) -> Option<HeaderChanges> {
    (changes != HeaderChanges::default()).then_some(changes)
}
