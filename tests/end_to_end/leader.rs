//! Leader election for singleton tasks, against a real store.

use std::{future::pending, time::Duration};

use client::{Client, Code, Config, Delete, Get, Op, Tenure};
use harness::{Server, eventually};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_leaders_write_fails() {
    let server = Server::start().await;
    let store = Client::connect(&Config::new([server.endpoint()])).unwrap();
    let (elected, mut fences) = mpsc::channel(2);
    let _candidates = [(); 2].map(|()| {
        let store = store.clone();
        let elected = elected.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let work = |tenure: Tenure| async {
                elected.send(tenure.fence).await.unwrap();
                pending().await
            };
            store.run_as_leader("lock", Duration::from_mins(1), || async {}, work).await;
        }))
    });
    let first = fences.recv().await.unwrap();
    store.write_fenced(&first, vec![Op::put("state", "first")]).await.unwrap();
    let queued = || async { store.get(Get::prefix("lock/")).await.ok().filter(|found| found.count == 2) };
    let queue = eventually("both candidates", queued).await.kvs;
    assert!(fences.is_empty(), "only one candidate is the leader");

    // As after a long pause: the first leader has lost the lock, and does not know it.
    let holder = queue.into_iter().min_by_key(|kv| kv.create_revision).unwrap();
    store.delete(Delete::key(holder.key)).await.unwrap();
    let second = fences.recv().await.unwrap();
    store.write_fenced(&second, vec![Op::put("state", "second")]).await.unwrap();
    let rejection = store.write_fenced(&first, vec![Op::put("state", "stale")]).await.unwrap_err();
    assert_eq!(rejection.code(), Some(Code::FailedPrecondition));
    assert_eq!(store.get(Get::key("state")).await.unwrap().kvs[0].value, "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_resigns_leaves_the_queue_and_releases_its_lock() {
    let server = Server::start().await;
    let connect = || Client::connect(&Config::new([server.endpoint()])).unwrap();
    let store = connect();
    let queued = || async { store.get(Get::prefix("lock/")).await.unwrap().kvs.len() };
    let clients = [connect(), connect(), connect()];
    let (elected, mut leaders) = mpsc::channel(3);
    let mut candidates = Vec::new();
    for (index, candidate) in clients.iter().cloned().enumerate() {
        let elected = elected.clone();
        candidates.push(AbortOnDropHandle::new(tokio::spawn(async move {
            let work = |_tenure| async {
                elected.send(index).await.unwrap();
                pending().await
            };
            candidate.run_as_leader("lock", Duration::from_hours(1), || async {}, work).await;
        })));
        eventually("the candidate is queued", || async { (queued().await > index).then_some(()) }).await;
    }
    assert_eq!(leaders.recv().await, Some(0));
    clients[1].resign_all().await;
    clients[0].resign_all().await;
    assert_eq!(queued().await, 1);
    assert_eq!(leaders.recv().await, Some(2));
    drop(candidates);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_do_its_work_hands_it_over() {
    let server = Server::start().await;
    let store = Client::connect(&Config::new([server.endpoint()])).unwrap();
    let (elected, mut leaders) = mpsc::channel(2);
    let candidate = |is_able: bool| {
        let store = store.clone();
        let elected = elected.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let work = async |tenure: Tenure| {
                tenure.report(is_able);
                elected.send(is_able).await.unwrap();
                pending().await
            };
            store.run_as_leader("lock", Duration::from_hours(1), || async {}, work).await;
        }))
    };
    let _cut_off = candidate(false);
    assert_eq!(leaders.recv().await, Some(false));
    let _connected = candidate(true);
    assert_eq!(leaders.recv().await, Some(true));
}
