//! A mount that reaches the metadata service, but cannot store data.
//!
//! The service fences such a mount if it keeps a recalled write lease. The mount therefore discards the unsynced writes of a
//! recalled file shortly before, which spares its other files and its locks. A slow flush, a pause of the process or an outage of the
//! metadata service does not count as a stall.
//!
//! Returning the lease earns the mount a new term, and a call that then needs a file with intents would wait for all of that too.
//! So a mount with intents does not begin to discard, and is fenced at the first deadline.

use std::time::Duration;

use meta_client::SessionError;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use types::{Dseq, Ino};

use crate::mount::SharedMount;

/// How often write-back is checked, and how long the service has to answer each time.
const TICK: Duration = Duration::from_secs(1);

/// Write-back has stalled after this many ticks without progress. The service ends a recall after 11.5 s.
const STALL_TICKS: u32 = 7;

/// After a discard, the mount takes no write leases for this many ticks, unless a flush succeeds.
const CUT_OFF_TICKS: u32 = 60;

/// How long the flush of a recalled file is tried in any case.
const LAST_TRY: Duration = Duration::from_millis(500);

/// Tracks how long write-back has made no progress.
#[derive(Default)]
pub(crate) struct Stall(Mutex<State>);

#[derive(Clone, Copy, Default)]
struct State {
    /// The count of stored flushes at the last tick.
    stored: u64,
    /// The newest buffered write when the stall began.
    newest: Option<Dseq>,
    ticks: u32,
    /// The ticks that are left after a discard.
    cut_off: u32,
}

impl Stall {
    fn with<T>(&self, action: impl FnOnce(&mut State) -> T) -> T {
        action(&mut self.0.lock())
    }
}

impl SharedMount {
    /// Counts for how long write-back has made no progress. Never returns.
    pub(super) async fn watch_write_back(&self, stall: &Stall) -> SessionError {
        loop {
            sleep(TICK).await;
            let (backlog, before) = (self.vfs.backlog(), stall.with(|state| *state));
            let is_waiting =
                backlog.writes.zip(before.newest).is_some_and(|((oldest, _), newest)| oldest <= newest);
            let has_progress = backlog.stored != before.stored;
            let is_stalled = is_waiting && !has_progress && self.service_answers().await;
            stall.with(|state| {
                state.stored = backlog.stored;
                state.cut_off = if has_progress { 0 } else { state.cut_off.saturating_sub(1) };
                match is_stalled {
                    true => state.ticks += 1,
                    false => (state.ticks, state.newest) = (0, backlog.writes.map(|(_, newest)| newest)),
                }
                self.vfs.client().decline_write_leases(state.cut_off > 0);
            });
        }
    }

    async fn service_answers(&self) -> bool {
        let query = namespace::row_of_session(&self.session().info());
        matches!(timeout(TICK, self.session().read(query)).await, Ok(Ok(_)))
    }

    /// Resolves when the unsynced writes of a recalled file have been discarded.
    pub(super) async fn discard_when_stalled(&self, stall: &Stall, ino: Ino) {
        // A gateway's clients learn of lost writes only from its restart, which follows a fence.
        if self.vfs.client().keeps_replies_at_service() {
            return std::future::pending().await;
        }
        loop {
            sleep(LAST_TRY).await;
            let State { stored, ticks, cut_off, .. } = stall.with(|state| *state);
            if (cut_off > 0 || ticks >= STALL_TICKS && self.vfs.stats().intent_bytes == 0)
                && self.service_answers().await
                && self.vfs.backlog().stored == stored
                && self.vfs.discard_writes(ino)
            {
                break;
            }
        }
        stall.with(|state| state.cut_off = CUT_OFF_TICKS);
        self.vfs.client().decline_write_leases(true);
        tracing::error!(
            volume = %self.volume(),
            ino = ino.0,
            "written data was lost: another mount needs the file, and this node cannot store data; check its connections to the agents"
        );
    }
}
