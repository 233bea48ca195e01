//! Partitions: several Raft groups, each with the rows of some volumes. docs/design/partitions.md explains the design.
//!
//! Partition 0 also has the rows of disks and placement groups. No state machine reads the rows of another.
//!
//! | module | has |
//! |---|---|
//! | `routing` | the volume that a command or query is about |
//! | `combined` | the rows of all partitions as one namespace, for backups and `fsck` |
//! | `split` | the inverse: the rows of each partition, for a restore |
//! | `objects` | the counters of the bucket, which all partitions share |
//! | `points` | the rows of all partitions in one recovery point |
//! | `target` | the servers that a partition's replicas should be on |

pub(crate) mod combined;
pub(crate) mod objects;
pub(crate) mod points;
mod routing;
pub(crate) mod split;
pub(crate) mod target;

use alloc::vec;
use alloc::vec::Vec;
use types::{Epoch, Errno, Nanos, VolumeId};

use crate::bucket::Lookup;
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row::cluster::{Clock, Counters, Node, Restored};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::{wire_enum, wire_struct};
use crate::{cluster, row};

/// The most partitions of a cluster. It is also the step between the volume IDs of one partition.
pub const PARTITIONS_MAX: u8 = 16;

const STEP: u32 = PARTITIONS_MAX as u32;

/// `x`: how volumes are divided among partitions. A cluster that never had more than one has no such row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Partitions {
    /// The partition that these rows belong to.
    pub own: u8,
    /// The number of partitions that can have volumes. Only partition 0 tracks it; the others store 1.
    pub count: u8,
    /// The requested number of partitions. Those from `count` on are still being set up.
    pub wanted: u8,
    /// Volumes with a lower ID are in partition 0. From this ID on, a volume's partition is its ID modulo 16.
    pub first: VolumeId,
}
wire_struct!(Partitions { own, count, wanted, first });

impl Partitions {
    /// The value for a cluster that has no such row, and so has a single partition.
    pub const ONE: Partitions = Partitions { own: 0, count: 1, wanted: 1, first: VolumeId(u32::MAX) };

    /// The partition to ask about a volume. Partition 0 answers for IDs that no partition has given out.
    pub fn of(&self, volume: VolumeId) -> u8 {
        Some(self.home(volume)).filter(|home| *home < self.count).unwrap_or(0)
    }

    /// Whether the ID is one that this partition gives out.
    pub fn owns(&self, volume: VolumeId) -> bool {
        self.home(volume) == self.own
    }

    fn home(&self, volume: VolumeId) -> u8 {
        if volume < self.first { 0 } else { (volume.0 % STEP) as u8 }
    }

    /// The first ID from `next` on that this partition gives out.
    pub(crate) fn next_id(&self, next: VolumeId) -> Option<VolumeId> {
        (next.0..=u32::MAX).map(VolumeId).find(|id| self.owns(*id))
    }

    /// The difference between two consecutive volume IDs of this partition.
    pub(crate) fn step(&self) -> u32 {
        if *self == Partitions::ONE { 1 } else { STEP }
    }
}

/// A step in adding partitions to a cluster. All steps are idempotent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartitionChange {
    /// In partition 0: requests this many partitions, unless as many or more were requested before.
    Request(u8),
    /// In a new partition: sets its partition number. `EEXIST` if it already has volumes under another number.
    Begin {
        /// Its number.
        own: u8,
        /// [`Partitions::first`] of partition 0.
        first: VolumeId,
    },
    /// In partition 0: records that this many partitions are initialized, and can take volumes.
    Use(u8),
    /// In partition 0: lowers the requested number of partitions. `EBUSY` if more than that are in use.
    Withdraw(u8),
    /// In a new partition, after `Begin`: passes on the last restore or recovery. Needs feature level 3.
    ///
    /// The lost history may have had this partition already. Its volume IDs must not be used again, and their data must stay
    /// for as long as that of the other partitions.
    FollowRestore {
        /// No lower volume ID is given out.
        next: VolumeId,
        /// The [generation](crate::generation) of partition 0.
        generation: Epoch,
        /// Until this time, no data of an unknown volume is garbage.
        keep_until: Nanos,
    },
}
wire_enum!(PartitionChange {
    1 => Request(count),
    2 => Begin { own, first },
    3 => Use(count),
    4 => Withdraw(count),
    5 => FollowRestore { next, generation, keep_until },
});

pub(crate) fn key() -> Vec<u8> {
    keys::prefix(keys::CLUSTER, kind::PARTITIONS)
}

/// Reads how volumes are divided among partitions, as recorded in these rows.
///
/// # Errors
/// The row cannot be read.
pub fn partitions(rows: &dyn Rows) -> Result<Partitions, RowsError> {
    Ok(row::get(rows, &key())?.unwrap_or(Partitions::ONE))
}

/// Looks up the partitions.
pub fn lookup_partitions() -> Lookup<Partitions> {
    (Query::RowsAt { keys: vec![key()] }, |rows| {
        rows.first().map_or(Ok(Partitions::ONE), |(key, value)| row::parse(key, value))
    })
}

/// Looks up the [`PartitionChange::FollowRestore`] for a new partition; `None` if there was no restore or recovery.
pub fn lookup_restore() -> Lookup<Option<PartitionChange>> {
    (Query::RowsAt { keys: vec![keys::counters(), keys::restored()] }, |rows| {
        let find = |wanted: Vec<u8>| rows.iter().find(|(key, _)| *key == wanted);
        let (Some(counters), Some(restored)) = (find(keys::counters()), find(keys::restored())) else {
            return Ok(None);
        };
        let next = row::parse::<Counters>(&counters.0, &counters.1)?.volume;
        let Restored { keep_until, first_epoch, .. } = row::parse(&restored.0, &restored.1)?;
        Ok(Some(PartitionChange::FollowRestore { next, generation: first_epoch, keep_until }))
    })
}

/// Looks up at most `max` nodes from `first` on, each with its registered incarnation.
pub fn lookup_nodes(first: u64, max: u32) -> Lookup<Vec<(u64, u64)>> {
    let to = keys::after(&keys::prefix(keys::CLUSTER, kind::NODE));
    (Query::Rows { from: keys::node(first), to, max }, |rows| {
        let node = |(key, value): &(Vec<u8>, Vec<u8>)| {
            Ok((keys::last_u64(key), row::parse::<Node>(key, value)?.incarnation))
        };
        rows.iter().map(node).collect()
    })
}

/// Looks up what [`Query::Time`] answers, in the partition of a volume.
pub fn lookup_time(volume: VolumeId) -> Lookup<Nanos> {
    // The key of the volume row is included only to route the query to the volume's partition.
    (Query::RowsAt { keys: vec![keys::clock(), keys::volume(volume)] }, |rows| {
        match rows.iter().find(|(key, _)| *key == keys::clock()) {
            Some((key, value)) => Ok(row::parse::<Clock>(key, value)?.last),
            None => Ok(Nanos(i64::MIN)),
        }
    })
}

pub(crate) fn apply(over: &mut Overlay<'_>, change: PartitionChange) -> Outcome<()> {
    let (known, counters) = (partitions(over)?, cluster::counters(over)?);
    let changed = match change {
        PartitionChange::Request(wanted) if known.own == 0 && wanted <= PARTITIONS_MAX => {
            if wanted <= known.wanted {
                return Ok(());
            }
            let first = if known == Partitions::ONE { counters.volume } else { known.first };
            Partitions { wanted, first, ..known }
        }
        PartitionChange::Use(count) if known.own == 0 && (2..=known.wanted).contains(&count) => {
            Partitions { count: count.max(known.count), ..known }
        }
        PartitionChange::Withdraw(wanted) if known.own == 0 => {
            if wanted < known.count {
                return Err(Errno::EBUSY.into());
            }
            if wanted >= known.wanted {
                return Ok(());
            }
            Partitions { wanted, ..known }
        }
        PartitionChange::Begin { own, first } if (1..PARTITIONS_MAX).contains(&own) => {
            let begun = Partitions { own, first, ..Partitions::ONE };
            if known == begun {
                return Ok(());
            }
            if !cluster::volumes(over)?.is_empty() {
                return Err(Errno::EEXIST.into());
            }
            over.put(keys::counters(), row::value(&Counters { volume: first, ..counters }));
            begun
        }
        PartitionChange::FollowRestore { next, generation, keep_until } if known.own > 0 => {
            if crate::generation(over)? < generation {
                let volume = counters.volume.max(next);
                over.put(keys::counters(), row::value(&Counters { volume, ..counters }));
                let restored = Restored { keep_until, first_epoch: generation, first_sessions: Vec::new() };
                over.put(keys::restored(), row::value(&restored));
            }
            return Ok(());
        }
        _ => return Err(Errno::EINVAL.into()),
    };
    over.put(key(), row::value(&changed));
    Ok(())
}
