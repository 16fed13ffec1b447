//! Lists of IP addresses and CIDR ranges.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use types::parse_range;

use crate::protobuf::XdsError;

/// An ordered list of ranges, each with whether it includes its addresses or is an exception.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(Arc<[(IpNet, bool)]>);

impl Ranges {
    pub(crate) fn compile(texts: &[String]) -> Result<Self, XdsError> {
        let entry = |text: &String| {
            let exception = text.strip_prefix('!');
            let range = parse_range(exception.unwrap_or(text)).map_err(|_| XdsError::invalid("range", text))?;
            Ok((range, exception.is_none()))
        };
        texts.iter().map(entry).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contain(&self, address: IpAddr) -> bool {
        let first = self.0.iter().find(|(range, _)| range.contains(&address.to_canonical()));
        first.is_some_and(|(_, is_included)| *is_included)
    }
}
