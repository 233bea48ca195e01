//! What the leader remembers of a writer that was closed with unstored writes.
//!
//! A rename may have been called long before the loss, and reach its mount only afterwards: Linux queues it behind another
//! rename, and its lookup waits for the silent writer. It must not publish the file then. So the writer's marks and write leases
//! stay known for a while. Nothing waits for them.

use alloc::collections::BTreeMap;
use core::time::Duration;

use namespace::{FoundMark, Lease, Mark, WHOLE_VOLUME};
use types::{Ino, Nanos, SessionId};

use super::Table;

/// How long a loss is remembered after the last mark of the volume has ended. Until then, renames can be queued.
const REMEMBERED: Duration = Duration::from_secs(60);

/// The files that closed sessions were writing.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Losses {
    /// Their marks, each with the time of its loss.
    marks: BTreeMap<Ino, (Mark, Nanos)>,
    /// The write leases of silent sessions, which could not say whether they had writes.
    leases: BTreeMap<Ino, Nanos>,
    /// When all are forgotten.
    until: Duration,
}

impl Table {
    /// Whether a session that is closed now may lose writes.
    pub fn may_lose_writes(&self, session: SessionId, now: Duration) -> bool {
        let holder = self.holders.get(&session);
        holder.is_some_and(|holder| !holder.marks.is_empty() || holder.is_writer() && holder.is_silent(now))
    }

    /// Remembers the files of a closed session. Call it before [`Table::remove`]. `time` is that of the rows.
    pub fn note_loss(&mut self, session: SessionId, time: Nanos, now: Duration) {
        let Some(holder) = self.holders.get(&session) else { return };
        self.losses.marks.extend(holder.marks.iter().map(|(ino, marked)| (*ino, (marked.mark, time))));
        if holder.is_silent(now) {
            self.losses.leases.extend(holder.written.iter().map(|ino| (*ino, time)));
        }
        self.losses.until = now + REMEMBERED;
    }

    /// The marks of sessions other than `except` on the files from `first` to `last`, and the lost ones, at most `max` in that
    /// order. A lost write lease counts as a mark with unknown writes, but only in a range of one file.
    pub fn marks_in(
        &self,
        first: Ino,
        last: Ino,
        except: SessionId,
        max: usize,
    ) -> impl Iterator<Item = FoundMark> + use<> {
        let lost = self.losses.marks.range(first..).take_while(|(ino, _)| **ino <= last);
        let lost = lost.map(|(_, (mark, time))| FoundMark { mark: *mark, lost_at: Some(*time) });
        let live = self.live_marks_in(first, last, except).map(|mark| FoundMark { mark, lost_at: None });
        let leased = [first, WHOLE_VOLUME].into_iter().filter_map(|ino| self.losses.leases.get(&ino)).max();
        let unknown = leased
            .filter(|_| first == last)
            .map(|time| FoundMark { mark: Mark { ino: first, writes: None }, lost_at: Some(*time) });
        // A later one replaces an earlier one.
        let all = unknown.into_iter().chain(lost.take(max)).chain(live.take(max));
        all.map(|found| (found.mark.ino, found)).collect::<BTreeMap<_, _>>().into_values().take(max)
    }

    /// Whether a lost mark rules out a lease. A mount asks for marks only if it has no lease, but one that writes the file anew
    /// need not know.
    pub(super) fn is_withheld_by_loss(&self, ino: Ino, lease: Lease) -> bool {
        match ino {
            WHOLE_VOLUME => !self.losses.marks.is_empty(),
            ino => lease < Lease::Write && self.losses.marks.contains_key(&ino),
        }
    }

    pub(super) fn forget_old_losses(&mut self, now: Duration) {
        if self.losses == Losses::default() {
            return;
        }
        if !self.stalled.is_empty() {
            self.losses.until = now + REMEMBERED;
        } else if now >= self.losses.until {
            self.losses = Losses::default();
        }
    }
}
