//! The control protocol between a CSI driver and the engine on its node. The engine creates volumes and serves the mounts
//! that the driver has created.
//!
//! Each [`Request`] is one JSON packet on a unix(7) socket, with a mount's device attached where needed, and receives one
//! [`Answer`]. The driver's [`Client`] retries while an engine is being replaced; the engine listens with [`serve`].
//! docs/FORMATS/control-protocol.md describes the protocol.
//!
//! | module | has |
//! |---|---|
//! | `request`, `options` | the requests and answers; a volume's options in them |
//! | `packet`, `client`, `server` | the framing; the driver's end; the engine's end |
//! | `snapshots`, `health`, `topology` | what the driver and the operator share: snapshot settings, a volume's health, a node's label |

#[cfg(target_os = "linux")]
mod client;
mod health;
mod options;
#[cfg(target_os = "linux")]
mod packet;
mod request;
#[cfg(target_os = "linux")]
mod server;
mod snapshots;
mod topology;

#[cfg(target_os = "linux")]
pub use client::{AskError, Client};
pub use health::VolumeHealth;
pub use options::validate_changes;
pub use request::{
    Answer, ErrorCode, Handler, PartitionChoice, Refusal, Request, Secret, Settings, Snapshot, Volume,
};
#[cfg(target_os = "linux")]
pub use server::{bind, serve};
pub use topology::{NODE_LABEL, NODE_LABEL_MAX, node_label};

/// The attribute of a PersistentVolume (`volumeAttributes`) that is `true` if several nodes may have the volume mounted at
/// once. What is agreed with the kernel depends on it, so it is the same on each node for as long as the volume is there.
pub const SHARED: &str = "shared";

/// The attribute of a PersistentVolume that is `true` for a read-only clone, and if `ReadOnlyMany` is the only access mode.
/// Every pod then gets a read-only mount.
pub const READ_ONLY: &str = "readOnly";

/// The parameter of a StorageClass that names the target of its claims' volume backups. The driver copies it into the attributes of
/// the PersistentVolume, where the operator finds it.
pub const BACKUP_TARGET: &str = "backupTarget";

/// Like [`BACKUP_TARGET`], for the schedule of those backups.
pub const BACKUP_SCHEDULE: &str = "backupSchedule";

/// The same for their time of day or cron line.
pub const BACKUP_AT: &str = "backupAt";

/// The same for their time zone.
pub const BACKUP_TIME_ZONE: &str = "backupTimeZone";

/// The same for the time for which they stay after the volume's deletion.
pub const BACKUP_KEEP_AFTER_DELETION: &str = "backupKeepAfterDeletion";

/// All parameters about volume backups, beginning with the target.
pub const BACKUP_PARAMETERS: [&str; 5] =
    [BACKUP_TARGET, BACKUP_SCHEDULE, BACKUP_AT, BACKUP_TIME_ZONE, BACKUP_KEEP_AFTER_DELETION];

/// The parameter of a StorageClass that spreads the claims of a namespace over the metadata partitions.
pub const SPREAD_METADATA: &str = "spreadMetadata";

/// The CSI driver rounds the size of a volume up to a multiple of this.
pub const SIZE_STEP: u64 = 1 << 20;
