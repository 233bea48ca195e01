//! The volumes of all partitions. Those without a local replica come from a cache, so a listing never waits for the network.
//!
//! Followers keep the cache too. A new leader thus knows the volumes of a set that was lost before its election.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::{Duration, Instant};

use meta_client::CallError;
use namespace::{
    Answer, AnswerError, ChangeMark, PARTITIONS_MAX, PlacementQuery, Query, VolumeChanges, VolumeInfo,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use types::VolumeId;

use super::{Indexed, Need, Source, Unread};
use crate::Replica;
use crate::running::Running;

/// The pause between two refreshes.
const INTERVAL: Duration = Duration::from_millis(500);

/// A cache counts as read for this long, which outlasts an election and a server that hangs.
const VALID_FOR: Duration = Duration::from_secs(8);

/// The outcome of a listing.
#[must_use = "the listing may lack volumes"]
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// The partitions whose volumes were outdated or missing.
    pub(crate) unread: Vec<Unread>,
}

impl Listed {
    /// Fails unless all partitions were read.
    pub(crate) fn complete(self) -> Result<(), Unread> {
        self.unread.into_iter().next().map_or(Ok(()), Err)
    }

    /// The numbers of the unread partitions.
    pub(crate) fn partitions(&self) -> Vec<u8> {
        self.unread.iter().map(|unread| unread.partition).collect()
    }

    /// For callers that only label or count what is known, and decide nothing by the absence of a volume.
    pub(crate) fn accept_gaps(self) {}
}

/// The last known volumes, by partition.
#[derive(Default)]
pub(super) struct Cache([Mutex<Cached>; PARTITIONS_MAX as usize]);

#[derive(Default)]
struct Cached {
    volumes: BTreeMap<VolumeId, VolumeInfo>,
    mark: Option<ChangeMark>,
    /// A replica with fewer entries would take changes back.
    index: u64,
    read_at: Option<Instant>,
    /// The failure of the last refresh.
    failure: Option<Unread>,
}

impl Cached {
    fn answer(&self, query: &Query) -> Option<Answer> {
        let mut volumes = self.read_at.map(|_| self.volumes.values())?;
        // A volume that is not among them may exist all the same.
        match query {
            Query::Volumes => Some(Answer::Volumes(volumes.cloned().collect())),
            Query::VolumesAfter { after, max } => Some(Answer::Volumes(
                volumes.filter(|one| one.id > *after).take(*max as usize).cloned().collect(),
            )),
            Query::Volume { volume } => self.volumes.get(volume).cloned().map(Answer::Volume),
            Query::VolumeByName { name } => {
                volumes.find(|one| one.name == *name).cloned().map(Answer::Volume)
            }
            _ => None,
        }
    }
}

impl Cache {
    fn of(&self, partition: u8) -> &Mutex<Cached> {
        &self.0[usize::from(partition)]
    }

    /// Makes the cache as old as if it had not been refreshed for long.
    #[cfg(test)]
    pub(super) fn outdate(&self, partition: u8) {
        let mut cached = self.of(partition).lock();
        cached.read_at = cached.read_at.map(|at| at - VALID_FOR);
    }
}

impl Running {
    /// Visits the volumes of the partitions from 1 to below `count`, also the last known ones of those that are unread.
    pub(crate) fn each_other_volume(&self, count: u8, visit: &mut dyn FnMut(&VolumeInfo)) -> Listed {
        Listed {
            unread: (1..count).filter_map(|partition| self.each_volume_of(partition, visit).err()).collect(),
        }
    }

    fn each_volume_of(&self, partition: u8, visit: &mut dyn FnMut(&VolumeInfo)) -> Result<(), Unread> {
        let cached = self.sources.cache.of(partition);
        let is_cached = cached.lock().read_at.is_some();
        // When a move begins, the local replica bridges the time until the first refresh.
        let is_usable =
            |replica: &Replica| !self.sources.is_remote(partition) || !is_cached && replica.has_leader();
        if let Some(replica) = self.siblings.filled(partition).filter(|replica| is_usable(replica)) {
            let listed = replica.unconfirmed().each_own_volume(visit);
            return listed.map_err(|error: CallError| Unread { partition, why: error.to_string() });
        }
        let cached = cached.lock();
        cached.volumes.values().for_each(visit);
        match cached.read_at {
            Some(at) if at.elapsed() < VALID_FOR => Ok(()),
            _ => Err(cached
                .failure
                .clone()
                .unwrap_or(Unread { partition, why: "its servers have not answered yet".into() })),
        }
    }
}

impl Source {
    /// Answers from any replica, however stale, unless the last known volumes are newer and tell the answer.
    pub(crate) async fn peek_stale(&self, query: &Query) -> Option<Answer> {
        let peeked = if self.is_silent() { None } else { self.peek(Need::index(0), query).await.ok() };
        let cached = self.servers.sources.cache.of(self.servers.partition).lock();
        match peeked {
            Some(answer) if answer.index >= cached.index => Some(answer.value),
            older => cached.answer(query).or(older.map(|answer| answer.value)),
        }
    }

    /// Whether it has no local replica, and none of its servers answered the last time.
    pub(crate) fn is_silent(&self) -> bool {
        self.local.is_none() && self.servers.sources.is_silent(self.servers.partition)
    }

    /// Brings the cache up to date, or empties it if there is a local replica.
    pub(super) async fn refresh(&self) {
        let cached = self.servers.sources.cache.of(self.servers.partition);
        if self.local.is_some() {
            *cached.lock() = Cached::default();
        } else if let Err(unread) = self.read_changes(cached).await {
            cached.lock().failure = Some(unread);
        }
    }

    async fn read_changes(&self, cached: &Mutex<Cached>) -> Result<(), Unread> {
        let unexpected = |error: AnswerError| self.servers.unread(error);
        let (since, index) = {
            let cached = cached.lock();
            (Vec::from_iter(cached.mark), cached.index)
        };
        let query = Query::Placement(PlacementQuery::ChangedVolumes { since });
        let Indexed { index, value } = self.peek(Need { index, ..Need::LED }, &query).await?;
        let changes = value.into_changed_volumes().map_err(unexpected)?.pop();
        let VolumeChanges { mark, volumes } =
            changes.ok_or_else(|| self.servers.unread("it did not report its changed volumes"))?;
        let (is_whole, volumes) = match volumes {
            Some(changed) => (false, changed),
            None => {
                let answer = self.peek(Need { index, ..Need::LED }, &Query::Volumes).await?.value;
                let all = answer.into_volumes().map_err(unexpected)?;
                (true, all.into_iter().map(|volume| (volume.id, Some(volume))).collect())
            }
        };
        let mut cached = cached.lock();
        if is_whole {
            cached.volumes.clear();
        }
        for (id, volume) in volumes {
            match volume {
                Some(volume) => cached.volumes.insert(id, volume),
                None => cached.volumes.remove(&id),
            };
        }
        (cached.mark, cached.index, cached.read_at, cached.failure) =
            (Some(mark), index, Some(Instant::now()), None);
        Ok(())
    }
}

/// Refreshes each partition in a task of its own, so that one that hangs delays no other. Ends with `main`.
pub(super) async fn keep_cache(main: Weak<Replica>) {
    let mut tasks = JoinSet::new();
    while let Some(count) = main.upgrade().map(|main| main.partitions().map_or(1, |row| row.count)) {
        for partition in tasks.len() as u8 + 1..count {
            let main = Weak::clone(&main);
            tasks.spawn(async move {
                while let Some(source) = main.upgrade().map(|main| main.source(partition)) {
                    source.refresh().await;
                    drop(source);
                    clock::sleep_aligned(INTERVAL).await;
                }
            });
        }
        clock::sleep_aligned(INTERVAL).await;
    }
}
