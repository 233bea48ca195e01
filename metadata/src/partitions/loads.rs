//! What the other partitions' leaders report to the main leader about resources that they share: the intent rate, and the trash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::exchange::Standing;
use crate::running::Running;

/// A partition that has been silent for this long no longer pauses the intents of its set.
const SHORTAGE_VALID: Duration = Duration::from_secs(6);

/// See the module.
#[derive(Default)]
pub(crate) struct Loads(Mutex<Reported>);

#[derive(Default)]
struct Reported {
    /// The bytes of the intents that were logged, by set. Those of set 0 are counted with partition 0.
    intent_bytes: BTreeMap<u8, u64>,
    /// By partition.
    rooms: BTreeMap<u8, Room>,
    /// The sets whose leaders advise their mounts against the intent log.
    paused: BTreeSet<u8>,
    /// By partition.
    trash_bytes: BTreeMap<u8, u64>,
}

/// Whether a partition has room for intents.
struct Room {
    reported: Instant,
    set: u8,
    is_enough: bool,
}

impl Loads {
    /// The bytes of the intents that each set other than 0 has logged.
    pub(crate) fn intent_bytes(&self) -> BTreeMap<u8, u64> {
        self.0.lock().intent_bytes.clone()
    }

    /// For each partition that answers, its set and whether it has room for intents.
    pub(crate) fn rooms(&self) -> Vec<(u8, bool)> {
        let all = self.0.lock();
        let recent = all.rooms.values().filter(|room| room.reported.elapsed() < SHORTAGE_VALID);
        recent.map(|room| (room.set, room.is_enough)).collect()
    }

    /// Pauses the intents of exactly these sets.
    pub(crate) fn pause(&self, sets: BTreeSet<u8>) {
        self.0.lock().paused = sets;
    }

    pub(crate) fn is_paused(&self, set: u8) -> bool {
        self.0.lock().paused.contains(&set)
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

    /// Whether the intents of a partition's set are paused. Call it on partition 0.
    pub(super) fn pauses_intents_of(&self, partition: u8) -> bool {
        self.loads.is_paused(self.sources.set_of(partition))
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
        let is_enough = !standing.is_log_full && standing.read_only.is_none();
        reported.rooms.insert(partition, Room { reported: Instant::now(), set, is_enough });
        reported.trash_bytes.extend(trash.map(|bytes| (partition, bytes)));
        drop(reported);
        self.other_trash.store(self.trash_beside(0), Ordering::Relaxed);
    }
}
