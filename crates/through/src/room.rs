//! Waiting for free space: a call that gets ENOSPC or EDQUOT waits while the space of removed files is being reclaimed, as a rule for a
//! second or two.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use extents::SealError;
use namespace::{Answer, Command, ExtentRow, Query, Reply, VolumeInfo};
use types::{BLOCK, Errno};
use vfs::{Ctx, errno};

use crate::in_flight::Flight;
use crate::through::Through;

/// How often a call checks for free space, and the interval.
pub(crate) const WAITS: u32 = 25;
const WAIT: Duration = Duration::from_millis(100);

/// The smallest part of a write that is stored by itself (a short write).
const PART_MIN: usize = 64 << 10;

/// How many more checks for free space are worth while because this mount has removed something. An inode without data counts too,
/// and is in no counter of the volume until it is reclaimed.
#[derive(Default)]
pub(crate) struct Removed(AtomicU32);

impl Removed {
    pub(crate) fn note(&self) {
        self.0.store(WAITS, Ordering::Relaxed);
    }

    fn may_come(&self) -> bool {
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}

impl Through {
    /// Reads the volume's row, and applies its number of copies.
    pub(crate) async fn volume_info(&self) -> Result<VolumeInfo, Errno> {
        match self.ask(Query::Volume { volume: self.volume() }).await? {
            Answer::Volume(volume) => {
                self.extents.set_copies(volume.options.copies);
                Ok(volume)
            }
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Whether space of removed files is still to be reclaimed. If so, this has waited for a moment.
    pub(crate) async fn room_comes(&self) -> Result<bool, Errno> {
        let given_up = self.give_up_forgotten().await?;
        let volume = self.volume_info().await?;
        let comes = given_up > 0
            || volume.leaving + volume.dead > 0
            || self.removed.may_come()
            || self.bytes_being_released().await? > 0;
        if comes {
            self.clock.sleep(WAIT).await;
        }
        Ok(comes)
    }

    /// As [`Through::call`], for a command that may need space or quota: waits for space that is being reclaimed.
    pub(crate) async fn call_when_there_is_room(&self, ctx: Ctx, command: Command) -> Result<Reply, Errno> {
        self.enter_when_there_is_room(ctx, command).await.map(|(reply, _)| reply)
    }

    /// The same for a command whose reply gives the kernel a reference, with the entry of the call that was answered. None is held
    /// during the wait, which is for the end of all that are.
    pub(crate) async fn enter_when_there_is_room(
        &self,
        ctx: Ctx,
        command: Command,
    ) -> Result<(Reply, Flight<'_>), Errno> {
        for tries in 0.. {
            let entry = self.entering.begin();
            match self.call(ctx, command.clone()).await {
                Err(full @ (Errno::ENOSPC | Errno::EDQUOT)) if tries < WAITS && !self.is_over() => {
                    drop(entry);
                    if !self.room_comes().await? {
                        return Err(full);
                    }
                }
                done => return done.map(|reply| (reply, entry)),
            }
        }
        unreachable!("the last try returns")
    }

    /// Stores `data` as an extent, or only its first bytes if no placement group has room for all of it.
    pub(crate) async fn seal(&self, mut data: &[u8]) -> Result<ExtentRow, Errno> {
        let (mut waits, mut has_refreshed) = (0, false);
        loop {
            let len = data.len() as u64;
            let error = match self.room.take(len, || self.extents.space()) {
                None => {
                    let needs = self.room.needs(len, self.extents.space().total);
                    if self.extents.make_free(needs).await && waits < WAITS {
                        waits += 1;
                        continue;
                    }
                    SealError::NoSpace(len as u32)
                }
                Some(_taken) => match self.extents.seal(data).await {
                    Ok(extent) => return Ok(extent),
                    Err(error) => error,
                },
            };
            // The volume's number of copies may have changed a moment ago.
            if matches!(error, SealError::NoGroup | SealError::NoSpace(_)) && !has_refreshed {
                has_refreshed = true;
                self.volume_info().await?;
                continue;
            }
            let error = not_sealed(&error);
            if error != Errno::ENOSPC {
                return Err(error);
            }
            if data.len() >= 2 * PART_MIN {
                data = &data[..(data.len() / 2).next_multiple_of(BLOCK as usize)];
            } else if waits < WAITS && self.room_comes().await? {
                waits += 1;
            } else {
                return Err(Errno::ENOSPC);
            }
        }
    }
}

fn not_sealed(error: &SealError) -> Errno {
    let errno = errno::of_seal(error);
    if errno != Errno::ENOSPC {
        tracing::error!(%error, "cannot store written data");
    }
    errno
}
