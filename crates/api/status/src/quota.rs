//! The request and the response of the quota route on the admin socket.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::report::QuotaReport;

/// What is asked of the running `up`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct QuotaRequest {
    /// Of which mounted volume.
    pub volume: String,
    /// What to do.
    #[serde(flatten)]
    pub what: What,
}

/// What can be asked.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "lowercase")]
pub enum What {
    /// Sets limits of a directory by its inode number; of 1: the volume's. `None` leaves one, `u64::MAX` is none.
    Set {
        /// Which directory.
        dir: u64,
        /// Most bytes.
        bytes: Option<u64>,
        /// Most inodes.
        inodes: Option<u64>,
    },
    /// Takes the limits away.
    Remove {
        /// Which directory.
        dir: u64,
    },
    /// Sets or lifts the operator's *cap*: an inode quota of the volume that is marked as such. The mark is part of the volume's
    /// content, so it follows the quota into snapshots, clones, backups and replicas.
    Cap {
        /// Most inodes; `None` lifts the cap.
        inodes: Option<u64>,
    },
    /// Only asks for what there is.
    List,
    /// Sets the quota of a user or group.
    #[serde(rename = "set-owner")]
    SetOwner {
        /// Whose quota.
        owner: Owner,
        /// The values to change.
        limits: OwnerLimits,
    },
    /// Removes the quota of a user or group.
    #[serde(rename = "remove-owner")]
    RemoveOwner {
        /// Whose quota.
        owner: Owner,
    },
    /// Lists users or groups that have files or a quota, in the order of their IDs.
    Owners {
        /// The kind, and the lowest ID.
        first: Owner,
        /// How many; at most [`OWNERS_MAX`] are returned.
        max: u32,
    },
}

impl What {
    /// Whether the request changes nothing.
    pub fn is_read(&self) -> bool {
        matches!(self, What::List | What::Owners { .. })
    }
}

/// The most users and groups in one page or status report.
pub const OWNERS_MAX: u32 = 8_192;

/// Whether an ID is a user's or a group's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OwnerKind {
    /// A user.
    User,
    /// A group.
    Group,
}

impl fmt::Display for OwnerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OwnerKind::User => "user",
            OwnerKind::Group => "group",
        })
    }
}

/// A user or a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Owner {
    /// Which of the two.
    pub kind: OwnerKind,
    /// The UID or GID.
    pub id: u32,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.id)
    }
}

/// A change of an owner's quota. `None` leaves a value as it is, and `u64::MAX` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnerLimits {
    /// The hard limit on bytes.
    pub bytes: Option<u64>,
    /// The soft limit on bytes.
    pub soft_bytes: Option<u64>,
    /// The hard limit on inodes.
    pub inodes: Option<u64>,
    /// The soft limit on inodes.
    pub soft_inodes: Option<u64>,
    /// The grace period.
    pub grace_seconds: Option<u64>,
}

/// The usage and the quota of a user or group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnerReport {
    /// The user or group.
    #[serde(flatten)]
    pub owner: Owner,
    /// Whether it has a quota, even one without limits.
    pub has_quota: bool,
    /// How long usage may grow above a soft limit.
    pub grace_seconds: u64,
    /// The allocated bytes of its files.
    pub bytes: UsageReport,
    /// Its inodes.
    pub inodes: UsageReport,
    /// The worse state of the two.
    pub state: OwnerState,
}

impl OwnerReport {
    /// The end of the first grace period that is running or over, in seconds since 1970.
    pub fn grace_ends(&self) -> Option<u64> {
        self.bytes.grace_ends.into_iter().chain(self.inodes.grace_ends).min()
    }
}

/// An owner's usage of bytes or inodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageReport {
    /// The amount in use.
    pub used: u64,
    /// The limit that may be exceeded during the grace period.
    pub soft_limit: Option<u64>,
    /// The hard limit.
    pub limit: Option<u64>,
    /// While the soft limit is exceeded: the end of the grace period, in seconds since 1970.
    pub grace_ends: Option<u64>,
}

states! {
    /// The state of a user or group.
    OwnerState {
        /// It is within its limits.
        Ok = "ok",
        /// Existing files are being counted, so the usage is incomplete.
        Counting = "counting",
        /// It is above a soft limit, and may still grow.
        Grace = "grace",
        /// It is above a soft limit, and the grace period has ended.
        Expired = "expired",
        /// It has reached a hard limit.
        Full = "full",
    }
}

/// What the running `up` answers.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Page {
    /// Why the request was refused: the name of an errno.
    pub refused: Option<String>,
    /// A quota is being counted.
    pub counting: bool,
    /// Inodes of the volume: no quota has more to count.
    pub inodes: u64,
    /// While users and groups are being counted: about how many inodes are done.
    #[serde(default)]
    pub counted: u64,
    /// All quotas, the volume's first.
    pub quotas: Vec<QuotaReport>,
    /// The users and groups that the request names. For `List`, those with a quota.
    #[serde(default)]
    pub owners: Vec<OwnerReport>,
    /// Whether the volume's inode quota is a [cap](What::Cap).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_capped: bool,
}

#[cfg(test)]
mod tests {
    use super::{QuotaRequest, What};

    #[test]
    fn a_request_keeps_its_released_form() {
        let what = What::Set { dir: 7, bytes: Some(u64::MAX), inodes: None };
        let request = QuotaRequest { volume: "v".into(), what };
        let text = serde_json::to_string(&request).expect("text");
        assert_eq!(
            text,
            r#"{"volume":"v","order":"set","dir":7,"bytes":18446744073709551615,"inodes":null}"#
        );
        assert_eq!(serde_json::from_str::<QuotaRequest>(&text).expect("a request"), request);
    }
}
