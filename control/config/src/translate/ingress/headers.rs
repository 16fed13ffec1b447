//! The headers that ingress-nginx sets and hides without a snippet.

use model::{HeaderChanges, Policy, PolicyKind};

use super::Translation;
use crate::mesh::ingress::{ServedIngress, snippet::set_header};

impl Translation<'_> {
    /// The header changes of the class, and then those of the annotation `custom-headers`.
    pub(super) fn header_policies(self, ingress: ServedIngress<'_>) -> Vec<Policy> {
        let class = self.host.class;
        let mut request = class.header_map("proxy-set-headers").changes;
        if ingress.annotations.flag("proxy-add-original-uri-header", false) {
            _ = set_header(&mut request, "x-original-uri", "$request_uri");
        }
        let mut hidden = HeaderChanges::default();
        for name in ingress.annotations.list("hide-headers", "") {
            _ = set_header(&mut hidden, &name, "");
        }
        let mut response = class.header_map("add-headers").changes;
        response.remove.extend(hidden.remove);
        let own = ingress.custom_headers(class.snapshot).changes;
        let if_any = |changes: HeaderChanges| (changes != HeaderChanges::default()).then_some(changes);
        self.policies(
            ingress,
            [
                (&[], if_any(request).map(PolicyKind::RequestHeaders)),
                (&[], if_any(response).map(PolicyKind::ResponseHeaders)),
                (&["custom-headers"], if_any(own).map(PolicyKind::ResponseHeaders)),
            ],
        )
    }
}
