//! The region, zone and subzone of a workload.

use std::collections::BTreeMap;

/// The labels with a workload's region, zone and subzone.
pub const LOCALITY_LABELS: [&str; 3] =
    ["topology.kubernetes.io/region", "topology.kubernetes.io/zone", "topology.istio.io/subzone"];

/// The label with `REGION.ZONE.SUBZONE`. It has precedence over the three others.
pub(crate) const ISTIO_LOCALITY_LABEL: &str = "istio-locality";

/// Region, zone and subzone. Unknown parts are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Locality<'a>(pub [&'a str; 3]);

impl<'a> Locality<'a> {
    /// Parses `REGION/ZONE/SUBZONE`.
    pub fn parse(text: &'a str) -> Self {
        Self::split(text, '/')
    }

    fn split(text: &'a str, separator: char) -> Self {
        let mut parts = text.split(separator);
        Self([(); 3].map(|()| parts.next().unwrap_or_default()))
    }

    /// The locality in the labels of a workload or proxy.
    pub fn of_labels(labels: &'a BTreeMap<String, String>) -> Self {
        match labels.get(ISTIO_LOCALITY_LABEL) {
            Some(whole) => Self::split(whole, '.'),
            None => Self(LOCALITY_LABELS.map(|name| labels.get(name).map_or("", String::as_str))),
        }
    }

    /// Its known parts, as labels.
    pub fn labels(self) -> impl Iterator<Item = (String, String)> {
        let known = LOCALITY_LABELS.into_iter().zip(self.0).filter(|(_, part)| !part.is_empty());
        known.map(|(name, part)| (name.to_owned(), part.to_owned()))
    }

    /// Its zone as the pattern `REGION/ZONE`.
    pub fn zone_pattern(self) -> String {
        self.0[..2].join("/")
    }

    /// Whether its zone is known.
    pub fn has_zone(self) -> bool {
        !self.0[1].is_empty()
    }

    /// Whether it lies in `pattern`, where `*` or a missing part means all.
    pub fn is_in(self, pattern: &str) -> bool {
        pattern.split('/').zip(self.0).all(|(wanted, part)| wanted == "*" || wanted == part)
    }
}
