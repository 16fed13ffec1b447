use std::{
    net::IpAddr,
    pin::pin,
    task::{Context, Poll, Waker},
};

use tokio::sync::oneshot::error::TryRecvError;

use super::*;
use crate::{
    Awaits, Evicted, Reservation, Slot,
    connection_table::account::{READER_TICKS_MAX, reservation::PROGRESS_BYTES},
};

struct Client {
    slot: Slot,
    evicted: Evicted,
    reservation: Reservation,
}

impl Client {
    fn holding(table: &Arc<ConnectionTable>, host: u8, usage: Usage) -> Self {
        let (slot, evicted) = table.admit(IpAddr::from([10, 0, 0, host])).unwrap();
        Self { reservation: slot.account().reserve(usage), slot, evicted }
    }

    fn is_shed(&mut self) -> bool {
        self.evicted.try_recv() == Err(TryRecvError::Closed)
    }
}

fn table(connections: usize) -> Arc<ConnectionTable> {
    ConnectionTable::with_budget("connections-max", connections, Some(Usage { bytes: 1_600, requests: 16 }))
}

fn request(bytes: usize) -> Usage {
    Usage { bytes, requests: 1 }
}

#[tokio::test(start_paused = true)]
async fn a_trickle_is_shed_even_beside_a_lively_stream_and_the_others_yield_until_it_is_closed() {
    let table = table(100);
    let [mut slow, mut fast] = [500, 900].map(|bytes| Client::holding(&table, 1, request(bytes)));
    let mut transfers = [&slow, &slow, &fast].map(|client| client.slot.account().begin_transfer(Awaits::Sender, 10));
    for _ in 0..3 {
        table.tick();
        for (transfer, bytes) in transfers.iter_mut().zip([1, PROGRESS_BYTES, PROGRESS_BYTES]) {
            transfer.advance(bytes);
        }
    }
    fast.reservation.resize(1_100);
    assert!(slow.is_shed() && !fast.is_shed());
    let has_turn = || fast.slot.account().poll_turn(&mut Context::from_waker(Waker::noop())).is_ready();
    assert!(!has_turn());
    drop((slow, transfers));
    assert!(has_turn());
    assert_eq!(table.load(Resource::Memory), Load { used: 1_100, budget: 1_600, shed: 1 });
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_is_shed_only_when_it_has_stopped() {
    let table = table(100);
    let mut clients = [1, 2].map(|host| Client::holding(&table, host, request(300)));
    let [mut slow, _unread] = clients.each_ref().map(|one| one.slot.account().begin_transfer(Awaits::Reader, 0));
    let mut other = Client::holding(&table, 3, request(1));
    table.tick();
    slow.advance(PROGRESS_BYTES);
    for (ticks, bytes, expected) in [(READER_TICKS_MAX, 1_400, [false, true]), (1, 1_401, [true, true])] {
        (0..ticks).for_each(|_| table.tick());
        other.reservation.resize(bytes);
        assert_eq!(clients.each_mut().map(Client::is_shed), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn new_work_is_refused_in_stages_before_a_stream_is_closed() {
    let table = table(100);
    let [regular, new] = [1, 2].map(|host| Client::holding(&table, host, Usage::bytes(1)));
    drop(regular.slot.account().reserve(request(1)));
    let mut stream = Client::holding(&table, 3, request(1));
    for (bytes, refusals) in [(1_500, 0), (1_620, 1), (1_700, 2), (1_770, 3), (1_820, 4)] {
        stream.reservation.resize(bytes);
        let connects = |host| table.admit(IpAddr::from([10, 0, 0, host])).is_some();
        let requests = |client: &Client| client.slot.account().admits_request();
        let admitted = [requests(&stream), connects(3), requests(&new), connects(4), requests(&regular)];
        assert_eq!(admitted, std::array::from_fn(|stage| stage >= refusals), "{bytes} bytes");
        assert!(!stream.is_shed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_table_refuses_connections_until_one_has_stalled() {
    let table = table(2);
    let mut clients = [1, 1].map(|host| Client::holding(&table, host, request(1)));
    let _upload = clients[1].slot.account().begin_transfer(Awaits::Sender, 0);
    for is_admitted in [false, false, true] {
        assert_eq!(table.admit(IpAddr::from([10, 0, 0, 1])).is_some(), is_admitted);
        table.tick();
    }
    assert_eq!(clients.each_mut().map(Client::is_shed), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn silent_connections_from_many_addresses_displace_no_request() {
    for (connections, bytes) in [(16, 1), (1_000, 50)] {
        let table = table(connections);
        let mut office = [0; 4].map(|host| Client::holding(&table, host, request(100)));
        let _silent: Vec<_> = (1..100).map(|host| Client::holding(&table, host, Usage::bytes(bytes))).collect();
        assert_eq!(office.each_mut().map(Client::is_shed), [false; 4]);
    }
}

/// A stream of `connection` that holds `usage` for `namespace`. `None` if it is refused.
fn stream(connection: &Slot, namespace: &str, usage: Usage) -> Option<(Task, Reservation)> {
    let task = connection.account().begin_stream();
    let mut reservation = task.account().reserve(request(0));
    reservation.route_to(&Some(namespace.into())).then(|| {
        reservation.resize(usage.bytes);
        (task, reservation)
    })
}

fn is_shed(task: &Task) -> bool {
    let run = pin!(std::future::pending::<()>());
    pin!(task.account().run(run)).poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(None)
}

#[tokio::test(start_paused = true)]
async fn a_namespace_uses_what_is_idle_and_loses_its_streams_but_not_the_shared_connection() {
    for usage in [request(400), request(1)] {
        let table = table(100);
        let mut shared = Client::holding(&table, 1, Usage::bytes(1));
        let shop: Vec<_> = std::iter::from_fn(|| stream(&shared.slot, "shop", usage)).collect();
        assert!(shop.len() * usage.bytes >= 1_600 || shop.len() >= 16);
        assert!(!shop.iter().any(|(task, _)| is_shed(task)), "refusals are enough while it is alone");
        let bank: Vec<_> = (0..7).map(|_| stream(&shared.slot, "bank", request(usage.bytes / 4)).unwrap()).collect();
        assert!(shop.iter().all(|(task, _)| is_shed(task)));
        assert!(!bank.iter().any(|(task, _)| is_shed(task)) && !shared.is_shed());
        assert!(table.shed_by_namespace().keys().all(|(namespace, _)| &**namespace == "shop"));
        drop((shop, bank));
        assert_eq!([Resource::Memory, Resource::Requests].map(|resource| table.load(resource).used), [1, 0]);
        assert!(table.totals.may_work());
    }
}

#[tokio::test(start_paused = true)]
async fn work_in_the_background_outlives_its_connection_and_is_shed_first() {
    let table = table(100);
    let first = Client::holding(&table, 1, request(100));
    let mirror = first.slot.account().begin_background();
    let _mirrored = mirror.account().reserve(request(1_000));
    let _queued = first.slot.account().reserve(Usage::bytes(10));
    drop(first);
    assert_eq!(table.load(Resource::Memory).used, 1_010);
    let mut second = Client::holding(&table, 2, request(700));
    assert!(is_shed(&mirror) && !second.is_shed());
}

#[tokio::test(start_paused = true)]
async fn a_lower_budget_sheds_at_once_but_never_an_exempt_connection() {
    let table = table(100);
    let mut clients = [1, 2].map(|host| Client::holding(&table, host, request(400)));
    clients[0].slot.exempt();
    table.set_budget(Usage { bytes: 100, requests: 16 });
    assert_eq!(clients.each_mut().map(Client::is_shed), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_work_ends_only_after_a_task_has_run() {
    let table = table(100);
    let client = Client::holding(&table, 1, request(1));
    let mut next_work = pin!(table.next_work(Duration::from_millis(1)));
    assert!(tokio::time::timeout(Duration::from_hours(1), &mut next_work).await.is_err());
    client.slot.account().run(pin!(async {})).await;
    next_work.await;
}

#[tokio::test(start_paused = true)]
async fn streams_are_woken_together_and_end_with_their_connection() {
    let table = table(100);
    let client = Client::holding(&table, 1, request(1));
    let account = client.slot.account().clone();
    let [woken, endless] = [2, usize::MAX].map(|mut polls| {
        let task = account.begin_stream();
        let work = std::future::poll_fn(move |_| {
            polls -= 1;
            if polls == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::spawn(async move { task.account().run(pin!(work)).await })
    });
    tokio::task::yield_now().await;
    account.wake_streams();
    assert_eq!((woken.await.unwrap(), account.open_streams()), (Some(()), 1));
    drop(client);
    std::future::poll_fn(|cx| account.poll_streams_ended(cx)).await;
    assert_eq!(endless.await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn connections_count_in_the_shares_of_their_streams() {
    for namespaces in [&["shop"][..], &["shop", "wiki"]] {
        let table = ConnectionTable::with_budget("test", 1_000, Some(Usage { bytes: 30_000, requests: 1_000 }));
        let open = |host| {
            let client = Client::holding(&table, host, Usage::bytes(300));
            let streams = namespaces.iter().map(|namespace| stream(&client.slot, namespace, request(10)));
            streams.collect::<Option<Vec<_>>>().map(|streams| (streams, client))
        };
        let _open: Vec<_> = (1..).map_while(open).collect();
        let bank = Client::holding(&table, 200, Usage::bytes(100));
        assert!(bank.slot.account().admits_request() && stream(&bank.slot, "bank", request(10)).is_some());
        assert!(!table.shed_by_namespace().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn what_an_ended_stream_has_left_counts_for_its_connection() {
    let table = table(100);
    let mut client = Client::holding(&table, 1, Usage::bytes(1));
    let _bank = stream(&client.slot, "bank", request(1));
    let (task, mut unsent) = stream(&client.slot, "shop", request(1)).unwrap();
    drop(task);
    unsent.resize(3_000);
    assert!(client.is_shed() && table.shed_by_namespace().is_empty());
}
