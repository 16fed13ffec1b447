//! Mirrors: destinations that get copies of a route's requests.

use proto::envoy::config::{core::v3::RuntimeFractionalPercent, route::v3::route_action::RequestMirrorPolicy};

use super::{Context, Destination, HttpRoute, fault::share, routes::destination_cluster, validate::destination};
use crate::{
    model::{Percent, field::message},
    validate::Check,
};

message! {
    HttpMirror {
        destination: Option<Destination>,
        /// Unset means 100.
        percentage: Option<Percent>,
    }
}

/// The mirrors of an entry in Envoy's form. Those that get no requests are left out.
pub(super) fn policies(entry: &HttpRoute, context: Context<'_>) -> Vec<RequestMirrorPolicy> {
    let value = |percentage: &Option<Percent>| percentage.as_ref().map(|percentage| percentage.value);
    let single = (&entry.mirror, value(&entry.mirror_percentage).or(entry.mirror_percent.map(f64::from)));
    let listed = entry.mirrors.iter().map(|mirror| (&mirror.destination, value(&mirror.percentage)));
    let all = listed.chain([single]).filter_map(|(to, percent)| Some((to.as_ref()?, percent.unwrap_or(100.0))));
    let policy = |(to, percent)| RequestMirrorPolicy {
        cluster: destination_cluster(Some(to), context),
        runtime_fraction: Some(RuntimeFractionalPercent { default_value: Some(share(percent)), ..Default::default() }),
        // A server that routes by host would not know a name that ends with `-shadow`.
        disable_shadow_host_suffix_append: true,
        ..Default::default()
    };
    all.filter(|(_, percent)| *percent > 0.0).map(policy).collect()
}

pub(super) fn validate(check: &mut Check, field: &str, entry: &HttpRoute) {
    let older = entry.mirror_percent.map(|percent| Percent { value: percent.into() });
    check.percentage(format_args!("{field}.mirrorPercent"), older.as_ref());
    check.percentage(format_args!("{field}.mirrorPercentage.value"), entry.mirror_percentage.as_ref());
    if entry.mirror.is_some() {
        destination(check, &format!("{field}.mirror"), entry.mirror.as_ref());
    }
    if !entry.mirrors.is_empty() && entry.mirror.is_some() {
        check.issue(field, "mirror and mirrors exclude each other", "move mirror into mirrors");
    } else if !entry.mirrors.is_empty() && (older.is_some() || entry.mirror_percentage.is_some()) {
        check.warn(field, "mirrorPercentage has no effect on mirrors", "give each of them a percentage");
    }
    for (index, mirror) in entry.mirrors.iter().enumerate() {
        let field = format!("{field}.mirrors[{index}]");
        destination(check, &format!("{field}.destination"), mirror.destination.as_ref());
        check.percentage(format_args!("{field}.percentage.value"), mirror.percentage.as_ref());
    }
}
