//! Silences, which keep alerts from firing for some time. The problems of those alerts stay listed.
//!
//! - Only administrators change silences, because a silence can hide the alerts of any namespace. Each change is an
//!   audit event.
//! - An expired silence stays in the store until the next one is created.

use std::time::Duration;

use client::{ClientError, Compare, CompareResult, Get, Op, Txn};
use control::{Attribution, Caller, store_status};
use prost::Message;
use proto::mesh::{CreateSilenceRequest, Silence};
use tonic::Status;
use types::rounded_duration;

use crate::{
    Observer,
    problems::{Labels, kinds},
    report::unix_time,
};

/// The key prefix of the stored silences. The ID of a silence follows.
const PREFIX: &str = "/mesh/silences/";
const SILENCES_MAX: usize = 100;
const DURATION_MAX: Duration = Duration::from_hours(30 * 24);
/// The size of the matchers and the comment together.
const BYTES_MAX: usize = 2000;

pub(super) fn is_silenced(silences: &[Silence], labels: &Labels) -> bool {
    silences.iter().any(|silence| silence.matchers.iter().all(|(name, value)| labels.get(name) == Some(value)))
}

/// Validates a new silence. A matcher with a typing error would silence nothing, and that would go unnoticed until the
/// alert fires.
fn validate(request: &CreateSilenceRequest) -> Result<(), String> {
    if request.encoded_len() > BYTES_MAX {
        return Err(format!("the matchers and the comment may have {BYTES_MAX} bytes together"));
    }
    if !(1..=DURATION_MAX.as_secs()).contains(&request.seconds) {
        return Err("a silence lasts from one second to 30 days".to_owned());
    }
    if request.matchers.is_empty() {
        return Err("give at least one matcher, such as alertname=MeshMemberDown".to_owned());
    }
    for (name, value) in &request.matchers {
        let can_match = match name.as_str() {
            "alertname" => kinds::named(value).is_some(),
            "severity" => kinds::ALL.iter().any(|kind| kind.severity.to_string() == *value),
            name => !value.is_empty() && (name == "cluster" || kinds::SUBJECT_LABELS.contains(&name)),
        };
        if !can_match {
            return Err(format!(
                "no alert has the label {name:?} with the value {value:?}: docs/reference/alerts.md lists them"
            ));
        }
    }
    Ok(())
}

/// The operation that records what an administrator has done.
fn audit_event(user: &Caller, event: String) -> Result<Op, Status> {
    if !user.is_administrator() {
        return Err(Status::permission_denied("only administrators may change silences"));
    }
    Ok(Attribution::from(user).record_event(event))
}

impl Observer {
    /// The silences that have not expired. It needs no quorum.
    pub(super) async fn silences(&self) -> Result<Vec<Silence>, ClientError> {
        Ok(self.active_and_expired_silences().await?.0)
    }

    async fn active_and_expired_silences(&self) -> Result<(Vec<Silence>, Vec<Silence>), ClientError> {
        let found = Box::pin(self.clients.store.get(Get { serializable: true, ..Get::prefix(PREFIX) })).await?;
        let all = found.kvs.into_iter().filter_map(|kv| Silence::decode(kv.value).ok());
        Ok(all.partition(|silence| silence.ends_at > unix_time().as_secs()))
    }

    /// Stores a silence, with an audit event. Only an administrator may.
    pub async fn create_silence(&self, user: &Caller, request: CreateSilenceRequest) -> Result<Silence, Status> {
        validate(&request).map_err(Status::invalid_argument)?;
        let CreateSilenceRequest { matchers, seconds, comment } = request;
        let id = format!("{:08x}", rand::random::<u32>());
        let duration = rounded_duration(Duration::from_secs(seconds));
        let event = audit_event(user, format!("created the silence {id} of {matchers:?} for {duration}: {comment}"))?;
        let (active, expired) = self.active_and_expired_silences().await.map_err(|error| store_status(&error))?;
        if active.len() >= SILENCES_MAX {
            return Err(Status::resource_exhausted(format!(
                "there are already {SILENCES_MAX} silences: end one first"
            )));
        }
        let silence =
            Silence { id, matchers, ends_at: unix_time().as_secs() + seconds, author: user.to_string(), comment };
        let key = |silence: &Silence| format!("{PREFIX}{}", silence.id);
        let txn = Txn::new().then(Op::put(key(&silence), silence.encode_to_vec())).then(event);
        let txn = expired.iter().take(SILENCES_MAX).map(key).map(Op::delete).fold(txn, Txn::then);
        self.clients.store.txn(txn).await.map_err(|error| store_status(&error))?;
        Ok(silence)
    }

    /// Ends a silence before its time, with an audit event. Only an administrator may.
    pub async fn delete_silence(&self, user: &Caller, id: &str) -> Result<(), Status> {
        let event = audit_event(user, format!("ended the silence {id}"))?;
        let key = format!("{PREFIX}{id}");
        let exists = Compare::version(key.clone()).is(CompareResult::Greater, 0);
        let txn = Txn::new().when(exists).then(Op::delete(key)).then(event);
        if !self.clients.store.txn(txn).await.map_err(|error| store_status(&error))?.succeeded {
            return Err(Status::not_found("there is no silence with this ID: 'meshstore mesh alerts' lists them"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn all_matchers_of_a_silence_must_match() {
        let matchers = [("alertname", "MeshMemberDown"), ("member", "b")];
        let silences = [Silence { matchers: labels(&matchers), ..Silence::default() }];
        assert!(is_silenced(&silences, &labels(&[matchers[0], matchers[1], ("cluster", "east")])));
        assert!(!is_silenced(&silences, &labels(&[matchers[0], ("member", "c")])));
    }

    #[test]
    fn an_editor_may_not_change_silences() {
        let user =
            |name| types::SpiffeId::parse(&format!("spiffe://a/ns/{}/sa/{name}", types::SYSTEM_NAMESPACE)).unwrap();
        assert_eq!(
            ["admin", "editor-sam"].map(|name| audit_event(&user(name).into(), String::new()).is_ok()),
            [true, false]
        );
    }

    #[test]
    fn a_silence_that_cannot_match_or_never_ends_is_refused() {
        let is_valid = |matchers: &[_], seconds| {
            validate(&CreateSilenceRequest { matchers: labels(matchers), seconds, comment: String::new() }).is_ok()
        };
        assert!(is_valid(&[("host", "vm")], 60));
        assert!(!is_valid(&[("host", "vm")], u64::MAX));
        assert!(!is_valid(&[], 60));
        for matcher in [("hots", "vm"), ("host", ""), ("alertname", "MemberDown"), ("severity", "error")] {
            assert!(!is_valid(&[matcher], 60), "{matcher:?}");
        }
    }
}
