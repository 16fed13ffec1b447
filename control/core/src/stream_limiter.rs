//! Limits what one service account can consume: open streams, their memory, and log lines.
//!
//! Owns: the number of open streams of each service account and certificate.
//! In:   the certificate of each caller.
//! Out:  [`OpenStream`], which a service holds as long as the stream is open.
//!
//! - Each proxy has a certificate of its own. A service account has as many proxies as its workload has instances.
//! - The workloads of a joined host count as one service account, that of the host: it can create any.
//! - If a certificate has too many streams, its oldest is evicted. After a lost connection, that stream is half-open.
//! - The tables grow with the open streams only.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tls::PeerInfo;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};
use tracing::warn;
use types::{RateLimiter, SpiffeId};

use crate::{Limits, certificates::SharedCertificateLog, peer};

/// Service accounts and certificates that a rate limiter tracks.
pub(crate) const KEYS_MAX: usize = 10_000;

/// What happens when a certificate opens one stream too many.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overflow {
    EvictOldest,
    Reject,
}

/// The certificate of a caller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Certificate {
    spiffe_id: SpiffeId,
    /// See [`OpenStream::quota_identity`].
    quota_identity: SpiffeId,
    id: CertificateId,
}

/// Distinguishes the certificates of one service account.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum CertificateId {
    Serial([u8; 16]),
    /// A certificate of another CA is identified by the caller's address.
    Address(Option<IpAddr>),
}

/// Counts the open streams of one method. Clones share the counts.
#[derive(Clone, Debug)]
pub struct StreamLimiter(Arc<LimiterState>, Option<SharedCertificateLog>);

#[derive(Debug)]
struct LimiterState {
    limits: Limits,
    stop: CancellationToken,
    open: Mutex<OpenStreams>,
}

#[derive(Debug)]
struct OpenStreams {
    last_number: u64,
    service_accounts: HashMap<SpiffeId, Usage>,
    /// The streams of each certificate, oldest first.
    certificates: HashMap<Certificate, VecDeque<(u64, CancellationToken)>>,
    opened: RateLimiter<Certificate>,
}

/// What a service account uses.
#[derive(Debug, Default)]
struct Usage {
    streams: usize,
    bytes: usize,
}

impl StreamLimiter {
    /// `stop` closes all its streams.
    pub(crate) fn new(limits: &Limits, stop: &CancellationToken) -> Self {
        let opened = RateLimiter::new(limits.stream_opens_max, Duration::from_mins(1), KEYS_MAX);
        let open =
            OpenStreams { last_number: 0, service_accounts: HashMap::new(), certificates: HashMap::new(), opened };
        Self(Arc::new(LimiterState { limits: limits.clone(), stop: stop.clone(), open: Mutex::new(open) }), None)
    }

    /// Counts a certificate against the host that `ca_log` says it descends from.
    pub(crate) fn by_host(self, ca_log: Option<SharedCertificateLog>) -> Self {
        Self(self.0, ca_log)
    }

    /// The [quota identity](OpenStream::quota_identity) of a request's caller.
    ///
    /// # Errors
    /// `Unauthenticated` for a caller without a certificate of the mesh.
    pub fn quota_identity_of<T>(&self, request: &Request<T>) -> Result<SpiffeId, Status> {
        let spiffe_id = peer::caller(request)?.id;
        let serial = request.extensions().get::<PeerInfo>().and_then(|info| info.serial);
        let host = self.1.as_ref().zip(serial).and_then(|(ca_log, serial)| ca_log.host_of(&serial));
        // The host counts only for a caller of the same trust domain, because another trust domain could reuse one of
        // our serial numbers.
        Ok(host.filter(|host| host.trust_domain() == spiffe_id.trust_domain()).unwrap_or(spiffe_id))
    }

    /// Counts a stream until the result is dropped.
    ///
    /// # Errors
    /// `Unauthenticated` for a caller without a certificate of the mesh, `ResourceExhausted` for one with too many
    /// streams.
    pub fn open<T>(&self, request: &Request<T>) -> Result<OpenStream, Status> {
        self.open_with(request, Overflow::EvictOldest)
    }

    pub(crate) fn open_with<T>(&self, request: &Request<T>, overflow: Overflow) -> Result<OpenStream, Status> {
        let spiffe_id = peer::caller(request)?.id;
        let info = request.extensions().get::<PeerInfo>();
        let serial = info.and_then(|info| info.serial);
        let id = serial.map_or_else(|| CertificateId::Address(info.map(|info| info.addr.ip())), CertificateId::Serial);
        let certificate = Certificate { quota_identity: self.quota_identity_of(request)?, spiffe_id, id };
        let limits = &self.0.limits;
        let mut open = self.0.open.lock();
        if let Err(wait) = open.opened.take(&certificate, 1, Instant::now()) {
            let max = limits.stream_opens_max;
            return Err(rate_limited(
                &certificate.quota_identity,
                &format!("opened {max} streams within a minute"),
                wait,
            ));
        }
        let streams = open.service_accounts.get(&certificate.quota_identity).map_or(0, |usage| usage.streams);
        if streams >= limits.account_streams_max {
            let text = format!(
                "{} has {streams} open streams on this member: use another member, or raise --limit account-streams-max",
                certificate.quota_identity
            );
            return Err(Status::resource_exhausted(text));
        }
        let streams = open.certificates.get(&certificate).map_or(0, VecDeque::len);
        if overflow == Overflow::Reject && streams >= limits.certificate_streams_max.max(1) {
            return Err(Status::resource_exhausted(format!(
                "this certificate has {streams} open streams: close unused gRPC channels, or raise --limit certificate-streams-max"
            )));
        }
        open.service_accounts.entry(certificate.quota_identity.clone()).or_default().streams += 1;
        open.last_number += 1;
        let number = open.last_number;
        let replaced = CancellationToken::new();
        let streams = open.certificates.entry(certificate.clone()).or_default();
        streams.push_back((number, replaced.clone()));
        if streams.len() > limits.certificate_streams_max.max(1)
            && let Some((_, oldest)) = streams.pop_front()
        {
            oldest.cancel();
        }
        drop(open);
        Ok(OpenStream { limiter: self.clone(), certificate, number, replaced, bytes: 0 })
    }

    /// Closes the streams of a certificate. `is_needed` is called only if it has any.
    pub(crate) fn close_unless(&self, certificate: &Certificate, is_needed: impl FnOnce() -> bool) {
        let streams = self.0.open.lock().certificates.get(certificate).cloned();
        for (_, replaced) in streams.filter(|_| !is_needed()).unwrap_or_default() {
            replaced.cancel();
        }
    }
}

/// Why streams are closed when the member shuts down.
pub(crate) fn stopping() -> Status {
    Status::unavailable("the server is stopping")
}

/// The status for a rate-limited call that can be retried after `wait`.
pub(crate) fn rate_limited(identity: &SpiffeId, what: &str, wait: Duration) -> Status {
    Status::resource_exhausted(format!("{identity} {what}: try again in {} s", wait.as_secs().saturating_add(1)))
}

/// A stream of a caller. Dropping it decrements the count.
#[derive(Debug)]
pub struct OpenStream {
    limiter: StreamLimiter,
    certificate: Certificate,
    number: u64,
    replaced: CancellationToken,
    bytes: usize,
}

impl OpenStream {
    /// The caller's SPIFFE ID.
    pub fn spiffe_id(&self) -> &SpiffeId {
        &self.certificate.spiffe_id
    }

    /// The identity whose limits the caller uses: the joined host that its certificate descends from, else its own.
    pub fn quota_identity(&self) -> &SpiffeId {
        &self.certificate.quota_identity
    }

    pub(crate) fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// The serial number of the caller's certificate, if the mesh's CA has issued it.
    pub(crate) fn serial(&self) -> Option<[u8; 16]> {
        if let CertificateId::Serial(serial) = self.certificate.id { Some(serial) } else { None }
    }

    /// Waits until the stream must be closed: the server stops, or newer streams of the same certificate have replaced
    /// it. Returns the reason for the client.
    pub async fn closed(&self) -> Status {
        tokio::select! {
            () = self.limiter.0.stop.cancelled() => stopping(),
            () = self.replaced.cancelled() => Status::aborted("newer streams with the same certificate have replaced this one"),
        }
    }

    /// Records that the stream retains `bytes` of what the client sent.
    pub(crate) fn set_retained_bytes(&mut self, bytes: usize) -> Result<(), Status> {
        let mut open = self.limiter.0.open.lock();
        let usage = open.service_accounts.entry(self.certificate.quota_identity.clone()).or_default();
        let others = usage.bytes - self.bytes;
        let max = self.limiter.0.limits.account_names_bytes_max;
        if bytes > self.bytes && others + bytes > max {
            let text = format!(
                "the proxies of {} have too many ports, or subscribe to too many resources that do not exist: that takes more than {max} bytes (--limit account-names-bytes-max)",
                self.certificate.quota_identity
            );
            return Err(Status::resource_exhausted(text));
        }
        (usage.bytes, self.bytes) = (others + bytes, bytes);
        Ok(())
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut open = self.limiter.0.open.lock();
        if let Some(usage) = open.service_accounts.get_mut(&self.certificate.quota_identity) {
            usage.streams -= 1;
            usage.bytes -= self.bytes;
            if usage.streams == 0 {
                open.service_accounts.remove(&self.certificate.quota_identity);
            }
        }
        if let Some(streams) = open.certificates.get_mut(&self.certificate) {
            streams.retain(|(number, _)| *number != self.number);
            if streams.is_empty() {
                open.certificates.remove(&self.certificate);
            }
        }
    }
}

/// Rate-limits log lines about callers, so that no caller fills the log. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct LogLimiter(Arc<Mutex<LogRateLimiters>>);

#[derive(Debug)]
struct LogRateLimiters {
    allowed: RateLimiter<SpiffeId>,
    /// The notices that log lines are suppressed.
    notices: RateLimiter<SpiffeId>,
}

impl LogLimiter {
    pub(crate) fn new(limits: &Limits) -> Self {
        let hour = Duration::from_hours(1);
        let allowed = RateLimiter::new(limits.account_log_lines_max, hour, KEYS_MAX);
        Self(Arc::new(Mutex::new(LogRateLimiters { allowed, notices: RateLimiter::new(1, hour, KEYS_MAX) })))
    }

    /// Whether a line about the caller may be written now.
    pub(crate) fn allows(&self, identity: &SpiffeId) -> bool {
        let mut lines = self.0.lock();
        let now = Instant::now();
        let allowed = lines.allowed.take(identity, 1, now).is_ok();
        if !allowed && lines.notices.take(identity, 1, now).is_ok() {
            warn!(%identity, "the proxies of a service account cause too many log lines, suppressing most of them");
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits { account_streams_max: 3, certificate_streams_max: 2, account_names_bytes_max: 10, ..Limits::default() }
    }

    fn request(service_account: &str, serial: u8) -> Request<()> {
        let mut request = Request::new(());
        request.extensions_mut().insert(PeerInfo {
            spiffe_id: Some(
                SpiffeId::parse(&format!("spiffe://cluster.local/ns/default/sa/{service_account}")).unwrap(),
            ),
            serial: Some([serial; 16]),
            ..PeerInfo::without_certificate(([127, 0, 0, 1], 1).into())
        });
        request
    }

    #[test]
    fn an_infinite_wait_does_not_overflow() {
        let spiffe_id = peer::caller(&request("a", 1)).unwrap();
        assert_eq!(rate_limited(&spiffe_id, "is too large", Duration::MAX).code(), tonic::Code::ResourceExhausted);
    }

    #[test]
    fn the_oldest_of_too_many_streams_of_a_certificate_is_evicted() {
        let limiter = StreamLimiter::new(&limits(), &CancellationToken::new());
        let first = limiter.open(&request("a", 1)).unwrap();
        let second = limiter.open(&request("a", 1)).unwrap();
        assert!(!first.replaced.is_cancelled());
        let third = limiter.open(&request("a", 1)).unwrap();
        assert!(first.replaced.is_cancelled() && !second.replaced.is_cancelled() && !third.replaced.is_cancelled());
    }

    #[test]
    fn a_service_account_has_a_bounded_number_of_streams() {
        let limiter = StreamLimiter::new(&limits(), &CancellationToken::new());
        let mut open: Vec<_> = (1..=3).map(|serial| limiter.open(&request("a", serial)).unwrap()).collect();
        let rejected = limiter.open(&request("a", 4)).unwrap_err();
        assert_eq!(rejected.code(), tonic::Code::ResourceExhausted);
        assert!(rejected.message().contains("account-streams-max"), "{rejected}");
        limiter.open(&request("b", 4)).expect("another service account has its own streams");
        open.pop();
        open.push(limiter.open(&request("a", 4)).expect("one was closed"));
        drop(open);
        assert!(limiter.0.open.lock().service_accounts.is_empty() && limiter.0.open.lock().certificates.is_empty());
    }

    #[test]
    fn a_certificate_opens_a_bounded_number_of_streams_in_a_minute() {
        let limiter = StreamLimiter::new(&Limits { stream_opens_max: 5, ..limits() }, &CancellationToken::new());
        for _ in 0..5 {
            limiter.open(&request("a", 1)).unwrap();
        }
        let rejected = limiter.open(&request("a", 1)).unwrap_err();
        assert!(rejected.message().contains("opened 5 streams within a minute: try again in"), "{rejected}");
        limiter.open(&request("a", 2)).expect("another certificate");
    }

    #[test]
    fn the_streams_of_a_service_account_share_their_memory() {
        let limiter = StreamLimiter::new(&limits(), &CancellationToken::new());
        let mut first = limiter.open(&request("a", 1)).unwrap();
        let mut second = limiter.open(&request("a", 2)).unwrap();
        first.set_retained_bytes(8).unwrap();
        assert_eq!(second.set_retained_bytes(3).unwrap_err().code(), tonic::Code::ResourceExhausted);
        first.set_retained_bytes(7).unwrap();
        second.set_retained_bytes(3).unwrap();
        drop(first);
        second.set_retained_bytes(10).unwrap();
    }

    #[test]
    fn log_lines_are_bounded_by_service_account() {
        let log = LogLimiter::new(&Limits { account_log_lines_max: 2, ..limits() });
        let service_account = |name: &str| peer::caller(&request(name, 1)).unwrap();
        assert_eq!([(); 4].map(|()| log.allows(&service_account("a"))), [true, true, false, false]);
        assert!(log.allows(&service_account("b")));
    }
}
