//! The filters that decide by the client's address: source ranges, and limits for each client.

use std::{net::IpAddr, sync::Arc};

use http::StatusCode;
use proto::route as wire;
use types::rate::{Charge, Enforcement, FailureMode, Rate};

use super::{Decision, FilterRequest, HttpFilter};
use crate::{
    DenialReason, LocalReply, RecordedAttributes, ResponseFlags,
    http_filters::ValuesBeforeScripts,
    protobuf::{XdsError, status_code},
    ranges::Ranges,
    rate_limits::{bucket_key, network_of},
    request::{RealClient, forwarded_address},
};

/// Finds the client behind trusted proxies, for the filters that follow. Source: nginx's `real_ip_recursive`.
#[derive(Debug)]
struct RealIp {
    header: Option<http::HeaderName>,
    trusted: Ranges,
}

pub(super) fn real_ip(wire: &wire::ForwardedHeaders) -> Option<Result<Arc<dyn HttpFilter>, XdsError>> {
    let is_needed = !wire.real_ip_header.is_empty() || !wire.trusted_ranges.is_empty();
    is_needed.then(|| {
        Ok(Arc::new(RealIp {
            header: wire.real_ip_header.parse().ok(),
            trusted: Ranges::compile(&wire.trusted_ranges)?,
        }) as _)
    })
}

impl HttpFilter for RealIp {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let peer = request.connection.peer_address.ip();
        let direct = request.connection.load_balancer.map_or(peer, |address| address.ip());
        let mut client = direct;
        if self.trusted.is_empty() || self.trusted.contain(direct) {
            client = peer;
            let lines = self.header.iter().flat_map(|name| ValuesBeforeScripts::of(request.head, name));
            // The gateway has appended its peer to `X-Forwarded-For`.
            let hops = lines
                .flat_map(|line| line.split(|byte| *byte == b','))
                .rev()
                .skip(self.header.as_ref().is_some_and(|name| name == "x-forwarded-for").into());
            for hop in hops {
                client = forwarded_address(hop);
                if !self.trusted.contain(client) {
                    break;
                }
            }
        }
        request.head.extensions.insert(RealClient(client.to_canonical()));
        Decision::Continue
    }

    fn is_rechecked(&self) -> bool {
        true
    }

    fn is_indeterminate(&self, _request: &FilterRequest<'_>, _recorded: RecordedAttributes) -> bool {
        false
    }
}

#[derive(Debug)]
struct SourceRanges {
    ranges: Ranges,
    denies: bool,
}

pub(super) fn source_ranges(wire: &wire::SourceRanges) -> Result<Arc<dyn HttpFilter>, XdsError> {
    Ok(Arc::new(SourceRanges { ranges: Ranges::compile(&wire.ranges)?, denies: wire.denies }))
}

impl HttpFilter for SourceRanges {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        if self.ranges.contain(request.client()) != self.denies {
            return Decision::Continue;
        }
        let reply =
            LocalReply::denying(DenialReason::SourceAddress, "source_range_denied", StatusCode::FORBIDDEN, "Forbidden");
        Decision::LocalReply(reply)
    }

    fn is_rechecked(&self) -> bool {
        true
    }
}

/// The limits that a route has for each client address. The proxy keeps the counts.
#[derive(Debug)]
pub struct ClientLimits {
    /// Routes with the same ID count together.
    pub id: Arc<str>,
    /// The requests that one client may have in flight.
    pub concurrent_requests_max: Option<u32>,
    /// The rate limits of each client, each with the ID of its buckets.
    rates: Vec<(Arc<str>, Rate)>,
    exempt: Ranges,
    status: StatusCode,
}

pub(super) fn limits(wire: wire::ClientLimits) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let rate =
        |one: &proto::ratelimit::Rate| Ok((format!("{}/{}", wire.id, one.per).into(), crate::rate_limits::rate(one)?));
    Ok(Arc::new(Arc::new(ClientLimits {
        rates: wire.rates.iter().map(rate).collect::<Result<_, XdsError>>()?,
        concurrent_requests_max: Some(wire.concurrent_requests_max).filter(|max| *max > 0),
        exempt: Ranges::compile(&wire.exempt_ranges)?,
        status: status_code("status", wire.status)?,
        id: wire.id.into(),
    })))
}

impl HttpFilter for Arc<ClientLimits> {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        if self.exempt.contain(request.client()) { Decision::Continue } else { Decision::ClientLimits(self.clone()) }
    }
}

impl ClientLimits {
    /// What one request of this client costs.
    pub fn charges(&self, client: IpAddr) -> Vec<Charge> {
        let enforcement = Enforcement { is_global: false, is_dry_run: false, failure_mode: FailureMode::LocalShare };
        let key = bucket_key([network_of(client)]);
        let charge = |(limit, rate)| Charge { limit, key, client: None, rate, cost: 1, enforcement };
        self.rates.iter().cloned().map(charge).collect()
    }

    /// The response to a request beyond a limit.
    pub fn denial(&self) -> LocalReply {
        let details = format!("client_limit[{}]", self.id);
        let reply = LocalReply::denying(DenialReason::RateLimited, details, self.status, "too many requests");
        LocalReply { flags: ResponseFlags::RATE_LIMITED, ..reply }
    }
}
