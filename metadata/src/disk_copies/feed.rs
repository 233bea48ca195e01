//! Collects the rows that have changed in all partitions, and freezes the rows for a base.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use namespace::{Batch, NAMESPACE_TABLE, Write};
use parking_lot::Mutex;
use tokio::sync::Notify;
use types::Nanos;

use super::CopyError;
use crate::backup::{Backup, Head};
use crate::partitions::source::Frozen;
use crate::{Replica, Service};

/// Changes of this many bytes are written without waiting for their time.
const SPILL: usize = 8 << 20;

/// Above this many bytes the changes are dropped, and the copies need a new base.
const CHANGES_MAX: usize = 64 << 20;

/// The memory that a changed row takes in addition to its key and value.
const ROW_OVERHEAD: usize = 96;

/// The pause until a batch that was recorded may be visible.
const VISIBLE_SOON: Duration = Duration::from_millis(1);

/// Where a replica shows each batch, just before that becomes visible.
pub(crate) struct Tap(Mutex<Tapped>);

struct Tapped {
    /// The index of the last batch.
    index: u64,
    partition: u8,
    pending: Weak<Pending>,
}

impl Tap {
    /// For rows that have the entries up to `index`.
    pub(crate) fn new(index: u64) -> Tap {
        Tap(Mutex::new(Tapped { index, partition: 0, pending: Weak::new() }))
    }

    /// Takes the batch of a log entry.
    pub(crate) fn record(&self, index: u64, batch: &Batch) {
        let mut tapped = self.0.lock();
        tapped.index = index;
        if let Some(pending) = tapped.pending.upgrade() {
            pending.add(tapped.partition, batch);
        }
    }

    pub(super) fn index(&self) -> u64 {
        self.0.lock().index
    }

    fn attach(&self, partition: u8, pending: &Arc<Pending>) {
        let mut tapped = self.0.lock();
        (tapped.partition, tapped.pending) = (partition, Arc::downgrade(pending));
    }
}

/// The changes that are not written yet. One lock serves all partitions, so a batch never precedes one that it depends on.
struct Pending {
    changes: Mutex<Changes>,
    is_large: Arc<Notify>,
}

#[derive(Default)]
struct Changes {
    rows: BTreeMap<Vec<u8>, Write>,
    bytes: usize,
    /// Whether a restore would miss any of them.
    is_dirty: bool,
}

fn size(key: &[u8], write: &Write) -> usize {
    ROW_OVERHEAD + key.len() + if let Write::Put(value) = write { value.len() } else { 0 }
}

impl Pending {
    fn add(&self, partition: u8, batch: &Batch) {
        let mut changes = self.changes.lock();
        if changes.bytes > CHANGES_MAX {
            return;
        }
        for (key, write) in batch.iter().filter(|(key, _)| key.first() == Some(&NAMESPACE_TABLE)) {
            changes.is_dirty = changes.is_dirty || namespace::outdates_backups(key);
            let stored = namespace::key_in_point(partition, key).unwrap_or_else(|| key.clone());
            let replaced = changes.rows.insert(stored, write.clone()).map_or(0, |old| size(key, &old));
            changes.bytes = changes.bytes + size(key, write) - replaced;
        }
        if changes.bytes >= SPILL {
            self.is_large.notify_one();
        }
    }
}

/// The changes since it was opened. Replicas stop copying their batches when it is dropped.
pub(super) struct Feed {
    service: Arc<Service>,
    /// The replicas of the partitions from 1 on.
    others: Vec<Weak<Replica>>,
    pending: Arc<Pending>,
}

/// The replicas of the partitions from 1 on.
fn others(service: &Service) -> Result<Vec<Arc<Replica>>, CopyError> {
    let running = service.running();
    let hosted: BTreeMap<u8, Arc<Replica>> = running.hosted().into_iter().collect();
    let of = |partition: u8| {
        let is_filled =
            |replica: &&Arc<Replica>| replica.partitions().is_some_and(|row| row.own == partition);
        let replica = hosted.get(&partition).filter(is_filled).filter(|_| !running.sources.is_spread());
        replica.cloned().ok_or(CopyError::Partition(partition))
    };
    (1..service.partitions()?.count).map(of).collect()
}

impl Feed {
    /// `is_large` is notified when the changes should be taken soon.
    pub(super) fn open(service: &Arc<Service>, is_large: &Arc<Notify>) -> Result<Feed, CopyError> {
        let pending = Arc::new(Pending { changes: Mutex::default(), is_large: Arc::clone(is_large) });
        let others = others(service)?;
        service.running().tap.attach(0, &pending);
        (1..).zip(&others).for_each(|(partition, replica)| replica.running().tap.attach(partition, &pending));
        Ok(Feed {
            service: Arc::clone(service),
            others: others.iter().map(Arc::downgrade).collect(),
            pending,
        })
    }

    /// Whether there are changes that a restore would miss.
    pub(super) fn is_dirty(&self) -> bool {
        let changes = self.pending.changes.lock();
        changes.is_dirty || changes.bytes >= SPILL
    }

    /// Takes the changed rows. After an error the feed has a gap, and is of no further use.
    pub(super) fn take(&self) -> Result<BTreeMap<Vec<u8>, Write>, CopyError> {
        let changes = std::mem::take(&mut *self.pending.changes.lock());
        // Afterwards, so that the rows never count a partition that the feed lacks.
        self.replicas()?;
        if changes.bytes > CHANGES_MAX { Err(CopyError::Overflow) } else { Ok(changes.rows) }
    }

    /// The rows of all partitions, with every change that was taken or was made before the feed opened.
    pub(super) async fn freeze(&self, cluster: [u8; 16], made: Nanos) -> Result<Backup, CopyError> {
        let (head, main) = freeze(&self.service, cluster, made).await?;
        let mut partitions = vec![main];
        for replica in self.replicas()? {
            partitions.push(freeze(&replica.unconfirmed(), cluster, made).await?.1);
        }
        Ok(Backup::of_point(head, partitions).compressed())
    }

    /// The replicas of the partitions from 1 on, if they are still those that the feed sees.
    fn replicas(&self) -> Result<Vec<Arc<Replica>>, CopyError> {
        let now = others(&self.service)?;
        for (partition, replica) in (1..).zip(&now) {
            if self.others.get(usize::from(partition) - 1).map(Weak::as_ptr) != Some(Arc::as_ptr(replica)) {
                return Err(CopyError::Partition(partition));
            }
        }
        Ok(now)
    }
}

/// Freezes the rows of a partition once they have every batch that its tap has seen.
async fn freeze(service: &Service, cluster: [u8; 16], made: Nanos) -> Result<(Head, Frozen), CopyError> {
    let seen = service.running().tap.index();
    loop {
        let (head, rows) = service.freeze(cluster, made)?;
        if head.position.index >= seen {
            return Ok((head, Box::new(rows)));
        }
        drop(rows);
        tokio::time::sleep(VISIBLE_SOON).await;
    }
}
