//! Leader elections, compatible with etcd's clients and `etcdctl elect`.

use crate::{
    Client, ClientError, Compare, Event, Get, GetResponse, Op, Put, Session, SortBy, SortOrder, Txn, WatchOptions,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use types::{KeyRange, LeaseId, Revision};

/// A won election.
#[derive(Clone, Debug)]
pub struct Leadership {
    client: Client,
    key: Bytes,
    created: Revision,
    lease: LeaseId,
}

impl Session {
    /// Waits until this session is the leader, and publishes `proposal` to all observers. To stop waiting, close the
    /// session.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the session expired meanwhile.
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        proposal: impl Into<Bytes>,
    ) -> Result<Leadership, ClientError> {
        let proposal = proposal.into();
        let entry = self.queue(&prefix(name.as_ref()), proposal.clone()).await?;
        let won =
            Leadership { client: self.client().clone(), key: entry.key, created: entry.created, lease: self.lease() };
        won.proclaim_if_changed(proposal).await?;
        Ok(won)
    }
}

fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

impl Leadership {
    /// The leader's key, which exists as long as the leadership.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Publishes another value to all observers.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the leadership is lost.
    pub async fn proclaim(&self, proposal: impl Into<Bytes>) -> Result<(), ClientError> {
        let put = Put { lease: Some(self.lease), ..Put::new(self.key.clone(), proposal) };
        self.while_leading(Op::Put(put)).await
    }

    /// Publishes `proposal` unless the leader's key has it already. A session that campaigned before still has its key,
    /// perhaps with another proposal.
    async fn proclaim_if_changed(&self, proposal: Bytes) -> Result<(), ClientError> {
        let found = self.client.get(Get::key(self.key.clone())).await?;
        if found.kvs.first().is_some_and(|kv| kv.value != proposal) { self.proclaim(proposal).await } else { Ok(()) }
    }

    /// Resigns the leadership.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the leadership was lost already.
    pub async fn resign(self) -> Result<(), ClientError> {
        self.while_leading(Op::delete(self.key.clone())).await
    }

    async fn while_leading(&self, op: Op) -> Result<(), ClientError> {
        let is_leader = Compare::create_revision(self.key.clone()).equal(self.created.get());
        let done = self.client.txn(Txn::new().when(is_leader).then(op)).await?;
        if done.succeeded {
            return Ok(());
        }
        Err(ClientError::Rejected { code: tonic::Code::Unknown, text: "election: not leader".to_owned() })
    }
}

/// The state of an observer.
enum ObserverState {
    /// Waits for a leader.
    NoLeader,
    /// Waits for changes of this leader's key, from revision `next` on.
    Leader { key: Bytes, next: Revision },
}

impl Client {
    /// Yields the current leader's proposal and all later ones. Quick changes may be skipped. Ends after an error.
    pub fn observe(&self, name: &[u8]) -> impl Stream<Item = Result<GetResponse, ClientError>> + Send + use<> {
        let observer = Observer { client: self.clone(), prefix: prefix(name).into() };
        stream::try_unfold((observer, ObserverState::NoLeader), |(observer, before)| async move {
            let (found, now) = observer.next(before).await?;
            Ok(Some((found, (observer, now))))
        })
    }
}

struct Observer {
    client: Client,
    prefix: Bytes,
}

impl Observer {
    async fn next(&self, mut observed: ObserverState) -> Result<(GetResponse, ObserverState), ClientError> {
        loop {
            let found = match observed {
                ObserverState::NoLeader => self.leader().await?,
                ObserverState::Leader { key, next } => match self.change(key, next).await? {
                    Some(found) => found,
                    None => self.leader().await?,
                },
            };
            if let Some(kv) = found.kvs.first() {
                let leader = ObserverState::Leader { key: kv.key.clone(), next: kv.mod_revision.next() };
                return Ok((found, leader));
            }
            let candidates = KeyRange::prefix(self.prefix.clone());
            self.client.wait_for(candidates, found.revision.next(), Event::is_create).await?;
            observed = ObserverState::NoLeader;
        }
    }

    /// The current leader.
    async fn leader(&self) -> Result<GetResponse, ClientError> {
        let sort = Some((SortBy::Create, SortOrder::Ascend));
        self.client.get(Get { limit: Some(1), sort, ..Get::prefix(self.prefix.clone()) }).await
    }

    /// Waits for the leader's next proposal. `None` if it has lost the leadership.
    async fn change(&self, key: Bytes, from: Revision) -> Result<Option<GetResponse>, ClientError> {
        let options = WatchOptions { start: Some(from), ..WatchOptions::default() };
        let mut watch = self.client.watch(KeyRange::One(key), options).await?;
        while let Some(batch) = watch.next().await {
            let batch = batch?;
            match batch.events.into_iter().last() {
                Some(Event::Put { kv, .. }) => {
                    let header = batch.header;
                    let revision = batch.revision;
                    return Ok(Some(GetResponse { header, revision, kvs: vec![kv], more: false, count: 1 }));
                }
                Some(Event::Delete { .. }) => return Ok(None),
                None => {}
            }
        }
        Err(ClientError::Protocol("a watch was canceled without a reason"))
    }
}
