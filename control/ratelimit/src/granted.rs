//! The tokens that each identity has leased through this member. It may return no more, or a compromised proxy could
//! refill any bucket.

use std::time::SystemTime;

use parking_lot::Mutex;
use proto::ratelimit::{TokenLease, TokenRequest};
use types::{
    SpiffeId,
    rate::{Bucket, BucketKey, Buckets},
    unix_micros,
};

pub(crate) struct GrantedTokens {
    /// The granted tokens, by a digest of the identity and the global bucket. After an eviction, the identity only
    /// cannot return those tokens.
    granted: Mutex<Buckets>,
    entries_max: usize,
}

impl GrantedTokens {
    pub(crate) fn new(entries_max: usize) -> Self {
        Self { granted: Mutex::default(), entries_max }
    }

    /// Lowers what the request returns to what the caller was granted. Returns the key for [`Self::add`].
    pub(crate) fn cap_return(&self, caller: &SpiffeId, request: &mut TokenRequest) -> BucketKey {
        let caller = caller.to_string();
        let key =
            filters::bucket_key([caller.as_bytes(), request.limit.as_bytes(), request.client.as_bytes(), &request.key]);
        let mut granted = self.granted.lock();
        let known = granted.get(&key).filter(|known| known.refill_at == request.refill_at);
        request.returned = request.returned.min(known.map_or(0, |known| known.used));
        if let Some(known) = known {
            granted.insert(key, Bucket { used: known.used - request.returned, ..known }, self.entries_max, 0);
        }
        key
    }

    pub(crate) fn add(&self, key: BucketKey, &TokenLease { tokens, refill_at, .. }: &TokenLease) {
        if tokens > 0 {
            let mut granted = self.granted.lock();
            let before = granted.get(&key).filter(|known| known.refill_at == refill_at).map_or(0, |known| known.used);
            let bucket = Bucket { used: before.saturating_add(tokens), refill_at, full_at: refill_at };
            granted.insert(key, bucket, self.entries_max, unix_micros(SystemTime::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_returns_only_what_it_was_granted() {
        let granted = GrantedTokens::new(10);
        let returns = |service_account: &str, limit: &str, returned, refill_at| {
            let caller = format!("spiffe://test/ns/shop/sa/{service_account}").parse().expect("a SPIFFE ID");
            let mut request = TokenRequest { limit: limit.to_owned(), returned, refill_at, ..TokenRequest::default() };
            (granted.cap_return(&caller, &mut request), request.returned)
        };
        granted.add(returns("web", "a", 0, 0).0, &TokenLease { tokens: 5, refill_at: 7, ..TokenLease::default() });
        assert_eq!(returns("other", "a", 5, 7).1, 0);
        assert_eq!(returns("web", "b", 5, 7).1, 0);
        assert_eq!(returns("web", "a", 5, 8).1, 0);
        assert_eq!(returns("web", "a", 3, 7).1, 3);
        assert_eq!(returns("web", "a", 3, 7).1, 2);
    }
}
