//! Requests of clients, and their responses.

#![expect(missing_docs, reason = "a field or variant without a doc comment is that of the same name in etcd's API")]

use serde::{Deserialize, Serialize};

use super::recorder::Timestamp;

/// A key as it was at some revision.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyValue {
    pub key: String,
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    /// The key's lease; 0 for none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lease: i64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keys {
    One(String),
    Prefix(String),
    All,
}

impl Keys {
    /// Whether `key` is in this set.
    pub fn contain(&self, key: &str) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Prefix(prefix) => key.starts_with(prefix.as_str()),
            Self::All => true,
        }
    }
}

/// The request of a call.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Range {
        keys: Keys,
        /// The revision to read at. 0 means the current one.
        revision: i64,
        /// Whether the member may respond from its local state.
        serializable: bool,
        /// Maximum number of keys in the response. 0 means all.
        limit: i64,
    },
    Put {
        key: String,
        /// The value. It is unique in the history, so that an event can be attributed to its put.
        value: String,
        lease: i64,
        /// Whether the response contains the previous value.
        prev: bool,
    },
    Delete {
        keys: Keys,
        prev: bool,
    },
    Txn {
        compares: Vec<Compare>,
        /// The requests that run if all comparisons hold. They contain no transactions and no reads at old revisions.
        success: Vec<Request>,
        failure: Vec<Request>,
    },
}

impl Request {
    /// A linearizable read of the current state.
    pub fn read(keys: Keys) -> Self {
        Self::Range { keys, revision: 0, serializable: false, limit: 0 }
    }

    /// A put that returns the previous value.
    pub fn put(key: impl Into<String>, value: impl Into<String>) -> Self {
        Self::Put { key: key.into(), value: value.into(), lease: 0, prev: true }
    }

    /// Whether a member may respond from its local state.
    pub fn is_serializable(&self) -> bool {
        matches!(self, Self::Range { serializable: true, .. })
    }
}

/// A condition of a transaction: the target is equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Compare {
    pub key: String,
    pub target: Target,
}

/// The compared field and its value. A missing key has revision 0 and version 0, and no value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    Value(String),
    ModRevision(i64),
    Version(i64),
}

/// A successful response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Response {
    /// The revision in the header.
    pub revision: i64,
    #[serde(rename = "answer")]
    pub result: OpResult,
}

/// The content of a response, by kind of request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OpResult {
    Range {
        kvs: Vec<KeyValue>,
        count: i64,
    },
    Put {
        prev: Option<KeyValue>,
    },
    Delete {
        deleted: i64,
        prev: Vec<KeyValue>,
    },
    Txn {
        succeeded: bool,
        #[serde(rename = "answers")]
        results: Vec<OpResult>,
    },
}

impl OpResult {
    /// Whether the response reports a change.
    pub fn is_change(&self) -> bool {
        match self {
            Self::Range { .. } => false,
            Self::Put { .. } => true,
            Self::Delete { deleted, .. } => *deleted > 0,
            Self::Txn { results, .. } => results.iter().any(Self::is_change),
        }
    }
}

/// The outcome of a call as its client knows it, with the client's error message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    #[serde(rename = "answered")]
    Succeeded(Response),
    /// The call had no effect and never will have.
    Failed(String),
    /// The call may have been applied, or may still be applied later.
    Unknown(String),
}

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The operation's index in the history.
    pub id: usize,
    pub client: u32,
    /// The member that received the call.
    pub endpoint: String,
    pub called: Timestamp,
    /// When the call returned. `None` if it was still in flight when the history ended.
    pub returned: Option<Timestamp>,
    pub request: Request,
    pub outcome: Outcome,
}

impl Operation {
    /// The response, if the call has succeeded.
    pub fn response(&self) -> Option<&Response> {
        match &self.outcome {
            Outcome::Succeeded(response) => Some(response),
            Outcome::Failed(_) | Outcome::Unknown(_) => None,
        }
    }

    /// The revision of the operation's change, if its response reports one.
    pub fn changed(&self) -> Option<i64> {
        self.response().filter(|response| response.result.is_change()).map(|response| response.revision)
    }

    /// A description for error messages.
    pub fn describe(&self) -> String {
        let Self { id, client, endpoint, request, outcome, .. } = self;
        format!("operation {id} (client {client} at {endpoint}): {request:?} -> {outcome:?}")
    }
}
