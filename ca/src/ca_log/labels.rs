//! The labels that join tokens bind. The record of a certificate has those of its token, and the control plane checks a
//! workload's labels against them.

use std::collections::BTreeMap;

/// Labels of a workload.
pub type Labels = BTreeMap<String, String>;

/// Maximum number of labels that a token binds.
const LABELS_MAX: usize = 32;
/// Longest key and longest value of a label, bytes. Source: Kubernetes' labels.
const KEY_BYTES_MAX: usize = 317;
const VALUE_BYTES_MAX: usize = 63;

/// Whether a token can bind these labels.
pub(super) fn are_valid(labels: &Labels) -> bool {
    let is_text = |text: &str, longest| text.len() <= longest && text.bytes().all(|byte| byte.is_ascii_graphic());
    labels.len() <= LABELS_MAX
        && labels.iter().all(|(key, value)| {
            !key.is_empty() && is_text(key, KEY_BYTES_MAX) && is_text(value, VALUE_BYTES_MAX) && !value.contains('/')
        })
}
