//! What the lease server reports, for metrics and `session list`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leases::Contended;
use types::{SessionId, VolumeId};

/// Counters since this replica became the leader, and the leases that are held now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaseStats {
    /// Read leases that were granted.
    pub read_grants: u64,
    /// Write leases that were granted on request.
    pub write_grants: u64,
    /// Leases that were recalled.
    pub recalls: u64,
    /// Requests that waited for a lease to be returned.
    pub waits: u64,
    /// The time that they waited, in all.
    pub waited: Duration,
    /// Queries about files, and requests for leases, that no cache has answered.
    pub reads: u64,
    /// How often a session took more than two seconds to return a lease.
    pub late: u64,
    /// Commits that recorded the scope of a session's leases.
    pub scope_writes: u64,
    /// How often the read leases of a silent or late session ran out.
    pub expired: u64,
    /// Silent sessions that were fenced because of a write lease or a stalled file.
    pub fenced: u64,
    /// Leases that are held, other than write leases.
    pub read_leases: u64,
    /// Write leases that are held.
    pub write_leases: u64,
    /// Files that wait for the replay of a lost mount's intents.
    pub blocked_files: u64,
}

/// The leases of one volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeLeases {
    /// The sessions that take leases.
    pub sessions: Vec<SessionLeases>,
    /// The inodes that they have competed for lately, the most contended first.
    pub contended: Vec<Contended>,
    /// Files that wait for the replay of a lost mount's intents.
    pub blocked_files: u64,
}

/// The leases of one session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionLeases {
    /// The session.
    pub session: SessionId,
    /// Its leases other than write leases.
    pub read: u64,
    /// Its write leases. One on the whole volume counts once.
    pub write: u64,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) read_grants: Counter,
    pub(crate) write_grants: Counter,
    pub(crate) recalls: Counter,
    pub(crate) waits: Counter,
    pub(crate) waited_micros: Counter,
    pub(crate) reads: Counter,
    pub(crate) late: Counter,
    pub(crate) scope_writes: Counter,
    pub(crate) expired: Counter,
    pub(crate) fenced: Counter,
}

#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Counters {
    pub(crate) fn with_held(&self, volumes: &[(VolumeId, VolumeLeases)]) -> LeaseStats {
        let sessions = || volumes.iter().flat_map(|(_, volume)| &volume.sessions);
        LeaseStats {
            read_grants: self.read_grants.get(),
            write_grants: self.write_grants.get(),
            recalls: self.recalls.get(),
            waits: self.waits.get(),
            waited: Duration::from_micros(self.waited_micros.get()),
            reads: self.reads.get(),
            late: self.late.get(),
            scope_writes: self.scope_writes.get(),
            expired: self.expired.get(),
            fenced: self.fenced.get(),
            read_leases: sessions().map(|session| session.read).sum(),
            write_leases: sessions().map(|session| session.write).sum(),
            blocked_files: volumes.iter().map(|(_, volume)| volume.blocked_files).sum(),
        }
    }
}
