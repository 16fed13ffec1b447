//! Asks the provider whether sessions are still valid, and remembers their newest tokens.
//!
//! - A provider may accept a refresh token only once. So a session has one call at a time, and that call runs in a
//!   task that outlives the request. A request with an older cookie gets the remembered tokens.
//! - A refusal applies only to the tokens that were refused. Another replica may have given the browser newer ones.
//! - While the provider is unavailable, sessions go on.

use std::{
    collections::{HashMap, HashSet},
    mem,
    sync::Arc,
    time::Duration,
};

use filters::Login;
use futures_util::{StreamExt, stream::FuturesUnordered};
use net::ConnectionTable;
use oidc::{LoginError, Providers, Tokens, now};
use parking_lot::Mutex;
use quick_cache::{Weighter, sync::Cache};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::session::{Session, SessionId};
use crate::overload;

const CACHE_BYTES_MAX: u64 = 32 << 20;
const EXPECTED_SESSIONS: usize = 1_000;
/// The calls in progress for the logins of one namespace. Further sessions are treated as during an outage.
const NAMESPACE_CALLS_MAX: usize = 256;
/// How long after the start of a call requests wait for it.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The pause after a failed call.
const RETRY_SECONDS: u64 = 10;
/// For this long after a failed call, requests do not wait for the next one.
const OUTAGE_SECONDS: u64 = 60;
/// For this long, an open stream leaves a due refresh to a request, whose response can carry the new cookie.
const STREAM_DELAY_SECONDS: u64 = 30;
/// The time between two calls for an open stream.
const STREAM_INTERVAL_SECONDS: u64 = 60;

/// Identifies a session in the cache of refreshes. The key has the login's secret, because a tenant can forge any
/// session ID in the cookies of its own login. It has the session's start, so that a copy of a refused cookie does not
/// get the tokens of the user's next login.
type Key = ([u8; 32], SessionId, u64);

fn key_of(login: &Login, session: &Session) -> Key {
    (login.secret, session.id.clone(), session.started)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Valid,
    Unavailable,
    /// Token introspection has reported the token as inactive. This ends only open streams, since a provider need not
    /// support introspection for refresh tokens.
    Inactive,
    Refused,
}

/// The result of a session's last call.
struct Outcome {
    tokens: Tokens,
    verdict: Verdict,
    /// Seconds of Unix time.
    time: u64,
    bytes: usize,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Key, Arc<Outcome>> for ByBytes {
    fn weight(&self, (_, id, _): &Key, outcome: &Arc<Outcome>) -> u64 {
        (size_of::<(Key, Outcome)>() + id.user.len() + outcome.bytes) as u64
    }
}

/// A call to the provider.
struct Call {
    login: Arc<Login>,
    session: Session,
    is_for_stream: bool,
    wait_until: Instant,
    done: CancellationToken,
}

/// The refreshes of all logins of a gateway.
pub(super) struct Refreshes {
    outcomes: Cache<Key, Arc<Outcome>, ByBytes>,
    /// The secrets of the logins at the last [`Self::keep_only`].
    secrets: Mutex<HashSet<[u8; 32]>>,
    /// The calls that are queued or running, by namespace.
    calls: Mutex<HashMap<String, HashMap<Key, Arc<Call>>>>,
    queue: Mutex<Vec<Arc<Call>>>,
    queued: Notify,
}

impl Default for Refreshes {
    fn default() -> Self {
        let outcomes = Cache::with_weighter(EXPECTED_SESSIONS, CACHE_BYTES_MAX, ByBytes);
        Self {
            outcomes,
            secrets: Mutex::default(),
            calls: Mutex::default(),
            queue: Mutex::default(),
            queued: Notify::new(),
        }
    }
}

impl Refreshes {
    /// Gives a request's session its newest tokens, after a refresh if one is due. Returns whether it is valid.
    pub(super) async fn check_request(&self, login: &Arc<Login>, session: &mut Session) -> bool {
        let (verdict, age) = self.catch_up(login, session);
        let has_failed_within = |seconds: u64| verdict == Verdict::Unavailable && age < seconds;
        if verdict == Verdict::Refused || !session.tokens.is_due(now()) || has_failed_within(RETRY_SECONDS) {
            return verdict != Verdict::Refused;
        }
        if let Some(call) = self.start(login, session, false)
            && !has_failed_within(OUTAGE_SECONDS)
        {
            let _late = timeout_at(call.wait_until, call.done.cancelled()).await;
        }
        self.catch_up(login, session).0 != Verdict::Refused
    }

    /// As [`Self::check_request`], for an open stream. The stream does not wait, and sees the result at its next check.
    pub(super) fn check_stream(&self, login: &Arc<Login>, session: &mut Session) -> bool {
        let (verdict, age) = self.catch_up(login, session);
        let is_valid = matches!(verdict, Verdict::Valid | Verdict::Unavailable);
        if is_valid
            && age >= STREAM_INTERVAL_SECONDS
            && session.tokens.is_due(now().saturating_sub(STREAM_DELAY_SECONDS))
        {
            self.start(login, session, true);
        }
        is_valid
    }

    /// Gives a session its newest tokens, without a call.
    pub(super) fn update(&self, login: &Login, session: &mut Session) {
        self.catch_up(login, session);
    }

    /// As [`Self::update`]. Returns the last verdict on those tokens, and its age in seconds.
    fn catch_up(&self, login: &Login, session: &mut Session) -> (Verdict, u64) {
        let key = key_of(login, session);
        let known = self.outcomes.get(&key).filter(|known| known.tokens.obtained >= session.tokens.obtained);
        let Some(known) = known else {
            // The open streams of this session need the tokens that another replica has obtained.
            if session.tokens.refresh_token.is_some() {
                self.remember(key, session.tokens.clone(), Verdict::Valid, 0);
            }
            return (Verdict::Valid, u64::MAX);
        };
        if known.tokens.obtained > session.tokens.obtained {
            session.tokens = known.tokens.clone();
        }
        (known.verdict, now().saturating_sub(known.time))
    }

    /// Stores an outcome, unless a newer one is known.
    fn remember(&self, key: Key, tokens: Tokens, verdict: Verdict, time: u64) {
        let bytes = serde_json::to_vec(&tokens).map_or(0, |json| json.len());
        let _exclusive = self.calls.lock();
        if self.outcomes.peek(&key).is_none_or(|known| (known.tokens.obtained, known.time) <= (tokens.obtained, time)) {
            self.outcomes.insert(key, Arc::new(Outcome { tokens, verdict, time, bytes }));
        }
    }

    /// Starts a call, or finds the one in progress. `None` at the limit, or if a call has just replaced these tokens.
    fn start(&self, login: &Arc<Login>, session: &Session, is_for_stream: bool) -> Option<Arc<Call>> {
        let key = key_of(login, session);
        let mut all = self.calls.lock();
        let calls = all.entry(login.namespace().to_owned()).or_default();
        if let Some(call) = calls.get(&key) {
            return Some(call.clone());
        }
        let is_replaced = self.outcomes.peek(&key).is_some_and(|known| known.tokens.obtained > session.tokens.obtained);
        if is_replaced || calls.len() >= NAMESPACE_CALLS_MAX {
            return None;
        }
        let call = Arc::new(Call {
            login: login.clone(),
            session: session.clone(),
            is_for_stream,
            wait_until: Instant::now() + WAIT_MAX,
            done: CancellationToken::new(),
        });
        calls.insert(key, call.clone());
        self.queue.lock().push(call.clone());
        self.queued.notify_one();
        Some(call)
    }

    /// Forgets the tokens of all other logins.
    pub(super) fn keep_only(&self, logins: &[Arc<Login>]) {
        let secrets: HashSet<_> = logins.iter().map(|login| login.secret).collect();
        if *self.secrets.lock() != secrets {
            self.outcomes.retain(|(secret, ..), _| secrets.contains(secret));
            *self.secrets.lock() = secrets;
        }
    }

    /// Performs the calls, each with an account in `table`.
    pub(super) async fn run(&self, providers: &Providers, table: &Arc<ConnectionTable>) {
        // After a restart of this task, its earlier calls would never finish.
        self.calls.lock().clear();
        let mut running = FuturesUnordered::new();
        loop {
            let queued = mem::take(&mut *self.queue.lock());
            for call in queued {
                running.push(self.perform(providers, table, call));
            }
            tokio::select! {
                () = self.queued.notified() => {}
                Some(()) = running.next() => {}
            }
        }
    }

    async fn perform(&self, providers: &Providers, table: &Arc<ConnectionTable>, call: Arc<Call>) {
        let Call { login, session, .. } = &*call;
        let task = table.begin_background(Some(login.namespace().into()));
        let asked = overload::run_in_background(task, Box::pin(call.ask(providers))).await;
        let asked = asked.unwrap_or_else(|| Err(LoginError::Unavailable("the gateway is overloaded".to_owned())));
        let (tokens, verdict) = asked.unwrap_or_else(|error| {
            tracing::debug!(issuer = login.client.issuer, %error, "cannot refresh a session");
            let is_outage = matches!(error, LoginError::Unavailable(_));
            (session.tokens.clone(), if is_outage { Verdict::Unavailable } else { Verdict::Refused })
        });
        let key = key_of(login, session);
        self.remember(key.clone(), tokens, verdict, now());
        self.calls.lock().retain(|_, calls| {
            calls.remove(&key);
            !calls.is_empty()
        });
        call.done.cancel();
    }
}

impl Call {
    async fn ask(&self, providers: &Providers) -> Result<(Tokens, Verdict), LoginError> {
        let client = providers.client(self.login.namespace(), &self.login.client).await?;
        let old = &self.session.tokens;
        // A stream cannot deliver a new cookie, and the browser may still need its refresh token at another replica.
        if self.is_for_stream
            && let Some(is_active) = client.introspect(old).await?
        {
            return Ok((old.clone(), if is_active { Verdict::Valid } else { Verdict::Inactive }));
        }
        Ok((client.refresh(old).await?, Verdict::Valid))
    }
}
