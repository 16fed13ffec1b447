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
    budget.serve(request(request_bytes), kind, None, respond).await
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
    let unread = first_frame(budgets.of("shop"), 5 * MIB - 100_000).await.unwrap();
    assert_eq!(first_frame(budgets.of("shop"), MIB).await, Err(Code::ResourceExhausted));
    assert!(first_frame(budgets.of("shop"), 100).await.is_ok());
    assert!(first_frame(budgets.of("bank"), MIB).await.is_ok());
    assert_eq!(budgets.refused(), ["shop"]);
    drop(unread);
    assert!(first_frame(budgets.of("shop"), MIB).await.is_ok());
    assert_eq!(budgets.0.held.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn streams_wait_for_as_long_as_their_caller_reads() {
    let budget = budgets().of("shop");
    let read_slowly = async |_| {
        let frame = next(&mut call(budget.clone(), CallKind::ClientStream, 0, &[MIB]).await).await;
        sleep(PROGRESS_TIMEOUT / 2).await;
        assert!(budget.caller.held.load(Relaxed) < 4 * MIB);
        frame.is_ok()
    };
    assert_eq!(futures_util::future::join_all((0..50).map(read_slowly)).await, [true; 50]);
}

#[tokio::test(start_paused = true)]
async fn a_request_counts_until_its_stream_ends() {
    let budget = budgets().of("peer west");
    let open = call(budget.clone(), CallKind::LongLived, 2 * MIB, &[]).await;
    let second = async || next(&mut call(budget.clone(), CallKind::LongLived, MIB, &[1]).await).await;
    assert_eq!(second().await, Err(Code::ResourceExhausted));
    drop(open);
    assert!(second().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn only_a_few_calls_build_a_response_but_any_number_may_wait_for_a_lock() {
    let budget = budgets().of("shop");
    let hang = |kind| Box::pin(budget.clone().serve(request(0), kind, None, |_| pending()));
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
        let mut stream = call(budgets.of("shop"), CallKind::ClientStream, 0, &[1, 2]).await;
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
        unread.extend(first_frame(budgets.of(&number.to_string()), MIB).await);
    }
    assert_eq!(unread.len(), 15);
    assert!(first_frame(budgets.of("bank"), 100).await.is_ok());
    assert!(first_frame(budgets.new_reserve().of("bank"), MIB).await.is_ok());
}
