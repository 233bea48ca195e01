//! What the other partitions' leaders report to the main leader about resources that they share: the intent rate, and the trash.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::exchange::Standing;
use crate::running::Running;

/// A partition that has been silent for this long no longer pauses the intents of the others.
const SHORTAGE_VALID: Duration = Duration::from_secs(6);

/// See the module.
#[derive(Default)]
pub(crate) struct Loads(Mutex<Reported>);

#[derive(Default)]
struct Reported {
    /// The bytes of the intents that were logged, by set. Those of set 0 are counted with partition 0.
    intent_bytes: BTreeMap<u8, u64>,
    /// The partitions that have no room for intents, with the time of their report.
    short: BTreeMap<u8, Instant>,
    /// By partition.
    trash_bytes: BTreeMap<u8, u64>,
}

impl Loads {
    /// The bytes of the intents that each set other than 0 has logged.
    pub(crate) fn intent_bytes(&self) -> BTreeMap<u8, u64> {
        self.0.lock().intent_bytes.clone()
    }

    /// Whether all partitions that answer have room for intents.
    pub(crate) fn have_room(&self) -> bool {
        self.0.lock().short.values().all(|at| at.elapsed() >= SHORTAGE_VALID)
    }
}

impl Running {
    /// The bytes in the trash of this partition.
    pub(super) fn trash_bytes(&self) -> u64 {
        namespace::trash_bytes(&self.partition.view()).unwrap_or(0)
    }

    /// The bytes in the trash of all partitions but one. Call it on partition 0.
    pub(super) fn trash_beside(&self, partition: u8) -> u64 {
        let own = if partition == 0 { 0 } else { self.trash_bytes() };
        let reported = self.loads.0.lock();
        let others = reported.trash_bytes.iter().filter(|(other, _)| **other != partition);
        others.map(|(_, bytes)| *bytes).fold(own, u64::saturating_add)
    }

    /// Takes in the answer of a partition's leader. Call it on partition 0.
    pub(super) fn note_load(&self, partition: u8, standing: &Standing) {
        let local = || Some(self.siblings.filled(partition)?.running().trash_bytes());
        let (trash, set) = (standing.trash_bytes.or_else(local), self.sources.set_of(partition));
        let mut reported = self.loads.0.lock();
        if set == 0 {
            self.intent_bytes.fetch_add(standing.intent_bytes, Ordering::Relaxed);
        } else {
            *reported.intent_bytes.entry(set).or_default() += standing.intent_bytes;
        }
        match standing.is_log_full || standing.read_only.is_some() {
            true => reported.short.insert(partition, Instant::now()),
            false => reported.short.remove(&partition),
        };
        reported.trash_bytes.extend(trash.map(|bytes| (partition, bytes)));
        drop(reported);
        self.other_trash.store(self.trash_beside(0), Ordering::Relaxed);
    }
}
