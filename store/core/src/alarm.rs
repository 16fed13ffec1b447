//! The data types of alarms.

use bytes::Bytes;

/// Kinds of alarms. Source: etcd v3 `AlarmType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// A member's space quota is exceeded.
    NoSpace,
    /// A member's keys differ from those of the others.
    Corrupt,
}

/// An alarm of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alarm {
    /// The kind of alarm.
    pub kind: AlarmKind,
    /// The member's id.
    pub member: u64,
}

/// Activates or deactivates an alarm. Source: etcd v3 `AlarmRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmChange {
    /// The alarm to change.
    pub alarm: Alarm,
    /// `true` activates the alarm, `false` deactivates it.
    pub raised: bool,
}

const NO_SPACE: u8 = 1;
const CORRUPT: u8 = 2;

impl AlarmKind {
    /// The alarm's number in the log, on disk and in etcd's API.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::NoSpace => NO_SPACE,
            Self::Corrupt => CORRUPT,
        }
    }

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        match number {
            NO_SPACE => Some(Self::NoSpace),
            CORRUPT => Some(Self::Corrupt),
            _ => None,
        }
    }
}

impl Alarm {
    /// The alarm's key on disk. The value is empty.
    pub(crate) fn key(self) -> Bytes {
        let mut key = vec![self.kind.number()];
        key.extend(self.member.to_be_bytes());
        key.into()
    }

    pub(crate) fn read(key: &[u8]) -> Option<Self> {
        let (&kind, member) = key.split_first()?;
        Some(Self { kind: AlarmKind::from_number(kind)?, member: u64::from_be_bytes(member.try_into().ok()?) })
    }
}
