//! statfs(2).
//!
//! A removed file is kept until every mount has released it, which takes each up to a second or two. Most are open nowhere. So a file
//! that this mount has released counts as free at once, and a write that needs its space waits for it.

use std::collections::VecDeque;
use std::time::Duration;

use namespace::{Answer, Query, bytes_kept, rows_of_orphans};
use parking_lot::Mutex;
use types::{Errno, Ino};
use vfs::{Outcome, errno};

use crate::mount::SharedMount;

/// A file that is still kept this long after its release is open on another mount.
const RELEASE_TIME: Duration = Duration::from_secs(3);

/// The most released files that are remembered. The space of the others shows when all mounts have released them.
const RELEASED_MAX: usize = 2_048;

/// The orphans that this mount has released lately, and when; oldest first.
#[derive(Default)]
pub(crate) struct Released(Mutex<VecDeque<(Ino, Duration)>>);

impl Released {
    pub(crate) fn note(&self, inos: &[Ino], now: Duration) {
        let mut released = self.0.lock();
        released.extend(inos.iter().map(|ino| (*ino, now)));
        let excess = released.len().saturating_sub(RELEASED_MAX);
        released.drain(..excess);
    }

    fn recent(&self, now: Duration) -> Vec<Ino> {
        let mut released = self.0.lock();
        released.retain(|(_, at)| now.saturating_sub(*at) < RELEASE_TIME);
        let mut inos: Vec<Ino> = released.iter().map(|(ino, _)| *ino).collect();
        // Two callers may have released the same file, so remove duplicates.
        inos.sort_unstable();
        inos.dedup();
        inos
    }
}

impl SharedMount {
    /// The free space of the volume, or of the innermost quota that an inode is in.
    pub(crate) async fn statfs(&self, ino: Ino) -> Result<Outcome, Errno> {
        // The figures are valid without it, and `tidy` retries.
        let _ = self.give_up_forgotten().await;
        let quotas = match self.ask(Query::QuotasOf { volume: self.volume(), ino }).await {
            Ok(Answer::Quotas(quotas)) => quotas,
            Ok(other) => return Err(errno::of_wrong_answer(&other)),
            // An orphan, which was removed while it is open, is in no directory: only the volume's limits apply.
            Err(Errno::ESTALE) => Vec::new(),
            Err(error) => return Err(error),
        };
        let mut volume = self.vfs.volume_info().await?;
        // Read in this order, so that a file that is still kept now was not already counted as leaving.
        volume.leaving = (volume.leaving + self.bytes_being_released().await?).min(volume.used);
        Ok(Outcome::StatFs(self.vfs.free_space(ino, &volume, &quotas).await))
    }

    /// The bytes of files that this mount has released lately, and other mounts have not yet.
    pub(crate) async fn bytes_being_released(&self) -> Result<u64, Errno> {
        let inos = self.released.recent(self.clock.elapsed());
        if inos.is_empty() {
            return Ok(0);
        }
        match self.ask(rows_of_orphans(self.volume(), &inos)).await? {
            Answer::Rows(rows) => bytes_kept(self.volume(), &rows).map_err(|error| {
                tracing::error!(%error, "cannot decode the inode of a removed file");
                Errno::EIO
            }),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }
}
