//! The requests and limits of a proxy's container.
//!
//! - The mesh's defaults are fitted into the `LimitRange` objects of the namespace, so that they keep no pod from being
//!   created.
//! - What a namespace, a pod or a Gateway asks for is taken as it is. If that does not fit, Kubernetes says so.
//! - A default never contradicts such a value: a request is at most its limit.
//! - A `Guaranteed` pod stays so, unless such a value has a request that differs from its limit.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{LimitRange, LimitRangeItem},
    apimachinery::pkg::api::resource,
};
use kube::runtime::reflector::Store;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::json::items;

/// The resources that decide the quality of service class of a pod.
const QOS_RESOURCES: [&str; 2] = ["cpu", "memory"];

/// Quantities by resource name, as the `resources` of a container.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct ProxyResources {
    pub(crate) requests: BTreeMap<String, Quantity>,
    pub(crate) limits: BTreeMap<String, Quantity>,
}

impl ProxyResources {
    /// The `resources` of a container or of a pod's `spec`. They are empty if they cannot be parsed.
    fn of(owner: &Value) -> Self {
        Self::deserialize(&owner["resources"]).unwrap_or_default()
    }

    /// Whether these resources allow the class `Guaranteed`. In a pod template, a missing request equals its limit.
    pub(crate) fn is_guaranteed(&self) -> bool {
        QOS_RESOURCES.into_iter().all(|name| {
            let Some(limit) = self.limits.get(name).filter(|limit| limit.amount > 0.0) else { return false };
            // Kubernetes rounds quantities to thousandths.
            self.requests.get(name).is_none_or(|request| (request.amount - limit.amount).abs() < 1e-4)
        })
    }

    /// These values, in which a request without a limit is also the limit, and the reverse.
    pub(crate) fn equalized(mut self) -> Self {
        for name in QOS_RESOURCES {
            let Some(given) = self.limits.get(name).or(self.requests.get(name)).cloned() else { continue };
            self.requests.entry(name.to_owned()).or_insert_with(|| given.clone());
            self.limits.entry(name.to_owned()).or_insert(given);
        }
        self
    }

    /// These defaults, lowered to what the pod-level `resources` of `spec` leave. Kubernetes rejects a pod whose
    /// containers exceed those.
    pub(crate) fn within_pod(mut self, spec: &Value) -> Self {
        let pod = Self::of(spec);
        for (name, request) in &mut self.requests {
            let Some(total) = pod.requests.get(name) else { continue };
            let taken: f64 = containers(spec).filter_map(|one| Some(one.requests.get(name)?.amount)).sum();
            if request.amount > total.amount - taken {
                *request = Quantity::rounded(name, (total.amount - taken).max(0.0), f64::floor);
            }
        }
        for (name, limit) in &mut self.limits {
            if let Some(lower) = pod.limits.get(name).filter(|total| total.amount < limit.amount) {
                limit.clone_from(lower);
            }
        }
        self
    }

    /// These defaults, moved into the bounds for containers.
    pub(crate) fn within(&self, bounds: &[LimitRangeItem]) -> Self {
        let mut fitted = self.clone();
        for (name, own) in fitted.requests.iter_mut().chain(&mut fitted.limits) {
            for bound in bounds {
                let min = quantity(bound.min.as_ref(), name).filter(|min| own.amount < min.amount);
                let max = quantity(bound.max.as_ref(), name).filter(|max| own.amount > max.amount);
                *own = min.or(max).unwrap_or_else(|| own.clone());
            }
        }
        // To meet `maxLimitRequestRatio`, the request is raised. Lowering the limit instead would throttle or kill the
        // proxy.
        for (name, request) in &mut fitted.requests {
            let Some(limit) = fitted.limits.get(name) else { continue };
            for ratio in bounds.iter().filter_map(|bound| quantity(bound.max_limit_request_ratio.as_ref(), name)) {
                let amount = limit.amount / ratio.amount;
                if amount > request.amount {
                    *request = Quantity::rounded(name, amount, f64::ceil);
                }
            }
        }
        fitted
    }

    /// The limit of `cpu` in millicores, and the limit of `memory` in bytes.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a quantity is not negative, and the cast saturates"
    )]
    pub(crate) fn cpu_and_memory_limits(&self) -> [Option<u64>; 2] {
        [("cpu", 1e3), ("memory", 1.0)]
            .map(|(name, scale)| Some((self.limits.get(name)?.amount * scale) as u64).filter(|limit| *limit > 0))
    }

    /// These values, overridden by more specific ones.
    pub(crate) fn with(mut self, specific: &Self) -> Self {
        for (name, limit) in &specific.limits {
            if let Some(request) = self.requests.get_mut(name).filter(|request| request.amount > limit.amount) {
                request.clone_from(limit);
            }
        }
        for (name, request) in &specific.requests {
            if let Some(limit) = self.limits.get_mut(name).filter(|limit| limit.amount < request.amount) {
                limit.clone_from(request);
            }
        }
        self.requests.extend(specific.requests.clone());
        self.limits.extend(specific.limits.clone());
        self
    }
}

/// Whether the containers of a pod make it `Guaranteed`. If it has pod-level `resources`, only those decide its class.
pub(crate) fn is_guaranteed_by_containers(spec: &Value) -> bool {
    let pod = ProxyResources::of(spec);
    pod.requests.is_empty() && pod.limits.is_empty() && containers(spec).all(|one| one.is_guaranteed())
}

/// The resources of each container of a pod, with its init containers.
fn containers(spec: &Value) -> impl Iterator<Item = ProxyResources> {
    items(&spec["containers"]).iter().chain(items(&spec["initContainers"])).map(ProxyResources::of)
}

/// The bounds that a namespace sets for each container.
pub(crate) fn container_bounds(ranges: &Store<LimitRange>, namespace: &str) -> Vec<LimitRangeItem> {
    let own = ranges.state_filter(|range| range.metadata.namespace.as_deref() == Some(namespace));
    let all = own.iter().flat_map(|range| &range.spec).flat_map(|spec| &spec.limits);
    all.filter(|item| item.type_ == "Container").cloned().collect()
}

fn quantity(all: Option<&BTreeMap<String, resource::Quantity>>, name: &str) -> Option<Quantity> {
    Quantity::parse(&all?.get(name)?.0).ok()
}

/// A quantity of Kubernetes, such as `100m` or `128Mi`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(try_from = "Value", into = "String")]
pub(crate) struct Quantity {
    text: String,
    /// In cores or bytes.
    amount: f64,
}

impl Quantity {
    /// An amount of the resource `name`, in whole millicores or bytes.
    fn rounded(name: &str, amount: f64, round: fn(f64) -> f64) -> Self {
        let text = if name == "cpu" { format!("{}m", round(amount * 1e3)) } else { round(amount).to_string() };
        Self { text, amount }
    }

    /// Fails with what a valid value is.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let number = text.trim_end_matches(char::is_alphabetic);
        let unit = &text[number.len()..];
        let decimal = (-1..).zip(["m", "", "k", "M", "G", "T", "P"]).map(|(power, unit)| (unit, 1000_f64.powi(power)));
        let binary = (1..).zip(["Ki", "Mi", "Gi", "Ti", "Pi"]).map(|(power, unit)| (unit, 1024_f64.powi(power)));
        match (number.parse::<f64>(), decimal.chain(binary).find(|(known, _)| *known == unit)) {
            (Ok(number), Some((_, factor))) if number >= 0.0 => {
                Ok(Self { text: text.to_owned(), amount: number * factor })
            }
            _ => Err("a quantity, such as 100m or 128Mi"),
        }
    }
}

impl TryFrom<Value> for Quantity {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        Self::parse(value.as_str().unwrap_or(&value.to_string()))
            .map_err(|expected| format!("{value} is not {expected}"))
    }
}

impl From<Quantity> for String {
    fn from(quantity: Quantity) -> Self {
        quantity.text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn defaults_fit_the_bounds_and_yield_to_specific_values() {
        let cpu = |request, limit| json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
        let defaults: ProxyResources = from_value(cpu("10m", "1")).unwrap();
        for (bound, specific, expected) in [
            (json!({"min": {"cpu": "50m"}, "max": {"cpu": "500m"}}), json!({}), cpu("50m", "500m")),
            (json!({"min": {"cpu": "1m"}, "max": {"cpu": "4"}}), json!({}), cpu("10m", "1")),
            (json!({"maxLimitRequestRatio": {"cpu": "3"}}), json!({}), cpu("334m", "1")),
            (json!({"max": {"cpu": "500m"}}), json!({"requests": {"cpu": 2}}), cpu("2", "2")),
            (json!({}), json!({"limits": {"cpu": "5m"}}), cpu("5m", "5m")),
        ] {
            let fitted = defaults.within(&[from_value(bound).unwrap()]).with(&from_value(specific).unwrap());
            assert_eq!(json!(fitted), expected);
        }
    }
}
