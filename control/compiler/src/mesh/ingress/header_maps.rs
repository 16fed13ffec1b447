//! Reads the `ConfigMap` resources whose keys and values are headers.
//!
//! As in ingress-nginx, a class works without such a `ConfigMap`, but an Ingress that cannot use its own is closed.

use std::collections::BTreeMap;

use ingress_nginx::{Finding, Reference, Setting, VALUE_BYTES_MAX, settings, snippet::set_header};
use model::HeaderChanges;
use resources::{Id, kinds::config_map::ConfigMap};

use super::{Class, ServedIngress};
use crate::mesh::Snapshot;

/// The headers of one `ConfigMap`, and what is wrong with them.
#[derive(Default)]
pub(crate) struct ConfiguredHeaders {
    pub(crate) changes: HeaderChanges,
    pub(crate) findings: Vec<Finding>,
}

impl From<Finding> for ConfiguredHeaders {
    fn from(finding: Finding) -> Self {
        Self { findings: vec![finding], ..Self::default() }
    }
}

impl Class<'_> {
    /// The headers of the key `proxy-set-headers` or `add-headers`.
    pub(crate) fn header_map(self, key: &Setting<Reference>) -> ConfiguredHeaders {
        let Some(id) = self.reference(key) else { return ConfiguredHeaders::default() };
        let field = key.key_field();
        match entries(self.snapshot, &id) {
            Ok(entries) => translate(entries, &field),
            Err(message) => Finding::warning(field, message, "").into(),
        }
    }
}

impl ServedIngress<'_> {
    /// The headers of `auth-proxy-set-headers`. They apply only to the Ingress's own `auth-url`.
    pub(crate) fn auth_headers(self, snapshot: &Snapshot) -> ConfiguredHeaders {
        let setting = settings::AUTH_PROXY_SET_HEADERS;
        let own_url = self.annotations.as_written(settings::AUTH_URL);
        let mut headers = match own_url.and_then(|_| self.header_entries(snapshot, setting)) {
            None => ConfiguredHeaders::default(),
            Some(Ok(entries)) => translate(entries, &setting.field()),
            Some(Err(finding)) => finding.into(),
        };
        // Any header that cannot be sent closes the routes, because the authorization service may base its decision on
        // that header.
        for finding in &mut headers.findings {
            finding.closes = true;
        }
        headers
    }

    /// The response headers of `custom-headers`. Their values have no variables.
    pub(crate) fn custom_headers(self, snapshot: &Snapshot) -> ConfiguredHeaders {
        let entries = match self.header_entries(snapshot, settings::CUSTOM_HEADERS) {
            None => return ConfiguredHeaders::default(),
            Some(Ok(entries)) => entries,
            Some(Err(finding)) => return finding.into(),
        };
        let field = settings::CUSTOM_HEADERS.field();
        let allowed = self.annotations.value(settings::GLOBAL_ALLOWED_RESPONSE_HEADERS);
        if let Some(name) = entries.keys().find(|name| !allowed.contains(name)) {
            let suggestion = "add it to global-allowed-response-headers in the ConfigMap of the class";
            return Finding::closing(field, format!("the header {name:?} is not allowed"), suggestion).into();
        }
        // The values are checked without their dollar signs, which would begin variables.
        let masked = entries.iter().map(|(name, value)| (name.clone(), value.replace('$', "_"))).collect();
        let mut headers = translate(&masked, &field);
        for (name, value) in entries.iter().filter(|(_, value)| http::HeaderValue::from_str(value.trim()).is_ok()) {
            if let Some(format) = headers.changes.set.get_mut(&name.to_ascii_lowercase()) {
                *format = value.trim().replace('%', "%%");
            }
        }
        headers
    }

    fn header_entries<'s>(
        self,
        snapshot: &'s Snapshot,
        annotation: &Setting<Reference>,
    ) -> Option<Result<&'s Entries, Finding>> {
        let closing = |message: String| Finding::closing(annotation.field(), message, "");
        Some(self.reference(snapshot, annotation)?.and_then(|id| entries(snapshot, &id).map_err(closing)))
    }

    /// What is wrong with the headers that its annotations name.
    pub(crate) fn header_findings(self, snapshot: &Snapshot) -> Vec<Finding> {
        [self.auth_headers(snapshot).findings, self.custom_headers(snapshot).findings].concat()
    }
}

type Entries = BTreeMap<String, String>;

fn entries<'s>(snapshot: &'s Snapshot, id: &Id) -> Result<&'s Entries, String> {
    let map = snapshot.get(id).and_then(|stored| stored.spec::<ConfigMap>());
    let entries = &map.ok_or_else(|| format!("there is no {id}"))?.data;
    if entries.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > VALUE_BYTES_MAX {
        return Err(format!("the headers of {id} have more than {VALUE_BYTES_MAX} bytes"));
    }
    Ok(entries)
}

fn translate(entries: &Entries, field: &str) -> ConfiguredHeaders {
    let mut headers = ConfiguredHeaders::default();
    for (name, value) in entries {
        if set_header(&mut headers.changes, name, value.trim()).is_none() {
            let message = format!("the header {name:?} is not set, because its name or its value is not supported");
            headers.findings.push(Finding::warning(field, message, "use only the variables that snippets may use"));
        }
    }
    headers
}
