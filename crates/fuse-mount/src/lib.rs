//! FUSE mounts without their requests: mounting, the FUSE_INIT negotiation, the mount table. One process may mount, and another one
//! serve.
//!
//! [`mount`] puts a mount in place and answers the device behind it; [`shake_hands`] answers the kernel's FUSE_INIT on
//! it; [`begin`] does both. From then on each process with a copy of the device can serve the mount, with no more to
//! know than the [`MountPoint`] and what was [`Agreed`].
//!
//! | module | has |
//! |---|---|
//! | `place` | mount and unmount |
//! | `point` | the mount point: resolved, checked for dead mounts, cleared of them |
//! | `privileged`, `fusermount` | mounting as root, and as a user |
//! | `table` | the mount table |
//! | `init` | the FUSE_INIT negotiation |
//! | `resend` | FUSE_NOTIFY_RESEND, for a failover |
//! | `sync` | the ioctl that makes everything of a mount durable |
//! | `apart` | system calls that may wait for replies of their own process |
//! | `notifier` | the descriptor for notifications that may do so |
//! | `copied` | bind mounts with options of their own |

mod apart;
mod copied;
mod fusermount;
mod init;
mod notifier;
mod place;
mod point;
mod privileged;
mod resend;
mod sync;
mod table;

pub use apart::{apart, stay_apart};
pub use copied::copy;
pub use init::{
    Agreed, BACKGROUND_MAX, CONGESTED_FROM, InitError, NEEDED, TRANSFER_MAX, WANTED, names_of, shake_hands,
    shake_hands_shared,
};
pub use notifier::notifier;
pub use place::{
    Begun, Look, MountError, MountPoint, Mounted, Way, begin, begin_shared, check_mount_point, mount,
};
pub use point::is_dead;
pub use resend::{RESENT, ask_for_resend};
pub use sync::{SYNC, sync};
pub use table::{Row, mount_of, rows};
