//! The buffered writes of files whose leases are being returned, or were returned without a flush.

use namespace::{Answer, BufferedWrites, Mark, Query, WHOLE_VOLUME};
use types::{Errno, Ino};

use crate::vfs::Vfs;

impl Vfs {
    /// Whether a file has buffered writes.
    pub fn is_dirty(&self, ino: Ino) -> bool {
        self.arena.summary(ino).is_some()
    }

    /// Resolves when the memory of buffered writes is freed after this call, and at some other times.
    pub fn until_writes_are_freed(&self) -> impl Future<Output = ()> + Send + '_ {
        self.volume.freed.notified()
    }

    /// The files with buffered writes among those whose leases are being returned; all of them for [`WHOLE_VOLUME`].
    pub fn dirty_for_recall(&self, inos: &[Ino]) -> Vec<Ino> {
        // Taking this lock waits for writes that saw the lease before its return began, so they are all in
        // the arena afterwards.
        drop(self.writes_ended.write());
        if !inos.contains(&WHOLE_VOLUME) {
            return inos.iter().copied().filter(|ino| self.is_dirty(*ino)).collect();
        }
        // A quota may be about to change.
        self.expire_credit();
        self.arena.dirty(usize::MAX).iter().map(|dirty| dirty.ino).collect()
    }

    /// Describes a file's buffered writes for other mounts.
    pub fn mark_of(&self, ino: Ino) -> Mark {
        let node = self.node(ino);
        if planted_bugs::is(planted_bugs::Bug::StalledWritesDiscarded) {
            self.arena.summary(ino).into_iter().for_each(|dirty| self.drop_records(&node, dirty.last));
        }
        let state = node.state();
        let writes = self.arena.summary(ino).map(|dirty| BufferedWrites {
            grant: dirty.grant,
            last: dirty.last,
            end: dirty.end,
            bytes: dirty.bytes,
            time: dirty.newest,
            keeps_mtime: state.has_times_set_after(dirty.last),
            kill_priv: state.kill_priv.is_some(),
        });
        Mark { ino, writes }
    }

    /// Frees the buffered writes of a stalled file if no name and no mount refers to it any more. A flush that is still waiting
    /// for the disks then has its commit refused.
    #[border::boxed]
    pub async fn free_if_deleted(&self, ino: Ino) {
        let node = self.node(ino);
        let query = Query::GetAttr { volume: self.volume.id(), ino };
        if self.client().read_uncached(ino, query).await == Ok(Answer::Failed(Errno::ESTALE))
            && let Some(dirty) = self.arena.summary(ino)
        {
            self.drop_records(&node, dirty.last);
        }
    }
}
