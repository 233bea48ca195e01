//! The volume lifecycle, on top of any [`meta_client::MetaService`].
//!
//! The metadata server and the engine of a node both answer requests of the crate `volume-api` with [`Volumes`].
//!
//! | module | has |
//! |---|---|
//! | `lifecycle` | requests to create, describe, list, expand and delete volumes |
//! | `admin` | the requests of `holdfast volume` |
//! | `snapshots` | snapshots, clones and the trash |
//! | `create` | lookup by name, and creation |
//! | `size` | the size of a volume, and the capacity of the disks |
//! | `block` | the checks of requests about block volumes |
//! | `meter` | the disk space that each volume takes |
//! | `quotas` | the commands and reports of quota requests |
//! | `busy` | one attach, detach or delete of a volume at a time |
//! | `sessions`, `locks` | listing and eviction of sessions; listing of file locks |
//! | `unmounted` | path lookups and quota changes without a mount |
//! | `calls` | checked calls to the metadata service |

mod admin;
mod block;
mod busy;
mod calls;
mod create;
mod lifecycle;
pub mod locks;
mod meter;
pub mod quotas;
pub mod sessions;
mod size;
mod snapshots;
pub mod unmounted;

pub use admin::{InstallationInfo, VolumeAdmin};
pub use busy::{Busy, Turn};
pub use calls::disk_rows;
pub use create::{find_volume, make_volume, open_volume, volume_named};
pub use lifecycle::{Volumes, failed};
pub use meter::Meter;
pub use size::{FixedSizes, capacity_for, set_size, size_of};
pub use snapshots::admin::SnapshotAdmin;
pub use snapshots::early_purge::{DiskSpace, TrashOwners};
pub use snapshots::held::Measurements;
pub use snapshots::keeper::Keeper;

/// The name of the volume API's socket in the directory of `--run`.
pub const SOCKET: &str = "client.sock";
