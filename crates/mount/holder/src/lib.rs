//! The holder process: it keeps the descriptors of mounts open across engine restarts, so that failover needs no unmount.
//!
//! A mount exists as long as some process has its device open, and buffered writes exist as long as their arena is open.
//! The holder keeps both open. It mounts, answers the kernel's first request, stores every descriptor, starts the engine
//! as its child, and restarts the engine when it dies. It never reads file data, has no async runtime, and does not know
//! the formats of what it stores.
//!
//! Engines, standby holders and successors all talk to it through a [`HolderClient`]. docs/FORMATS describes the protocol.
//!
//! | module | has |
//! |---|---|
//! | `begin` | startup: the socket and the initial mounts |
//! | `holder`, `rules` | the event loop; message handling |
//! | `peer` | a connection, and the messages queued for it |
//! | `engine` | starting and monitoring the engine, and restarting it with backoff |
//! | `replace` | live upgrade of the engine |
//! | `unmounts` | completing the unmounts that no engine answers |
//! | `fd_store` | the descriptor store |
//! | `standby` | a standby holder, in another container |
//! | `client` | the client for engines and standby holders |
//! | `wire`, `socket` | message encoding; sending and receiving messages with descriptors |
//! | `oom` | OOM killer priorities |

mod begin;
mod client;
mod engine;
mod fd_store;
mod holder;
mod oom;
mod peer;
mod replace;
mod rules;
mod socket;
mod standby;
mod unmounts;
mod wire;

pub use begin::{HoldError, Options, Plan, Start};
pub use client::{HolderClient, HolderClientError};
pub use fd_store::{FdStore, Item, KeepError, Name, NameError, StoredMount};
pub use holder::{Ended, hold};
pub use standby::{Stored, run_standby};
pub use wire::{BadMessage, Role};
