//! The sessions that have ended by a logout, at this gateway or at any other.
//!
//! - This gateway refuses a session at once, and reports the logout until a server has stored it.
//! - Without a server, sessions go on with the list that the gateway has.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use agent::{ServerConnection, ServerConnections};
use bytes::Bytes;
use filters::Login;
use futures_util::{StreamExt, stream};
use oidc::{SignOutList, SignOuts, logout_token, now};
use parking_lot::Mutex;
use proto::mesh::{SyncLogoutsRequest, UserLogouts, observe_client::ObserveClient};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::session::Session;

const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between two rounds of calls, however many users log out.
const SYNC_PAUSE: Duration = Duration::from_millis(500);
const SYNC_TIMEOUT: Duration = Duration::from_secs(15);
const CONCURRENT_CALLS: usize = 16;
/// How long requests wait for the first copy of a list.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// The users in one report.
const BATCH_MAX: usize = 100;
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The lists of all logins of a gateway.
#[derive(Default)]
pub(super) struct Logouts {
    /// The list of logouts of each login, by the login's cookie secret.
    lists: Mutex<HashMap<Bytes, Arc<List>>>,
    changed: Notify,
}

struct List {
    token: String,
    wait_until: Instant,
    loaded: CancellationToken,
    state: Mutex<ListState>,
}

#[derive(Default)]
struct ListState {
    ended: SignOutList,
    unreported: SignOutList,
    /// The revision of the last response, and the `lost` token of its connection. A revision holds only for that
    /// connection, because the next one may lead to a restored store.
    position: Option<(i64, CancellationToken)>,
}

impl Logouts {
    /// Waits briefly for the list of a login, so that a replica which has just started accepts no ended session.
    pub(super) async fn loaded(&self, login: &Login) {
        let list = self.list(&login.cookie_secret);
        if Instant::now() < list.wait_until {
            let _late = timeout_at(list.wait_until, list.loaded.cancelled()).await;
        }
    }

    pub(super) fn contains(&self, login: &Login, session: &Session) -> bool {
        self.list(&login.cookie_secret).state.lock().ended.contains(&session.id.user, session.id.issued)
    }

    pub(super) fn add(&self, login: &Login, Session { id, expires, .. }: &Session) {
        let record = SignOuts::of(id.issued, *expires);
        let list = self.list(&login.cookie_secret);
        let mut state = list.state.lock();
        state.ended.merge(&id.user, &record, now());
        state.unreported.merge(&id.user, &record, now());
        self.changed.notify_one();
    }

    fn list(&self, cookie_secret: &Bytes) -> Arc<List> {
        let create = || {
            self.changed.notify_one();
            Arc::new(List {
                token: logout_token(cookie_secret),
                wait_until: Instant::now() + LOAD_TIMEOUT,
                loaded: CancellationToken::new(),
                state: Mutex::default(),
            })
        };
        self.lists.lock().entry(cookie_secret.clone()).or_insert_with(create).clone()
    }

    /// Exchanges the lists with the control plane. `configured` returns the cookie secrets of the current routes.
    pub(super) async fn run(&self, mut connections: ServerConnections, configured: impl Fn() -> Vec<Bytes>) {
        loop {
            let connection = connections.next().await;
            let lists = self.keep_only(&configured());
            let sync = |list: Arc<List>| list.sync(connection.clone());
            stream::iter(lists).for_each_concurrent(CONCURRENT_CALLS, sync).await;
            sleep(SYNC_PAUSE).await;
            let _unchanged = timeout(SYNC_INTERVAL, self.changed.notified()).await;
        }
    }

    /// Returns the lists of these secrets, and the other lists for a last report.
    fn keep_only(&self, secrets: &[Bytes]) -> Vec<Arc<List>> {
        for secret in secrets {
            self.list(secret);
        }
        let kept: HashSet<&[u8]> = secrets.iter().map(|secret| &secret[..]).collect();
        let mut lists = self.lists.lock();
        let all = lists.values().cloned().collect();
        lists.retain(|secret, _| kept.contains(&secret[..]));
        all
    }
}

impl List {
    async fn sync(self: Arc<Self>, connection: ServerConnection) {
        let (request, sent) = self.request();
        let mut client = ObserveClient::new(connection.channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let Ok(Ok(response)) = timeout(SYNC_TIMEOUT, client.sync_logouts(request)).await else {
            tracing::debug!("cannot exchange logouts with the control plane, will try again");
            return;
        };
        let response = response.into_inner();
        let time = now();
        let mut state = self.state.lock();
        state.ended.retain(|_, record| record.expires > time);
        for UserLogouts { user, sessions } in &response.changed {
            state.ended.merge(user, &SignOuts::decode(sessions), time);
        }
        if response.is_stored {
            state.unreported.retain(|user, record| sent.get(user) != Some(record));
        }
        state.position = Some((response.revision, connection.lost));
        self.loaded.cancel();
    }

    /// The next request, and the records that it reports.
    fn request(&self) -> (SyncLogoutsRequest, BTreeMap<String, SignOuts>) {
        let state = self.state.lock();
        let position = state.position.as_ref().filter(|(_, lost)| !lost.is_cancelled());
        let revision = position.map_or(0, |(revision, _)| *revision);
        let mut request = SyncLogoutsRequest { token: self.token.clone(), revision, unreported: Vec::new() };
        let mut sent = BTreeMap::new();
        for (user, record) in state.unreported.records().take(BATCH_MAX) {
            request.unreported.push(UserLogouts { user: user.clone(), sessions: record.encode().into() });
            sent.insert(user.clone(), record.clone());
        }
        (request, sent)
    }
}
