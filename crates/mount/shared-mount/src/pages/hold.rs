//! How long a mount keeps the pages of a writable mapping after they are recalled.
//!
//! Many programs map a dataset for writing but only read it. The kernel does not report stores, so the write lease must
//! still move from mount to mount, and each mount's turn begins with an empty cache. Turns therefore grow longer while
//! the file stays unchanged and readers are still filling pages when a turn ends. Files used as shared memory either
//! change or need few pages, and keep short turns.

use std::time::Duration;

use namespace::Lease;
use tokio::time::{Instant, sleep_until};
use types::{Errno, Ino};
use vfs::{Ctx, Op, Outcome};

use super::recall::WRITE_HOLD;
use super::{File, Pages};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// The longest turn. The service takes a mount for late after 1.5 s.
const HOLD_MAX: Duration = Duration::from_millis(800);

/// A smaller file is quickly filled again.
const SIZE_MIN: u64 = 1 << 20;

/// The turns of a file.
#[derive(Default)]
pub(super) struct Hold {
    /// The length of the next turn, if that exceeds [`WRITE_HOLD`].
    length: Duration,
    /// The file's change counter during the last turn.
    version: Option<u64>,
    /// Fills in flight, and when the last one ended.
    filling: u32,
    filled: Option<Instant>,
}

impl Hold {
    fn has_filled_since(&self, since: Instant) -> bool {
        self.filling > 0 || self.filled.is_some_and(|filled| filled >= since)
    }
}

impl SharedMount {
    /// Reads for a fill that has its lease, and counts that toward the file's turn.
    pub(super) async fn read_in_turn(
        &self,
        pages: &Pages,
        id: NodeId,
        op: Op,
        ctx: Ctx,
    ) -> Result<Outcome, Errno> {
        pages.with_file(id, |file| file.hold.filling += 1);
        let filled = self.run(op, ctx).await;
        pages.with_file(id, |File { hold, .. }| {
            (hold.filling, hold.filled) = (hold.filling.saturating_sub(1), Some(Instant::now()));
        });
        filled
    }

    /// Waits for the rest of a long turn, and sets the length of the next. The short turn is over.
    pub(crate) async fn hold_dataset(&self, ino: Ino) {
        let (Some(pages), id) = (&self.pages, NodeId(ino)) else { return };
        let turn = |file: &mut File| {
            let began =
                file.leased_at.filter(|_| file.lease() == Some(Lease::Write) && file.is_mappable())?;
            let may_be_long =
                file.hold.length > WRITE_HOLD || file.hold.has_filled_since(began + WRITE_HOLD / 2);
            may_be_long.then_some((began, file.hold.length.max(WRITE_HOLD), file.hold.version))
        };
        let Some((began, length, before)) = pages.with_file(id, turn).flatten() else { return };
        if !self.leases().holds(ino, Lease::Write) {
            return;
        }
        // Under a write lease this waits for no other mount.
        let version = self.attr(ino).await.ok().filter(|attr| attr.size >= SIZE_MIN).map(|attr| attr.change);
        let is_unchanged = version.is_some() && version == before && !self.vfs.is_dirty(ino);
        if is_unchanged {
            sleep_until(began + length).await;
        }
        pages.with_file(id, |File { hold, .. }| {
            hold.version = version;
            hold.length = match is_unchanged {
                true if hold.has_filled_since(began + length / 2) => HOLD_MAX.min(2 * length),
                true if hold.has_filled_since(began + length / 8) => length,
                true => length / 2,
                false => Duration::ZERO,
            };
        });
    }
}
