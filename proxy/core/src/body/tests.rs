//! Tests of a body that is read ahead, retried and mirrored.

use agent::Limits;
use http_body_util::BodyExt;

use super::*;

const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

fn content(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

/// A body without a declared length, in frames of `frame_bytes`.
pub(crate) fn upload(data: &[u8], frame_bytes: usize) -> StreamingBody {
    let body = ClientBody::Frames(data.chunks(frame_bytes).map(Bytes::copy_from_slice).collect());
    StreamingBody::new(body, Arc::default(), Arc::default(), net::Account::default(), Duration::from_secs(1), false)
}

#[tokio::test]
async fn frames_of_one_byte_are_coalesced_and_still_sent() {
    let data = content(65_000);
    let mut body = upload(&data, 1);
    assert_eq!(body.peek(10, false).await.unwrap(), (Bytes::from(content(10)), false));
    assert_eq!(body.peek(65_535, false).await.unwrap(), (Bytes::from(data.clone()), true));
    assert_eq!(body.read_ahead.chunks().len(), 3);
    assert_eq!(body.collect().await.unwrap().to_bytes(), data);
}

#[tokio::test]
async fn each_attempt_and_each_mirror_gets_a_whole_buffered_body() {
    let limits = Limits { retry_buffer_bytes_max: 1, ..Limits::default() };
    let disk = DiskBudget::new(&limits, std::env::temp_dir());
    for bytes in [0, 100, 300_001] {
        let data = content(bytes);
        let mut body = upload(&data, 7_000);
        body.peek(10, true).await.unwrap();
        assert_eq!(body.buffer(&disk, CLIENT).await.unwrap(), bytes as u64);
        assert!(body.read_ahead.memory_bytes() <= limits.request_buffer_memory_bytes_max);
        let (tee, mirrored) = MirrorBudget::new(&limits).admit(0).unwrap().tee(None);
        body.mirror_to(tee);
        let (retries, first) = RetryBuffer::new(body, RetryBufferBudget::new(&limits));
        assert_eq!(first.size_hint().exact(), Some(bytes as u64));
        assert_eq!(first.collect().await.unwrap().to_bytes(), data);
        assert_eq!(retries.rewind().unwrap().collect().await.unwrap().to_bytes(), data);
        drop(retries);
        assert_eq!(mirrored.collect().await.unwrap().to_bytes(), data);
    }
}

#[tokio::test]
async fn only_a_long_body_needs_the_disk() {
    let disk = DiskBudget::new(&Limits::default(), "/dev/null/missing".into());
    assert!(upload(&content(disk.threshold_bytes), 1_000).buffer(&disk, CLIENT).await.is_ok());
    let outcome = upload(&content(disk.threshold_bytes + 1), 1_000).buffer(&disk, CLIENT).await;
    assert!(matches!(outcome, Err(BodyError::NotStored)));
}

#[tokio::test]
async fn a_shared_buffer_has_the_trailers() {
    let mut buffer = BodyBuffer::default();
    buffer.append(&Frame::data("data".into()));
    buffer.append(&Frame::trailers(http::HeaderMap::new()));
    for reader in [buffer.share(), buffer] {
        let collected = reader.collect().await.unwrap();
        assert!(collected.trailers().is_some());
        assert_eq!(collected.to_bytes(), "data");
    }
}
