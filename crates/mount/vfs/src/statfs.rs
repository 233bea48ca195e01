//! statfs(2): the used and free space of a volume, or of a directory with a quota.

use std::time::Duration;

use types::{BLOCK, EXTENT_MAX, Errno, Ino};

use crate::op::{Outcome, StatFs};
use crate::space::LOOKS;
use crate::vfs::Vfs;

/// How long statfs(2) waits for running flushes to register their commits, before it reads the usage again.
const COMMIT_WAIT: Duration = Duration::from_millis(20);

/// How long statfs(2) waits for the metadata service before it reports the last known figures.
const FRESH_WITHIN: Duration = Duration::from_secs(10);

impl Vfs {
    /// Reads the volume's size and usage, so that statfs(2) has figures to report during an outage.
    #[border::boxed]
    pub async fn learn_size(&self) {
        if let Err(error) = self.space.refresh(&self.volume).await {
            tracing::debug!(%error, "cannot read the volume's size");
        }
    }

    /// As [`Vfs::statfs`], but falls back to the last known figures of the whole volume during an outage. umount(8) calls
    /// statfs(2), so kubelet could otherwise not unmount a pod's subPath.
    pub(crate) async fn statfs_in_time(&self, ino: Ino) -> Result<Outcome, Errno> {
        self.release_orphans().await;
        let last_known = async {
            self.volume.clock.sleep(FRESH_WITHIN).await;
            let Some(volume) = self.space.last_known() else { return std::future::pending().await };
            let charged = self.space.charged().growth;
            let room = self.room_on_disks(charged, volume.leaving + volume.dead);
            Outcome::StatFs(StatFs::of(&volume, &[], room, charged, |_| 0))
        };
        tokio::select! {
            biased;
            fresh = self.read_statfs(ino) => fresh,
            outcome = last_known => Ok(outcome),
        }
    }

    /// Serves statfs(2) for an inode, from the innermost quota above it or else from the volume. The reported
    /// free space can really be written, given large writes. The reported total is the sum of used and free.
    pub(crate) async fn statfs(&self, ino: Ino) -> Result<Outcome, Errno> {
        self.release_orphans().await;
        self.read_statfs(ino).await
    }

    /// Reads the figures for statfs(2). Cancel safe.
    async fn read_statfs(&self, ino: Ino) -> Result<Outcome, Errno> {
        let path_room = self.path_room(ino).await;
        let mut looks = 0;
        let (quotas, volume) = loop {
            let moves = self.space.moves();
            // Read the quotas first. That query waits for all earlier commands, so the volume's usage below
            // includes them too.
            let quotas = match self.quotas.refresh(&self.volume, ino).await {
                Ok(quotas) => quotas,
                // The inode was removed while it is open, so no directory quota applies.
                Err(Errno::ESTALE) => Vec::new(),
                Err(error) => return Err(error),
            };
            let volume = self.space.refresh(&self.volume).await?;
            self.complete_commits();
            looks += 1;
            // A pending commit would count twice, as usage and as a charge. A commit that completed after the
            // query would not count at all.
            let is_of_one_moment = self.pending_commits.is_empty() && self.space.moves() == moves;
            if is_of_one_moment || looks == LOOKS || self.wait_durable().await.is_err() {
                break (quotas, volume);
            }
            tokio::select! {
                biased;
                () = self.pending_commits.none_submitted() => {}
                () = self.volume.clock.sleep(COMMIT_WAIT) => {}
            }
        };
        let charged = self.space.charged();
        let room = self.room_on_disks(charged.growth, volume.leaving + volume.dead).saturating_add(path_room);
        let charged_to = |dir| self.quotas.charged(dir);
        Ok(Outcome::StatFs(StatFs::of(&volume, &quotas, room, charged.growth, charged_to)))
    }

    /// How much file data fits on the disks in full-size extents, in addition to `accepted` buffered bytes.
    /// The larger disk reservation of those bytes is ignored, because a write that needs the space flushes
    /// them. `coming` is the bytes that reclaim will free.
    fn room_on_disks(&self, accepted: u64, coming: u64) -> u64 {
        match self.volume.extents.offloads() {
            true => u64::MAX,
            false => room_on(self.volume.extents.grown_space(), accepted, coming),
        }
    }
}

/// How much file data fits on disks with this space; see `Vfs::room_on_disks`.
pub(crate) fn room_on(disks: store::Space, accepted: u64, coming: u64) -> u64 {
    let reserve = extents::margin_of(disks.total);
    let free = (disks.free + coming).min(disks.total).saturating_sub(reserve).saturating_sub(accepted);
    free / (EXTENT_MAX + BLOCK) * EXTENT_MAX + (free % (EXTENT_MAX + BLOCK)).saturating_sub(BLOCK)
}
