//! Restores the locks that a mount had granted itself, and had not sent when its session was fenced.

use namespace::{Answer, Command, Lock, LostLock, Reply, is_undisturbed, row_of_lock_watch};
use types::{Errno, SessionId};
use vfs::errno;

use crate::mount::SharedMount;

impl SharedMount {
    /// Takes these locks again, unless another session has had a conflicting one since the fence. An owner gets all its ranges on a
    /// file, or none. Must precede [`SharedMount::take_over_locks`], which ends the watch.
    pub(crate) async fn relock_unsent(
        &self,
        fenced: SessionId,
        mut locks: Vec<&LostLock>,
    ) -> Result<(), Errno> {
        if locks.is_empty() {
            return Ok(());
        }
        let (own, watch) = (self.session().info().session, self.watch_of(fenced).await?);
        locks.retain(|lock| is_undisturbed(&watch, own, lock));
        let mut taken = Vec::new();
        for lock in locks {
            taken.push((lock, self.relock(lock).await));
        }
        // Another session may have locked and unlocked a range just before this one got it.
        let watch = self.watch_of(fenced).await.unwrap_or_default();
        for (lock, is_whole) in taken {
            if !is_whole || !is_undisturbed(&watch, own, lock) {
                self.call_lock(Command::Unlock {
                    ino: lock.ino,
                    owner: lock.owner,
                    start: 0,
                    last: u64::MAX,
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Returns whether the owner has got all its ranges.
    async fn relock(&self, &LostLock { ino, owner, handle, pid, ref ranges }: &LostLock) -> bool {
        // The new session does not keep a removed file.
        if !self.attr(ino).await.is_ok_and(|attr| attr.nlink > 0) {
            return false;
        }
        for &range in ranges {
            let lock = Lock { owner, handle, pid, range };
            if self.call_lock(Command::Lock { ino, lock, request: 0, waits: false }).await != Ok(Reply::Done)
            {
                return false;
            }
        }
        true
    }

    async fn watch_of(&self, fenced: SessionId) -> Result<Vec<(Vec<u8>, Vec<u8>)>, Errno> {
        match self.ask(row_of_lock_watch(self.volume(), fenced)).await? {
            Answer::Rows(rows) => Ok(rows),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }
}
