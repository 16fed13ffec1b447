//! The open taps of one member.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use proto::mesh::{AccessLogEntries, AccessLogEntry, TapConfig, TapFilter};
use tokio::sync::{mpsc, watch};
use tonic::Status;
use types::{RateLimiter, SpiffeId};

/// Access log entries per second, if a subscriber sets no limit.
const RATE_DEFAULT: u32 = 100;

/// All subscribers, and the tap configuration that proxies get for them.
pub(crate) struct Taps {
    subscribers_max: usize,
    user_subscribers_max: usize,
    rate_max: u32,
    subscribers: Mutex<Subscribers>,
    tap_config: watch::Sender<TapConfig>,
}

#[derive(Default)]
struct Subscribers {
    last_id: u64,
    open: Vec<Subscriber>,
}

struct Subscriber {
    id: u64,
    /// The viewer or editor that has opened it.
    user: Option<SpiffeId>,
    filter: TapFilter,
    rate: u32,
    limiter: RateLimiter<()>,
    sender: mpsc::Sender<AccessLogEntries>,
    /// Entries that were dropped since the last message.
    dropped: u64,
}

impl Taps {
    pub(crate) fn new(subscribers_max: usize, user_subscribers_max: usize, rate_max: u32) -> Self {
        Self {
            subscribers_max,
            user_subscribers_max,
            rate_max,
            subscribers: Mutex::default(),
            tap_config: watch::Sender::default(),
        }
    }

    /// The entries per second that a subscriber gets; a `requested` rate of 0 means the default.
    pub(super) fn rate(&self, requested: u32) -> u32 {
        if requested == 0 { RATE_DEFAULT.min(self.rate_max) } else { requested.min(self.rate_max) }
    }

    /// Subscribes to the tap configuration for proxies.
    pub(super) fn tap_configs(&self) -> watch::Receiver<TapConfig> {
        self.tap_config.subscribe()
    }

    /// Sends matching access log entries of this member's proxies to `sender`, until the result is dropped. `user`: the
    /// viewer or editor whose limit it counts against.
    pub(super) fn open(
        self: &Arc<Self>,
        user: Option<SpiffeId>,
        filter: TapFilter,
        rate: u32,
        sender: mpsc::Sender<AccessLogEntries>,
    ) -> Result<OpenTap, Status> {
        let mut subscribers = self.subscribers.lock();
        if subscribers.open.len() >= self.subscribers_max {
            let text = format!(
                "{} taps are already open on this member: --limit taps-max allows no more",
                self.subscribers_max
            );
            return Err(Status::resource_exhausted(text));
        }
        if user.is_some()
            && subscribers.open.iter().filter(|subscriber| subscriber.user == user).count() >= self.user_subscribers_max
        {
            let text = format!(
                "you have {} taps open already: --limit user-taps-max allows no more",
                self.user_subscribers_max
            );
            return Err(Status::resource_exhausted(text));
        }
        subscribers.last_id += 1;
        let id = subscribers.last_id;
        let limiter = RateLimiter::new(rate.into(), Duration::from_secs(1), 1);
        subscribers.open.push(Subscriber { id, user, filter, rate, limiter, sender, dropped: 0 });
        self.tap_config.send_replace(tap_config(&subscribers.open));
        Ok(OpenTap { taps: Arc::clone(self), id })
    }

    /// Passes access log entries to the matching taps.
    pub(super) fn publish(&self, requests: &[AccessLogEntry]) {
        if self.tap_config.borrow().filters.is_empty() {
            return;
        }
        let now = Instant::now();
        for subscriber in &mut self.subscribers.lock().open {
            subscriber.receive(requests, now);
        }
    }
}

impl Subscriber {
    fn receive(&mut self, requests: &[AccessLogEntry], now: Instant) {
        let matching: Vec<_> = requests.iter().filter(|request| self.filter.matches(request)).collect();
        let all = matching.len() as u64;
        let allowed: Vec<_> =
            matching.into_iter().filter(|_| self.limiter.take(&(), 1, now).is_ok()).cloned().collect();
        let sent = allowed.len() as u64;
        if sent == 0 {
            self.dropped += all;
            return;
        }
        let message = AccessLogEntries { requests: allowed, dropped: self.dropped + all - sent };
        match self.sender.try_send(message) {
            Ok(()) => self.dropped = 0,
            Err(_) => self.dropped += all,
        }
    }
}

/// All filters, each once. One without conditions replaces the others.
fn tap_config(subscribers: &[Subscriber]) -> TapConfig {
    let mut filters = Vec::new();
    for subscriber in subscribers {
        if !filters.contains(&subscriber.filter) {
            filters.push(subscriber.filter.clone());
        }
    }
    if filters.contains(&TapFilter::default()) {
        filters = vec![TapFilter::default()];
    }
    TapConfig { filters, rate_max: subscribers.iter().map(|subscriber| subscriber.rate).max().unwrap_or_default() }
}

/// An open tap. Dropping it closes the tap.
pub(super) struct OpenTap {
    taps: Arc<Taps>,
    id: u64,
}

impl Drop for OpenTap {
    fn drop(&mut self) {
        let mut subscribers = self.taps.subscribers.lock();
        subscribers.open.retain(|subscriber| subscriber.id != self.id);
        self.taps.tap_config.send_replace(tap_config(&subscribers.open));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(count: usize) -> Vec<AccessLogEntry> {
        vec![AccessLogEntry { response_code: 503, ..AccessLogEntry::default() }; count]
    }

    #[test]
    fn proxies_get_the_filters_of_the_open_taps() {
        let taps = Arc::new(Taps::new(2, 1, 1000));
        let (sender, _receiver) = mpsc::channel(1);
        let failed = TapFilter { failed: true, ..TapFilter::default() };
        let filters = |taps: &Taps| taps.tap_configs().borrow().filters.clone();
        assert_eq!(filters(&taps), []);
        let first = taps.open(None, failed.clone(), 7, sender.clone()).expect("the first");
        assert_eq!((filters(&taps), taps.tap_configs().borrow().rate_max), (vec![failed.clone()], 7));
        let all = taps.open(None, TapFilter::default(), 5, sender.clone()).expect("the second");
        assert_eq!(filters(&taps), [TapFilter::default()]);
        assert!(taps.open(None, failed.clone(), 1, sender).is_err(), "there are two");
        drop(all);
        assert_eq!(filters(&taps), [failed]);
        drop(first);
        assert_eq!(filters(&taps), []);
    }

    #[test]
    fn one_user_does_not_take_all_taps() {
        let taps = Arc::new(Taps::new(10, 1, 1000));
        let open = |name: &str| {
            let user = SpiffeId::parse(&format!("spiffe://mesh/ns/meshstore-system/sa/editor-{name}")).expect("valid");
            taps.open(Some(user), TapFilter::default(), 1, mpsc::channel(1).0)
        };
        let first = open("ed").expect("the first");
        assert!(open("ed").is_err() && open("eva").is_ok());
        drop(first);
        assert!(open("ed").is_ok());
    }

    #[test]
    fn a_subscriber_gets_the_count_of_dropped_entries() {
        let taps = Arc::new(Taps::new(1, 1, 1000));
        let (sender, mut receiver) = mpsc::channel(1);
        let _open = taps.open(None, TapFilter::default(), 10, sender).expect("open");
        let mut next = || receiver.try_recv().map(|message| (message.requests.len(), message.dropped)).ok();
        taps.publish(&requests(4));
        taps.publish(&requests(2)); // The subscriber is slow.
        assert_eq!((next(), next()), (Some((4, 0)), None));
        taps.publish(&requests(9)); // Four are allowed in this second.
        assert_eq!(next(), Some((4, 7)));
    }
}
