//! The client of a volume's metadata partition: command slots, retries, reads, write-back.
//!
//! [`MetaService`] is the interface to the service, whether it runs in this process or on another node. [`Remote`] reaches
//! it over a [`Wire`] with the messages in [`protocol`]. A [`Session`] registers one mount with the service. Every command
//! of the mount uses one of the session's 256 slots, so it takes effect exactly once, even when it is retried.
//!
//! [`WriteBackClient`] serves a mount. It runs commands locally, replies immediately, and sends the commands in
//! order. They are recorded in the arena's journal, from which [`WriteBackClient::resume`] continues after a crash.
//! On a shared mount it does so only under [`Leases`], and sends other commands through a [`SharedSession`].
//! [`memory::MemoryService`] is a service for tests.
//!
//! | module | has |
//! |---|---|
//! | `exclusive` | metadata write-back: caches of rows and file maps, command log, batches, failover; `exclusive.rs` has a table of its modules |
//! | `leasing` | the leases of a shared mount: acquiring, renewing and returning them |
//! | `session`, `slots` | sessions, exclusive and shared; idempotence: a command slot applies each command once |
//! | `fenced` | fencing from which a shared mount resumes |
//! | `service`, `protocol`, `remote` | the interface of the metadata service; its messages; the client for a service in another process |
//! | `typed` | queries with typed results |
//! | `retry`, `run_to_end` | retries with backoff; calls that finish even if their caller is cancelled |
//! | `watch` | the volumes that have changed, for background tasks |
//! | `memory` | a metadata service in memory, for tests |

mod exclusive;
mod fenced;
mod leasing;
pub mod memory;
pub mod protocol;
mod remote;
mod retry;
mod run_to_end;
mod service;
mod session;
mod slots;
mod typed;
mod watch;

pub use exclusive::{
    LockRequest, LockRoute, LogPosition, Precondition, Prefetch, ResumeError, WriteBackClient,
    WriteBackOptions,
};
pub use fenced::{evict_command, fence_command, find_fence_record};
pub use leases::EXCLUSIVE_TERM;
pub use leasing::{Leases, Polled, Returning};
pub use remote::{Remote, Wire, WireError, WireFuture};
pub use run_to_end::RunToEnd;
pub use service::{Affinity, CallError, MetaFuture, MetaService};
pub use session::shared::SharedSession;
pub use session::{OpenSessionError, Session, SessionError};
pub use typed::{QueryError, QueryFuture};
pub use watch::VolumeWatch;
