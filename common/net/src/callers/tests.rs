use std::{future::pending, pin::pin};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{Request, Response, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use tokio::time::sleep;
use tonic::{Code, body::Body};

use super::*;

const MIB: usize = 1 << 20;

fn budgets() -> CallerBudgets {
    let limits = CallerLimits { caller_bytes_max: 4 * MIB, callers_bytes_max: 16 * MIB, ..CallerLimits::default() };
    let budgets = CallerBudgets::new(CallerLimits { caller_calls_max: 2, ..limits });
    tokio::spawn(budgets.clone().supervise());
    budgets
}

fn request(bytes: usize) -> Request<Body> {
    let body = Body::new(Full::new(Bytes::from(vec![0; bytes])));
    Request::builder().header(CONTENT_TYPE, "application/grpc").body(body).unwrap()
}

/// A call whose response has frames of these sizes, and then stays open.
async fn call(budget: CallerBudget, kind: CallKind, request_bytes: usize, frames: &[usize]) -> Response<Body> {
    let frames: Vec<_> = frames.iter().map(|bytes| Ok::<_, Status>(Frame::data(vec![0; *bytes].into()))).collect();
    let body = Body::new(StreamBody::new(stream::iter(frames).chain(stream::pending::<Result<Frame<Bytes>, _>>())));
    let respond = async |_| Response::builder().header(CONTENT_TYPE, "application/grpc").body(body).unwrap();
    budget.serve(request(request_bytes), kind, respond).await
}

/// The next data of a response, or the code with which it has ended.
async fn next(response: &mut Response<Body>) -> Result<Bytes, Code> {
    if let Some(status) = Status::from_header_map(response.headers()) {
        return Err(status.code());
    }
    let frame = response.frame().await.unwrap().unwrap();
    frame.into_data().map_err(|frame| Status::from_header_map(frame.trailers_ref().unwrap()).unwrap().code())
}

async fn first_frame(budget: CallerBudget, bytes: usize) -> Result<Bytes, Code> {
    next(&mut call(budget, CallKind::Finite, 0, &[bytes]).await).await
}

#[tokio::test(start_paused = true)]
async fn unread_responses_fail_only_the_large_calls_of_their_own_caller() {
    let budgets = budgets();
    let unread = first_frame(budgets.open("shop", false, None), 5 * MIB - 100_000).await.unwrap();
    assert_eq!(first_frame(budgets.open("shop", false, None), MIB).await, Err(Code::ResourceExhausted));
    assert!(first_frame(budgets.open("shop", false, None), 100).await.is_ok());
    assert!(first_frame(budgets.open("bank", false, None), MIB).await.is_ok());
    assert_eq!(budgets.refused(), ["shop"]);
    drop(unread);
    assert!(first_frame(budgets.open("shop", false, None), MIB).await.is_ok());
    assert_eq!(budgets.0.held.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn streams_wait_for_as_long_as_their_caller_reads() {
    let budget = budgets().open("shop", false, None);
    let mut streams = Vec::new();
    for _ in 0..20 {
        streams.push(call(budget.clone(), CallKind::ClientStream, 0, &[LARGE_BYTES, MIB]).await);
    }
    let mut renewals = call(budget.clone(), CallKind::ClientStream, 0, &[1, 1]).await;
    for stream in streams.iter_mut().chain([&mut renewals]) {
        next(stream).await.unwrap();
    }
    let read_slowly = async |stream| {
        let frame = next(stream).await;
        sleep(PROGRESS_TIMEOUT / 2).await;
        frame.is_ok()
    };
    let renew = async { next(&mut renewals).now_or_never().is_some() };
    let read = futures_util::future::join_all(streams.iter_mut().map(read_slowly));
    assert_eq!(tokio::join!(biased; read, renew), (vec![true; 20], true));
}

#[tokio::test(start_paused = true)]
async fn large_requests_in_progress_delay_no_other_call() {
    let budget = budgets().open("shop", false, None);
    let _open = call(budget.clone(), CallKind::Finite, 3 * MIB, &[]).await;
    assert!(call(budget, CallKind::Finite, MIB / 2, &[1]).now_or_never().is_some_and(|put| put.headers().len() == 1));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stalls_gives_up_its_permits() {
    let budget = budgets().open("shop", false, None);
    let mut stalled = Vec::new();
    for _ in 0..2 {
        let mut range = call(budget.clone(), CallKind::Finite, 0, &[1]).await;
        stalled.push((next(&mut range).await, range));
    }
    assert_eq!(budget.0.caller.building.available_permits(), 0);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(budget.0.caller.building.available_permits(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_caller_is_served_after_others_have_taken_the_total() {
    let budgets = budgets();
    let mut open = Vec::new();
    for number in 0..20 {
        let budget = budgets.open(&number.to_string(), false, None);
        open.extend(std::iter::from_fn(|| budget.charge(LARGE_BYTES - 1).ok()));
    }
    assert!(first_frame(budgets.open("kubelet", false, None), 100).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_request_counts_until_its_stream_ends() {
    let budget = budgets().open("peer west", false, None);
    let open = call(budget.clone(), CallKind::LongLived, 3 * MIB / 2, &[]).await;
    let second = async || next(&mut call(budget.clone(), CallKind::LongLived, MIB, &[1]).await).await;
    assert_eq!(second().await, Err(Code::ResourceExhausted));
    drop(open);
    assert!(second().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn only_a_few_calls_build_a_response_but_any_number_may_wait_for_a_lock() {
    let budget = budgets().open("shop", false, None);
    let hang = |kind| Box::pin(budget.clone().serve(request(0), kind, |_| pending()));
    let mut open: Vec<_> = [CallKind::LongLived; 10].into_iter().chain([CallKind::Finite]).map(hang).collect();
    assert!(open.iter_mut().all(|call| call.now_or_never().is_none()));
    assert!(first_frame(budget.clone(), 1).await.is_ok());
    let mut second = pin!(hang(CallKind::Finite));
    assert!(second.as_mut().now_or_never().is_none());
    assert_eq!(first_frame(budget.clone(), 1).await, Err(Code::ResourceExhausted));
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_when_even_one_byte_has_waited_too_long() {
    let budgets = budgets();
    for (is_read, expected) in [(true, Ok(2)), (false, Err(Code::Unavailable))] {
        let mut stream = call(budgets.open("shop", false, None), CallKind::ClientStream, 0, &[1, 2]).await;
        let _unread = next(&mut stream).await.ok().filter(|_| !is_read);
        sleep(Duration::from_secs(33)).await;
        assert_eq!(next(&mut stream).await.map(|data| data.len()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn many_callers_stay_within_the_total_and_leave_the_reserve_and_small_calls() {
    let budgets = budgets();
    let mut unread = Vec::new();
    for number in 0..100 {
        unread.extend(first_frame(budgets.open(&number.to_string(), false, None), MIB).await);
    }
    assert_eq!(unread.len(), 14);
    assert!(first_frame(budgets.open("bank", false, None), 100).await.is_ok());
    assert!(first_frame(budgets.new_reserve().open("bank", false, None), MIB).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn near_the_total_the_connections_are_closed_that_keep_most() {
    let budgets = budgets();
    let port = crate::http_server::Budget::new(crate::RequestLimits::default());
    let mut open = Vec::new();
    for (name, request_bytes) in [("a", MIB), ("b", MIB + 1), ("c", MIB), ("d", 100)] {
        let socket = port.connection(true);
        let budget = budgets.open(name, false, Some(socket.clone()));
        open.push((call(budget, CallKind::LongLived, request_bytes, &[]).await, socket));
    }
    sleep(2 * PROGRESS_TIMEOUT + Duration::from_millis(1)).await;
    assert_eq!(
        open.iter().map(|(_, socket)| socket.closed.is_cancelled()).collect::<Vec<_>>(),
        [false, true, false, false]
    );
}

#[tokio::test(start_paused = true)]
async fn a_long_message_of_a_stream_counts_while_it_arrives() {
    let budget = budgets().open("shop", false, None);
    let _unread = first_frame(budget.clone(), 4 * MIB).await.unwrap();
    for (bytes, fits) in [(100, true), (100_000, false)] {
        let unfinished = [&[0, 0, 0xff, 0, 0][..], &vec![0; bytes]].concat();
        let request = request(0).map(|_| Body::new(Full::new(Bytes::from(unfinished))));
        let read = async |mut request: Request<Body>| {
            assert_eq!(request.frame().await.unwrap().is_ok(), fits);
            Response::default()
        };
        budget.clone().serve(request, CallKind::ClientStream, read).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_addresses_hides_no_refused_caller() {
    let budgets = budgets();
    let anonymous = budgets.new_reserve();
    for address in 0..2 * REPORTED_MAX {
        anonymous.open(&format!("address {address}"), false, None).refuse("floods");
    }
    budgets.open("user alice", true, None).refuse("reads nothing");
    assert_eq!(budgets.refused().len(), REPORTED_MAX + 1);
    assert!(budgets.refused().contains(&"user alice".to_owned()));
}
