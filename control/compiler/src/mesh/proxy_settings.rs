//! Merges the `ProxySettings` that apply to a workload.

use std::{cmp::Reverse, collections::BTreeMap};

use resources::{ROOT_NAMESPACE, kinds::proxy_settings::ProxySettings};

use super::{Snapshot, policies::applies_to};

/// The settings of one workload, from the least to the most specific.
pub(crate) struct AppliedSettings<'a>(Vec<&'a ProxySettings>);

impl<'a> AppliedSettings<'a> {
    /// The settings for a workload of `namespace` with these labels.
    pub(crate) fn of(snapshot: &'a Snapshot, namespace: &str, labels: &BTreeMap<String, String>) -> Self {
        let mut found: Vec<_> = snapshot
            .policies::<ProxySettings>(namespace)
            .filter(|(stored, settings)| applies_to(settings.scope(), stored, snapshot, namespace, labels))
            .collect();
        found.sort_by_key(|&(stored, settings)| {
            (selects_workloads(settings), stored.id().namespace != ROOT_NAMESPACE, Reverse(stored.age()))
        });
        Self(found.into_iter().map(|(_, settings)| settings).collect())
    }

    /// The same settings on top of `defaults`.
    pub(crate) fn with_defaults(&self, defaults: Option<&'a ProxySettings>) -> Self {
        Self(defaults.into_iter().chain(self.0.iter().copied()).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values of a field that accumulates, from the least to the most specific.
    pub(crate) fn all<T>(&self, field: impl Fn(&'a ProxySettings) -> Option<T>) -> Vec<T> {
        self.0.iter().copied().filter_map(field).collect()
    }

    /// The most specific value of a field.
    pub(crate) fn get<T>(&self, field: impl Fn(&'a ProxySettings) -> Option<T>) -> Option<T> {
        self.0.iter().rev().copied().find_map(field)
    }

    /// The number of proxies that a sidecar trusts. Settings for a whole namespace or mesh set it only for gateways,
    /// since any caller of such a sidecar can spoof its address.
    pub(crate) fn trusted_proxies_of_sidecar(&self) -> u32 {
        self.get(|one| one.connection.as_ref()?.num_trusted_proxies.filter(|_| selects_workloads(one))).unwrap_or(0)
    }
}

fn selects_workloads(settings: &ProxySettings) -> bool {
    settings.selector.as_ref().is_some_and(|selector| !selector.match_labels.is_empty())
        || settings.scope().has_targets()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{labels, mesh};

    #[test]
    fn the_most_specific_wins_and_then_the_oldest() {
        let web = "selector: {matchLabels: {app: web}},";
        let all = [
            ("default", web, 5),
            ("default", web, 4),
            ("default", "", 2),
            (ROOT_NAMESPACE, web, 3),
            (ROOT_NAMESPACE, "", 1),
            ("other", web, 9),
        ];
        let documents = all.map(|(namespace, scope, bytes)| {
            format!(
                "apiVersion: meshstore.io/v1\nkind: ProxySettings\nmetadata: {{name: s{bytes}, namespace: {namespace}}}\n\
                 spec: {{{scope} maxRequestBodyBytes: {bytes}}}\n"
            )
        });
        let snapshot = mesh(&documents.join("---\n"));
        for (namespace, app, expected) in
            [("default", "web", vec![1, 2, 3, 4, 5]), ("default", "db", vec![1, 2]), ("third", "db", vec![1])]
        {
            let applied = AppliedSettings::of(&snapshot, namespace, &labels(&[("app", app)]));
            assert_eq!(applied.all(|settings| settings.max_request_body_bytes), expected, "{namespace} {app}");
            assert_eq!(applied.get(|settings| settings.max_request_body_bytes), expected.last().copied());
        }
    }

    #[test]
    fn a_sidecar_trusts_proxies_only_by_settings_that_select_it() {
        for (scope, expected) in [("", 0), ("selector: {matchLabels: {app: web}},", 2)] {
            let snapshot = mesh(&format!(
                "{{apiVersion: meshstore.io/v1, kind: ProxySettings, metadata: {{name: a}}, \
                 spec: {{{scope} connection: {{numTrustedProxies: 2}}}}}}"
            ));
            let applied = AppliedSettings::of(&snapshot, "default", &labels(&[("app", "web")]));
            assert_eq!(applied.trusted_proxies_of_sidecar(), expected, "{scope}");
        }
    }
}
