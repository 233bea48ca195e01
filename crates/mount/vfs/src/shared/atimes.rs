//! The atimes of a shared mount. No read waits for them, and they recall no lease.
//!
//! Reads are collected, and sent in batches beside the journal. The other mounts fetch them from the leader, and update their caches.

use std::collections::BTreeMap;
use std::time::Duration;

use meta_client::SessionError;
use namespace::{Attr, Command, LEASES_PER_MESSAGE, READS_PER_COMMAND, Reply, atime_after_read};
use parking_lot::Mutex;
use types::{Feature, Ino, Nanos};

use crate::vfs::Vfs;

/// The most reads that wait to be sent. Only an outage collects so many; further ones leave the atime unchanged.
const UNSENT_MAX: usize = 1 << 17;

/// How long an unmount waits for the service if only atimes are left to store.
const LAST_WAIT: Duration = Duration::from_secs(5);

/// The reads that the service does not have yet, each with its time.
#[derive(Default)]
pub(crate) struct UnsentReads(Mutex<BTreeMap<Ino, Nanos>>);

impl UnsentReads {
    /// Notes a read of a file with these attributes.
    pub(crate) fn add(&self, shown: &Attr, now: Nanos) {
        let mut reads = self.0.lock();
        if reads.len() < UNSENT_MAX {
            // The read has seen the last change, even if this node's clock is behind.
            reads.insert(shown.ino, now.max(Nanos(shown.ctime.0.saturating_add(1))));
        }
    }

    /// Gives attributes the atime that they will get.
    pub(crate) fn apply_to(&self, attr: &mut Attr) {
        if let Some(at) = self.0.lock().get(&attr.ino) {
            attr.atime = atime_after_read(attr.atime, attr.mtime, attr.ctime, *at);
        }
    }
}

impl Vfs {
    /// Whether the cluster's feature level allows a shared mount to update atimes.
    pub(crate) fn may_share_atimes(&self) -> bool {
        self.volume.extents.metadata_features().has(Feature::SharedAtimes)
    }

    /// Sends the reads that have been collected. Those that the service refuses are dropped.
    #[border::boxed]
    pub async fn send_reads(&self) {
        let reads = Vec::from_iter(self.unsent_reads.0.lock().clone());
        // A file may have been created in the journal.
        let may_send = !reads.is_empty() && self.client().sync().await.is_ok();
        for some in reads.chunks(READS_PER_COMMAND) {
            let command = Command::TouchAll { reads: some.to_vec() };
            if may_send && matches!(self.client().session().call(command).await, Ok(Reply::Done)) {
                self.follow_reads(some).await;
            }
            let mut unsent = self.unsent_reads.0.lock();
            for (ino, at) in some {
                if unsent.get(ino) == Some(at) {
                    unsent.remove(ino);
                }
            }
        }
    }

    /// As [`Vfs::send_reads`], before the session ends.
    #[border::boxed]
    pub async fn send_last_reads(&self) {
        if !self.unsent_reads.0.lock().is_empty() {
            tokio::select! {
                biased;
                () = self.send_reads() => {}
                () = self.volume.clock.sleep(LAST_WAIT) => {}
            }
        }
    }

    /// Fetches the reads that the leader has recorded after `position`, and updates the cached atimes.
    ///
    /// # Errors
    /// If the session is over.
    #[border::boxed]
    pub async fn fetch_reads(&self, position: &mut u64) -> Result<(), SessionError> {
        let Some(leases) = self.leases() else { return Ok(()) };
        loop {
            let reads = leases.atimes_after(position).await?;
            self.follow_reads(&reads).await;
            if reads.len() < LEASES_PER_MESSAGE {
                return Ok(());
            }
        }
    }

    async fn follow_reads(&self, reads: &[(Ino, Nanos)]) {
        self.client().follow_reads(reads).await;
        for (ino, at) in reads {
            if let Some(node) = self.table.find(*ino) {
                node.state().follow_read(*at);
            }
        }
    }
}
