//! The replicator process (`holdfast replicator`): transfers replicated volumes between this cluster and other sites,
//! and is the worker of volume backups.
//!
//! It keeps no state. Its settings come from the metadata leader (crate `sites`), and the engines (crates `one-way` and
//! `two-way`) keep their progress in the metadata. docs/FORMATS/sites.md describes the protocols.
//!
//! | module | has |
//! |---|---|
//! | `server`, `pages` | startup and shutdown; health and the status document |
//! | `supervisor` | the check-in with the leader, which starts and stops everything below |
//! | `port` | the server for other sites, and what each of them may reach |
//! | `peer`, `throttle` | the link to one site and its heartbeat; the bandwidth limit |
//! | `wire` | the messages between sites |
//! | `worker`, `engine` | when the rounds of one replication run; one interface for both engines |
//! | `standing` | the reasons and warnings that follow from what both sites say |
//! | `storage` | this site's extents and keys |
//! | `backups` | the worker of volume backups, and its call to the leader |

mod backups;
mod engine;
mod pages;
mod peer;
mod port;
mod server;
mod standing;
mod storage;
mod supervisor;
mod throttle;
mod wire;
mod worker;

pub use server::{Options, run};
pub use storage::{KeySource, LocalStorage};

/// A task that ends when this is dropped.
struct Spawned(tokio::task::JoinHandle<()>);

impl Spawned {
    fn new(task: impl Future<Output = ()> + Send + 'static) -> Spawned {
        Spawned(tokio::spawn(task))
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The time since 1970.
fn wall_time() -> std::time::Duration {
    std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
