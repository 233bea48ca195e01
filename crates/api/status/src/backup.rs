//! The protection of metadata backups from compaction and deduplication: requests, and their answers.
//!
//! Requests identify a backup by `taken`, the time in its head in microseconds since 1970.

use serde::{Deserialize, Serialize};

/// How many days a manual backup is protected by default.
pub const PROTECTED_DAYS: u16 = 7;

/// The default interval of scheduled backups.
pub const SCHEDULED_MINUTES: u16 = 60;

/// How many scheduled backups are kept by default.
pub const SCHEDULED_KEPT: u16 = 24;

/// A request about protected backups. Each is answered with a [`ProtectedBackups`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum BackupRequest {
    /// Lists them.
    List,
    /// A replica is about to take a scheduled backup. The answer has only that backup.
    Begin {
        /// The backup.
        taken: u64,
    },
    /// A replica reports its scheduled backups. Those that it does not mention expire. The answer lists none.
    Scheduled {
        /// Those in its directory, with their file names.
        kept: Vec<(u64, String)>,
        /// Those that it has deleted, or has failed to write.
        deleted: Vec<u64>,
    },
    /// Sets how long a protected backup stays so for a file that the caller has stored. The answer has only that backup.
    Keep {
        /// The backup.
        taken: u64,
        /// Where the file is.
        name: String,
        /// From now on; 0 if the file is gone or needs no protection.
        days: u16,
    },
    /// Ends the protection of backups. The answer lists those that were released.
    Release {
        /// Their IDs, or `None` for all.
        ids: Option<Vec<u64>>,
    },
}

/// Protected backups, and the space that all of them hold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProtectedBackups {
    /// Newest first.
    pub backups: Vec<ProtectedBackup>,
    /// As of the leader's last look.
    pub protection: BackupProtection,
}

/// A backup whose data neither compaction nor deduplication frees.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProtectedBackup {
    /// Its ID for `holdfast metadata release`.
    pub id: u64,
    /// Where its file was put; empty if that is not known.
    pub name: String,
    /// When it was taken, in seconds since 1970.
    pub created: u64,
    /// Whether a replica keeps it, and renews its protection for that long.
    pub scheduled: bool,
    /// When its protection ends unless it is renewed, in seconds since 1970.
    pub until: u64,
    /// Why some of the data that is kept for it cannot be read.
    #[serde(default)]
    pub fault: Option<crate::admin::FileFault>,
}

/// The space that protected backups hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupProtection {
    /// How many backups are protected.
    pub backups: u64,
    /// The rewritten data that is kept for them, before redundancy. Files may still use some of it.
    pub held_bytes: u64,
    /// The most that may be held, with the disks as full as they are.
    pub limit_bytes: u64,
    /// Whether the limit is reached, so that the data of these backups is not compacted or deduplicated.
    pub rewrites_paused: bool,
}
