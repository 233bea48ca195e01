//! FUSE mounting: mount points, the mount table and the FUSE_INIT negotiation. One process can create a mount and another can
//! serve it.
//!
//! [`mount`] creates a mount and returns its device, [`shake_hands`] answers the kernel's FUSE_INIT, and [`begin`] does both.
//! Any process with a copy of the device can then serve the mount. It needs only the [`MountPoint`] and the [`NegotiatedInit`]
//! parameters.
//!
//! | module | has |
//! |---|---|
//! | `place` | mount and unmount |
//! | `point` | resolving a mount point; detecting and detaching stale mounts |
//! | `privileged`, `fusermount` | mounting as root; mounting as a regular user |
//! | `underlying` | keeping writes out of a mount point while nothing is mounted |
//! | `block`, `sync_file` | `fuseblk` mounts, which sync(2) reaches; the file behind their loop device |
//! | `teardown` | what keeps the end of such a mount from blocking |
//! | `passing` | descriptors in Unix sockets |
//! | `table` | the mount table |
//! | `init` | the FUSE_INIT negotiation |
//! | `control` | the limit on background requests of a live mount |
//! | `resend` | FUSE_NOTIFY_RESEND, for a failover |
//! | `sync` | the methods by which sync(2) waits; the ioctl that makes all data of a mount durable |
//! | `warm` | the ioctl that fetches data into the read cache |
//! | `apart` | system calls that may block on replies from the calling process |
//! | `notifier` | the descriptor for notifications that may block in the same way |
//! | `backing` | backing files for passthrough |
//! | `copied` | bind mounts with their own options |
//! | `bind_mounts` | marking the directories that others have bind-mounted |

mod apart;
mod backing;
mod bind_mounts;
mod block;
mod control;
mod copied;
mod fusermount;
mod init;
mod notifier;
mod passing;
mod place;
mod point;
mod privileged;
mod resend;
mod sync;
mod sync_file;
mod table;
mod teardown;
mod underlying;
mod warm;

pub use apart::{apart, stay_apart};
pub use backing::{close_backing, open_backing};
pub use bind_mounts::{Watched, mark_bind_mounts};
pub use block::open_block_device;
pub use control::BackgroundControl;
pub use copied::copy;
pub use init::{
    BACKGROUND_MAX, CONGESTED_FROM, Features, InitError, NEEDED, NegotiatedInit, TRANSFER_MAX, WANTED,
    names_of, shake_hands, shake_hands_as,
};
pub use notifier::notifier;
pub use place::{
    MountError, MountMethod, MountPoint, MountState, Mounted, NewMount, ReadAccess, begin, begin_as,
    begin_with_sync, check_mount_point, mount, mount_read_only, mount_with_sync,
};
pub use point::is_dead;
pub use resend::{RESENT, ask_for_resend};
pub use sync::{SYNC, SyncMethod, sync};
pub use sync_file::{SYNC_WRITE_MAX, SyncFileRequest};
pub use table::{Row, mount_of, rows};
pub use teardown::{ConnectionState, abort_connections, is_unreferenced, outlast_namespace};
pub use underlying::{check_empty, protect_below, protected};
pub use warm::{WARM, WarmError, warm};
