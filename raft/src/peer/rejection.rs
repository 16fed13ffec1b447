//! Reasons to reject a call from another member.

use tonic::{Code, Status, metadata::MetadataValue};
use types::Release;

use super::wire::InvalidMessage;
use crate::MemberId;

/// The trailer with the kind of rejection.
const KIND: &str = "meshstore-rejection";
/// The trailer with the cluster's version, as a number, for members that are too old for it.
const VERSION: &str = "meshstore-cluster-version";

/// Why a call is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    /// The call is for another cluster or member: the sender has a wrong address.
    #[error("{0}")]
    WrongAddress(String),
    /// The sender has lost data, and must stop.
    #[error("{0}")]
    LostData(String),
    /// The sender was removed, and must stop.
    #[error("member {0} was removed from the cluster")]
    Removed(MemberId),
    /// The sender's release is older than the cluster's version, and it must stop.
    #[error("member {member} runs release {release}, and the cluster is at {version}")]
    TooOld {
        /// The sender.
        member: MemberId,
        release: Release,
        version: Release,
    },
    /// The message is invalid.
    #[error("invalid message: {0}")]
    Invalid(#[from] InvalidMessage),
    /// This member has stopped, or is about to stop.
    #[error("this member is stopped")]
    Stopped,
}

impl Rejection {
    /// The value of the trailer, if the sender must act on the rejection.
    fn kind(&self) -> Option<&'static str> {
        match self {
            Self::LostData(_) => Some("lost-data"),
            Self::Removed(_) => Some("removed"),
            Self::TooOld { .. } => Some("too-old"),
            Self::WrongAddress(_) | Self::Invalid(_) | Self::Stopped => None,
        }
    }

    /// The gRPC status for the sender.
    pub(crate) fn status(&self) -> Status {
        let code = match self {
            Self::WrongAddress(_) | Self::LostData(_) | Self::Removed(_) | Self::TooOld { .. } => {
                Code::FailedPrecondition
            }
            Self::Invalid(_) => Code::InvalidArgument,
            Self::Stopped => Code::Unavailable,
        };
        let mut status = Status::new(code, self.to_string());
        if let Some(kind) = self.kind() {
            status.metadata_mut().insert(KIND, MetadataValue::from_static(kind));
        }
        if let Self::TooOld { version, .. } = self {
            status.metadata_mut().insert(VERSION, version.number().into());
        }
        status
    }
}

/// Why this member must stop, according to another member's rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    LostData,
    Removed,
    /// This member's release is older than the cluster's version, which the variant holds.
    TooOld(Release),
}

/// Whether a rejection requires this member to stop, and why.
pub(crate) fn stop_reason(status: &Status) -> Option<StopReason> {
    match status.metadata().get(KIND)?.to_str().ok()? {
        "lost-data" => Some(StopReason::LostData),
        "removed" => Some(StopReason::Removed),
        "too-old" => {
            let version = status.metadata().get(VERSION)?.to_str().ok()?.parse().ok()?;
            Some(StopReason::TooOld(Release::from_number(version)))
        }
        _ => None,
    }
}
