//! The requests and responses of the control protocol, as JSON documents.

use std::os::fd::OwnedFd;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use types::VolumeOptions;

use crate::VolumeHealth;

/// Carries out requests.
pub trait Handler: Send + Sync + 'static {
    /// Carries out one request; may block.
    fn handle(&self, request: Request, devices: Vec<OwnedFd>) -> Result<Answer, Refusal>;
}

/// A request with the ID for the logs. Release 0.1 sends no ID and ignores it.
#[derive(Serialize, Deserialize)]
#[cfg(target_os = "linux")]
pub(crate) struct Traced<R> {
    #[serde(default)]
    pub request_id: Option<std::num::NonZeroU64>,
    #[serde(flatten)]
    pub request: R,
}

/// A request to the engine. Each is idempotent: what is done already stays done.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(tag = "order", rename_all = "kebab-case")]
pub enum Request {
    /// Returns the cluster's id: [`Answer::Cluster`].
    Cluster,
    /// Makes a volume: [`Answer::Volume`]. [`ErrorCode::Exists`] if there is one of that name and another size.
    Create {
        /// 1 to 63 of `a` to `z`, `0` to `9`, `-`, `_` and `.`.
        name: String,
        /// What files in it may take.
        bytes: u64,
        /// The volume's options.
        #[serde(flatten, with = "crate::options")]
        options: VolumeOptions,
        /// The claim that it is for, as namespace/name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        claim: Option<String>,
        /// The access modes of that claim, as Kubernetes calls them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        access_modes: Vec<String>,
        /// Which metadata partition it gets, or `None` for any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        partition: Option<PartitionChoice>,
    },
    /// Moves a volume to the trash, unless its retention is 0. [`ErrorCode::InUse`] while it is mounted.
    Delete {
        /// Its id.
        volume: u32,
    },
    /// Takes a volume out of the trash: [`Answer::Volume`]. One that is in use stays as it is.
    Undelete {
        /// Its id.
        volume: u32,
        /// Its name from now on.
        name: String,
    },
    /// As [`Request::Create`], with the content of a snapshot or of another volume. [`ErrorCode::NotFound`] if that does not exist, and
    /// [`ErrorCode::Invalid`] if it is larger than `bytes`, has fewer copies than the options ask for, or differs from them in `block`.
    Clone {
        /// The other volume's id.
        source: u32,
        /// The number of one of its snapshots, or `None` for its present content.
        snapshot: Option<u64>,
        /// As in `Create`.
        name: String,
        /// As in `Create`.
        bytes: u64,
        /// The volume's options. Without a redundancy it gets that of the source.
        #[serde(flatten, with = "crate::options")]
        options: VolumeOptions,
        /// As in `Create`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        claim: Option<String>,
        /// As in `Create`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        access_modes: Vec<String>,
    },
    /// Changes options of a volume: [`Answer::Volume`] once the changes are accepted. It replaces `Modify` and `SetPolicy`. Release 0.2
    /// refuses it with [`ErrorCode::Invalid`], even without any changes.
    ModifyVolume {
        /// Its id.
        volume: u32,
        /// The new values, by the names in [`types::VOLUME_OPTIONS`]. The size is changed with [`Request::Grow`].
        changes: std::collections::BTreeMap<String, String>,
    },
    /// Changes those settings of a volume that are given: [`Answer::Volume`].
    Modify {
        /// Its id.
        volume: u32,
        /// The settings.
        settings: Settings,
    },
    /// Changes those parts of a volume's storage policy that are given: [`Answer::Done`] once the change is accepted.
    SetPolicy {
        /// Its id.
        volume: u32,
        /// The new values, by the names in [`types::VOLUME_OPTIONS`].
        options: std::collections::BTreeMap<String, String>,
    },
    /// Takes a snapshot of each volume at the same instant: [`Answer::Snapshots`]. [`ErrorCode::Exists`] if snapshots of other volumes
    /// have this name, and [`ErrorCode::Full`] if a volume has reached a limit of its snapshots.
    TakeSnapshot {
        /// 1 to 63 of `a` to `z`, `0` to `9` and `-`.
        name: String,
        /// The ids of the volumes.
        volumes: Vec<u32>,
    },
    /// Deletes a snapshot, if it exists.
    DeleteSnapshot {
        /// Its volume's id.
        volume: u32,
        /// Its number.
        number: u64,
    },
    /// Lists snapshots in the order of their volumes and numbers, also those of deleted volumes: [`Answer::Snapshots`].
    Snapshots {
        /// Only those of this volume.
        volume: Option<u32>,
        /// Only those with this name.
        name: Option<String>,
        /// From the next volume and number on; zeros for the first.
        after: (u32, u64),
        /// So many at most; fewer may come, none only if there are no more.
        most: u32,
    },
    /// Restores a snapshot of a volume. Done means that this has finished; until then it is [`ErrorCode::Later`]. [`ErrorCode::InUse`] while the
    /// volume is mounted.
    Rollback {
        /// The volume's id.
        volume: u32,
        /// The snapshot's number.
        number: u64,
        /// The name for a snapshot of the present. If it exists, the rollback is not begun again.
        saved_as: String,
    },
    /// Sets the size of a volume: [`Answer::Volume`]. [`ErrorCode::Invalid`] if that is less than it has.
    Grow {
        /// Its id.
        volume: u32,
        /// What files in it may take.
        bytes: u64,
    },
    /// Returns a volume: [`Answer::Volume`].
    Volume {
        /// Its id.
        volume: u32,
    },
    /// Lists volumes, in the order of their ids: [`Answer::Volumes`].
    Volumes {
        /// From the next one on; 0 for the first.
        after: u32,
        /// So many at most; fewer may come, none only if there are no more.
        most: u32,
    },
    /// Serves a volume on a mount, whose device comes beside this and of which nothing was read yet. Done means that
    /// applications can use it. [`ErrorCode::InUse`] if the volume has another mount, here or on a node that did not give it up in time.
    Attach {
        /// Its id.
        volume: u32,
        /// The mount point, as the driver's mount table shows it.
        dir: PathBuf,
        /// Major and minor number of the mount's superblock.
        dev: (u32, u32),
        /// The mount's number in the driver's mount table.
        mount: u64,
    },
    /// As [`Request::Attach`], of a volume that other nodes may have mounted too. Not a field there: an engine that does not
    /// know it would keep the volume from them.
    AttachShared {
        /// Its id.
        volume: u32,
        /// As in `Attach`.
        dir: PathBuf,
        /// As in `Attach`.
        dev: (u32, u32),
        /// As in `Attach`.
        mount: u64,
    },
    /// Gives the engine the master keys of an encrypted volume, for its next attach or for a rotation: [`Answer::Done`].
    Keys {
        /// Its id.
        volume: u32,
        /// The keys by version.
        keys: Secret,
    },
    /// Asks the operator for the `fsGroupChangePolicy` of a pod on this node: [`Answer::FsGroupPolicy`].
    FsGroupPolicy {
        /// The pod's namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// Flushes the writes that this node has buffered for a volume. Done means that they are durable, or that the node was fenced
    /// and can never store them. [`ErrorCode::Later`] if they cannot be stored now. Release 0.1 refuses it with [`ErrorCode::Invalid`].
    Flush {
        /// Its id.
        volume: u32,
    },
    /// Stops serving a volume that was unmounted. Done means that all accepted writes are durable. [`ErrorCode::InUse`] while a process
    /// still uses the mount, and [`ErrorCode::Later`] while the writes cannot be stored; the engine then finishes by itself.
    Detach {
        /// Its id.
        volume: u32,
    },
    /// Closes the sessions that a silent node has of a volume: nothing that it still writes there takes effect. [`ErrorCode::InUse`] while the
    /// node is heard. Only the metadata service of a cluster does it.
    Fence {
        /// The volume's id.
        volume: u32,
        /// The node's name.
        node: String,
    },
}

/// Which metadata partition a new volume gets. Below feature level 2, a volume that uses the bucket is in partition 0.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub enum PartitionChoice {
    /// That of the volume with this ID.
    Beside(u32),
    /// The same as other volumes with this key, until more partitions are added.
    Key(String),
    /// Any; they take turns.
    Spread,
}

/// The response to a request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(tag = "answer", rename_all = "kebab-case")]
pub enum Answer {
    /// It is done.
    Done,
    /// The cluster's id, a UUID.
    Cluster {
        /// As text.
        id: String,
    },
    /// This is the volume.
    Volume(Volume),
    /// These are volumes.
    Volumes {
        /// In the order of their ids.
        volumes: Vec<Volume>,
    },
    /// These are snapshots.
    Snapshots {
        /// In the order of their volumes and numbers.
        snapshots: Vec<Snapshot>,
    },
    /// A pod's `fsGroupChangePolicy`.
    FsGroupPolicy {
        /// Whether it is `Always`, and not `OnRootMismatch`.
        is_always: bool,
    },
    /// It is not done.
    Refused(Refusal),
}

/// A snapshot.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Snapshot {
    /// Its volume's id.
    pub volume: u32,
    /// Its number, which that volume never uses again.
    pub number: u64,
    /// Its name, which all members of a group snapshot share.
    pub name: String,
    /// When it was taken, in nanoseconds since 1970.
    pub created: i64,
    /// The size that its volume had.
    pub bytes: u64,
    /// Whether all mounts had flushed. If not, it has what they had synced.
    pub is_flushed: bool,
}

/// The data of a Kubernetes Secret, which no log may show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub std::collections::BTreeMap<String, String>);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The settings of a volume that can be changed at any time, in their text form.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub struct Settings {
    /// A [`types::Schedule`].
    pub snapshot_schedule: Option<String>,
    /// A [`types::SnapshotLimit`].
    pub snapshot_limit: Option<String>,
    /// A [`types::Period`], or `default`.
    pub trash_retention: Option<String>,
}

/// A volume.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Volume {
    /// Never used again for another one.
    pub id: u32,
    /// What it was made as.
    pub name: String,
    /// What files in it may take.
    pub bytes: u64,
    /// What they take.
    pub used: u64,
    /// What could be written to it now: less than the rest if the disks have less.
    pub free: u64,
    /// Files, directories and the like.
    pub inodes: u64,
    /// How many of them there may be, if that is limited.
    pub inodes_max: Option<u64>,
    /// Where it is mounted.
    pub dir: Option<PathBuf>,
    /// That mount was fenced, or its block device has lost writes. It returns errors until it is replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fenced: bool,
    /// The engine serves a new mount of the type `fuseblk`. It says so only for [`Request::Volume`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_fuseblk: bool,
    /// It is a block volume. `bytes` is then the size of its device, and `used` the allocated part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_block: bool,
    /// The consistency mode of its shared mounts. `None` also means `strict`, the only mode of release 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<String>,
    /// The node that has its data, if its locality is strict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The health of its data. An engine looks it up only for [`Request::Volume`].
    #[serde(default, skip_serializing_if = "VolumeHealth::is_unknown")]
    pub health: VolumeHealth,
}

/// Why something is not done.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
#[error("{why}")]
pub struct Refusal {
    /// For programs.
    pub kind: ErrorCode,
    /// For people: what is wrong, and what to do.
    pub why: String,
}

/// What kind of refusal it is.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub enum ErrorCode {
    /// There is no such volume.
    NotFound,
    /// There is another one of that name.
    Exists,
    /// It is mounted.
    InUse,
    /// A value in the request is not valid.
    Invalid,
    /// There is no room.
    Full,
    /// Not now; the same request may succeed later.
    Later,
    /// It was tried and failed. Kinds that only a newer engine knows count as this one.
    #[serde(other)]
    Failed,
}

impl Refusal {
    /// Puts one together.
    pub fn new(kind: ErrorCode, why: impl ToString) -> Refusal {
        Refusal { kind, why: why.to_string() }
    }
}
