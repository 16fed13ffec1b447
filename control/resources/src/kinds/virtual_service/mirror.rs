//! Traffic mirroring: the fields of `mirrors`, and the validation of all mirror settings.

use super::{Destination, HttpRoute, check_destination};
use crate::{
    document::{Percent, field::message},
    kinds::check::ResourceCheck,
};

/// Each mirror multiplies the requests that a proxy sends. Source: the Gateway API's limit on the filters of a rule.
const MIRRORS_MAX: usize = 16;

message! {
    /// One destination for mirrored requests.
    HttpMirror {
        /// Required. Where the mirrored requests go.
        destination: Option<Destination>,
        /// The share of requests to mirror. Default: 100.
        percentage: Option<Percent>,
    }
}

pub(super) fn validate(check: &mut ResourceCheck, field: &str, entry: &HttpRoute) {
    check.percentage(format_args!("{field}.mirrorPercent"), entry.mirror_percent);
    check.percentage(format_args!("{field}.mirrorPercentage.value"), entry.mirror_percentage.as_ref());
    if entry.mirror.is_some() {
        check_destination(check, &format!("{field}.mirror"), entry.mirror.as_ref());
    }
    if !entry.mirrors.is_empty() && entry.mirror.is_some() {
        check.error(field, "mirror and mirrors are mutually exclusive", "move mirror into mirrors");
    } else if !entry.mirrors.is_empty() && (entry.mirror_percent.is_some() || entry.mirror_percentage.is_some()) {
        check.warn(field, "mirrorPercentage has no effect on mirrors", "give each of them a percentage");
    }
    if entry.mirrors.len() > MIRRORS_MAX {
        check.error(format_args!("{field}.mirrors"), format!("at most {MIRRORS_MAX} mirrors are allowed"), "");
    }
    for (index, mirror) in entry.mirrors.iter().enumerate() {
        let field = format!("{field}.mirrors[{index}]");
        check_destination(check, &format!("{field}.destination"), mirror.destination.as_ref());
        check.percentage(format_args!("{field}.percentage.value"), mirror.percentage.as_ref());
    }
}
