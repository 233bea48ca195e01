//! Small writes in the mode `strict`, which go to the intent log first and to the arena afterwards.
//!
//! A write-through waits for the disks and then for a commit. An intent is one commit, and the flusher later stores many of them
//! as one extent. The order is the reverse of a sync's: the arena gets a write only once the service has it. So nobody reads
//! what is not durable, the service applies all limits, and a fence loses nothing.
//!
//! The file's write lease is not returned while an intent is in flight, and no write-through of the file runs meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use namespace::{Attr, Intent, LoggedWrite, Reply, WHOLE_VOLUME};
use parking_lot::Mutex;
use tokio::sync::Notify;
use types::{Dseq, Errno, Feature, Ino, Nanos};

use crate::allowances::Owners;
use crate::errno;
use crate::node::Node;
use crate::op::{Ctx, WriteFlags};
use crate::space::Charge;
use crate::vfs::Vfs;
use crate::write::Piece;

/// The largest write that is logged. Larger ones would save little, and their bytes would be stored twice.
const WRITE_MAX: usize = 32 << 10;

/// So many small writes in a row are written through first. The lease and the final flush would make a shorter series slower.
const SERIES_MIN: u32 = 4;

/// A longer pause ends a series.
const SERIES_GAP: Duration = Duration::from_secs(1);

/// A logged write gets the time of this node, so its clock must be within this many nanoseconds of the service's.
const SKEW_MAX: i64 = 10_000_000;

/// After this time a write is written through, which compares the clocks again.
const CLOCK_CHECK: Duration = Duration::from_secs(30);

/// The pause before a logged write is added to the arena again.
const RETRY: Duration = Duration::from_millis(20);

/// The latest small writes to a file, none of which has overlapped another.
#[derive(Debug, Default)]
pub(super) struct Series {
    written_through: u32,
    /// When the last one ended.
    last: Duration,
    /// When the last write-through ended.
    checked: Duration,
}

/// The files that have an intent in flight, each with the ID of its request.
#[derive(Default)]
pub(crate) struct BeingLogged {
    requests: Mutex<BTreeMap<Ino, u64>>,
    ended: Notify,
}

/// Keeps a file in [`BeingLogged`], until it is dropped.
struct Logging<'a>(&'a BeingLogged, Ino);

impl BeingLogged {
    /// The caller holds the node's `logging` lock.
    fn begin(&self, ino: Ino, unique: u64) -> Logging<'_> {
        self.requests.lock().insert(ino, unique);
        Logging(self, ino)
    }

    fn has(&self, ino: Ino) -> bool {
        self.requests.lock().contains_key(&ino)
    }
}

impl Drop for Logging<'_> {
    fn drop(&mut self) {
        self.0.requests.lock().remove(&self.1);
        self.0.ended.notify_waiters();
    }
}

impl Vfs {
    /// The files among `inos`, or all for [`WHOLE_VOLUME`], that have a write on its way to the intent log. No further one begins once
    /// the return of their leases has.
    pub fn files_being_logged(&self, inos: &[Ino]) -> Vec<Ino> {
        let requests = self.being_logged.requests.lock();
        requests.keys().copied().filter(|ino| inos.contains(ino) || inos.contains(&WHOLE_VOLUME)).collect()
    }

    /// Waits until those writes are in the arena, or have failed. Cancel safe.
    pub async fn until_logged(&self, inos: &[Ino]) {
        loop {
            let ended = self.being_logged.ended.notified();
            if !inos.iter().any(|ino| self.being_logged.has(*ino)) {
                return;
            }
            ended.await;
        }
    }

    /// Has those writes written through instead, unless the service has logged them.
    pub fn withdraw_logging(&self, inos: &[Ino]) {
        for ino in inos {
            let unique = self.being_logged.requests.lock().get(ino).copied();
            unique.into_iter().for_each(|unique| self.volume.session.withdraw(unique));
        }
    }

    /// Counts a write-through of `len` bytes that began at the time `began`, and has given the file these attributes.
    pub(super) fn note_written_through(&self, node: &Node, attr: &Attr, len: usize, began: Nanos) {
        let span = began.0.saturating_sub(SKEW_MAX)..=self.volume.now().0.saturating_add(SKEW_MAX);
        // The commit of an inline file carries its data anyway.
        let is_small = len <= WRITE_MAX && attr.size > self.inline_max();
        let (mut state, now) = (node.state(), self.volume.clock.elapsed());
        let counts = is_small && state.leased.writing_through == 1 && span.contains(&attr.mtime.0);
        let series = &mut state.leased.series;
        let before = if now < series.last + SERIES_GAP { series.written_through } else { 0 };
        let written_through = if counts { before.saturating_add(1) } else { 0 };
        *series = Series { written_through, last: now, checked: now };
    }

    /// Whether a write continues a series of small ones on a mount that logs those.
    pub(super) fn should_log_first(&self, ctx: Ctx, node: &Node, len: usize, flags: WriteFlags) -> bool {
        let is_in_series = || {
            let (state, now) = (node.state(), self.volume.clock.elapsed());
            let Series { written_through, last, checked } = state.leased.series;
            written_through >= SERIES_MIN && now < last + SERIES_GAP && now < checked + CLOCK_CHECK
        };
        // Returning a lease waits for page write-back. Overlapping writes are faster if they are written through.
        self.is_strict()
            && len <= WRITE_MAX
            && !flags.write_back
            && ctx.unique != 0
            && is_in_series()
            && !self.being_logged.has(node.ino)
            && !self.is_block()
            && !self.volume.session.keeps_replies_at_service()
            && self.volume.extents.metadata_features().has(Feature::LoggedWrites)
            && self.logs_intents()
            && !self.is_under_pressure()
    }

    /// Makes a write durable as an intent. Returns `false` if nothing has changed, and it must be written through.
    pub(super) async fn log_first(
        &self,
        ctx: Ctx,
        node: &Node,
        at: Option<u64>,
        data: &[u8],
        flags: WriteFlags,
    ) -> Result<bool, Errno> {
        let logged = async {
            if self.may_be_two_way().await {
                return Err(Errno::EAGAIN);
            }
            let piece = self.piece_under_lease(ctx, node, at, data, flags).await?;
            let charge = self.charge_disks(&piece).await?;
            self.log_piece(node, &piece, at.is_none(), charge).await.inspect_err(|_| self.give_back(charge))
        };
        let Err(errno) = logged.await else {
            node.state().leased.series.last = self.volume.clock.elapsed();
            return Ok(true);
        };
        node.state().leased.series = Series::default();
        if self.is_over() {
            return Err(errno);
        }
        // A write-through gets the same error if it lasts, and knows how to wait for space.
        self.changes.take_back(ctx.unique);
        self.volume.session.answered(ctx.unique);
        Ok(false)
    }

    /// Reserves the disk space for the flush of a write. The service counts the write against the size and the quotas.
    async fn charge_disks(&self, piece: &Piece<'_>) -> Result<Charge, Errno> {
        let range = piece.offset..piece.offset + piece.data.len() as u64;
        let charge = Charge::of(&range, 0, Ino(0), Owners::default()).with_tags(self.is_encrypted());
        if self.charge(charge) {
            return Ok(charge);
        }
        self.space.refresh(&self.volume).await?;
        if self.charge(charge) { Ok(charge) } else { Err(Errno::EAGAIN) }
    }

    /// Logs a write, and then adds it to the arena together with its charge.
    async fn log_piece(
        &self,
        node: &Node,
        piece: &Piece<'_>,
        appends: bool,
        charge: Charge,
    ) -> Result<(), Errno> {
        let (ino, memory_failed) = (node.ino, |failed: arena::MemoryFailed| errno::of_memory(&failed));
        let _size_stays = node.size.read().await;
        let (grant, attr) = (self.grant(node).await?, self.known_attr(node).await?);
        let _in_order = node.logging.lock().await;
        let _logging = self.being_logged.begin(ino, piece.request);
        // A truncation or another write may have moved the end of the file.
        let is_misplaced = appends && self.size_now(node, attr) != piece.offset;
        let is_leased = self.may_buffer(ino, &node.state(), piece.term);
        // An engine in another mode may have left writes that are not logged.
        let is_all_logged = self.arena.is_logged_first() || self.arena.record_count() == 0;
        if is_misplaced || !is_leased || !is_all_logged || piece.kill_priv || *self.writes_ended.read() {
            return Err(Errno::EAGAIN);
        }
        self.arena.allow_extended_intents().map_err(memory_failed)?;
        self.arena.set_logged_first(true).map_err(memory_failed)?;
        let (dseq, time) = (self.arena.reserve_dseq().map_err(memory_failed)?, self.volume.now());
        let Piece { offset, data, .. } = *piece;
        let mut writes = vec![LoggedWrite { dseq, offset, time, kill_priv: false, data: data.to_vec() }];
        let cipher = match self.is_encrypted() {
            true => Some(extents::encrypt_writes(self.volume_key().ok_or(Errno::EAGAIN)?, ino, &mut writes)),
            false => None,
        };
        let intent = Intent { ino, grant, writes, cipher };
        if !self.changes.begin(piece.request) || !self.intents.reserve(ino, dseq, intent.cost()) {
            return Err(Errno::EAGAIN);
        }
        let (asked, place) = (self.table.asked(), self.volume.session.mark());
        let reply = self.volume.session.log_write(piece.request, intent, attr.allocated).await;
        let Ok(Reply::Written { attr, .. }) = reply else {
            self.intents.cancel(ino, dseq);
            return Err(reply.map_or_else(|error| self.volume.session_failed(&error), |_| Errno::EAGAIN));
        };
        self.table.store_change(node, asked, attr);
        let is_log_filling = self.intents.journaled(ino, dseq, place);
        // The command slot, not the record, tells a later engine that the request has run.
        let write = arena::Write { ino, grant, offset, unique: 0, time, kill_priv: false, data };
        self.add_logged(node, write, dseq, charge).await;
        if is_log_filling {
            self.volume.work.notify_one()
        } else {
            self.wake_flusher()
        }
        Ok(())
    }

    /// Adds a logged write to the arena. It has taken effect, so only the end of the session, which leaves it to a replay, stops this.
    async fn add_logged(&self, node: &Node, write: arena::Write<'_>, dseq: Dseq, charge: Charge) {
        while !self.is_over() {
            {
                let mut state = node.state();
                if self.arena.restore(write, dseq).is_ok() {
                    return self.add_charge(&mut state.charge, charge);
                }
            }
            self.volume.work.notify_one();
            self.volume.clock.sleep(RETRY).await;
            // A simulated clock returns at once.
            tokio::task::yield_now().await;
        }
        self.give_back(charge);
    }
}
