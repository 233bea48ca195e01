//! Decides when changes and bases are written, to which disks, and when reclaim may go on.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use meta_raft::RowStore;
use status::disk_copies::DiskCopies;
use store::DiskId;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use types::{Backoff, Feature};
use uuid::Uuid;

use super::feed::Feed;
use super::format::{ChangesHead, PIECE, Seal, Series};
use super::holder::{Disk, Holder};
use super::{CopyError, Question, Setup};
use crate::{Backup, BackupError};

/// The interval between two looks at the disks.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Changes wait for at most this long.
const WRITE_EVERY: Duration = Duration::from_secs(5);

/// Each fragment of a copy is verified once in this time.
const VERIFY_EVERY: Duration = Duration::from_secs(86_400);

/// Reclaim waits for this long after the last copy has failed. Then it goes on, because deleting must free space.
const RECLAIM_WAITS: Duration = Duration::from_secs(60);

/// The pauses after failures.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// The disks that are cleared of old copies at a time.
const CLEARED_AT_ONCE: usize = 16;

/// The next piece of a base, or `None` at its end.
type Piece = Result<Option<Vec<u8>>, BackupError>;

/// See the module.
pub(super) struct Writer {
    setup: Setup,
    report: watch::Sender<Option<DiskCopies>>,
    /// How many copies there should be, and the disks for them, which may be fewer.
    wanted: usize,
    chosen: Vec<DiskId>,
    /// At most one sealed and one unsealed for each disk.
    holders: Vec<Holder>,
    /// Open while there are holders.
    feed: Option<Feed>,
    has_many_changes: Arc<Notify>,
    /// The base of the unsealed holders.
    base: Option<mpsc::Receiver<Piece>>,
    /// The number of the last series that it began.
    number: u64,
    /// The disks that have no other series than those of their holders.
    cleared: BTreeSet<DiskId>,
    failure: Option<CopyError>,
    retry: Backoff,
    next_attempt: Instant,
    next_look: Instant,
    written_at: Instant,
    verified_at: Instant,
    /// When there last was one copy, and when there were all.
    had_one: Instant,
    had_all: Instant,
}

impl Writer {
    pub(super) fn new(setup: Setup, report: watch::Sender<Option<DiskCopies>>) -> Writer {
        let now = Instant::now();
        Writer {
            setup,
            report,
            wanted: 0,
            chosen: Vec::new(),
            holders: Vec::new(),
            feed: None,
            has_many_changes: Arc::default(),
            base: None,
            number: 0,
            cleared: BTreeSet::new(),
            failure: None,
            retry: RETRY,
            next_attempt: now,
            next_look: now,
            written_at: now,
            verified_at: now,
            had_one: now,
            had_all: now,
        }
    }

    /// Runs until the sender of `stopped` is dropped.
    pub(super) async fn run(
        mut self,
        mut asked: mpsc::Receiver<Question>,
        mut stopped: oneshot::Receiver<()>,
    ) {
        loop {
            if Instant::now() >= self.next_look {
                self.look().await;
            }
            self.publish();
            // All of these are cancel safe.
            tokio::select! {
                Some(question) = asked.recv() => self.answer(question).await,
                piece = next_piece(&mut self.base) => self.write_base(piece).await,
                () = self.has_many_changes.notified() => self.write_if_dirty().await,
                () = clock::sleep_aligned(LOOK_EVERY) => self.next_look = Instant::now(),
                _ = &mut stopped => break,
            }
        }
        self.catch_up().await;
    }

    /// The task that has asked may have stopped.
    async fn answer(&mut self, question: Question) {
        match question {
            Question::MayReclaim(answer) => {
                if self.wanted > 0 && self.holders.is_empty() {
                    // The disks may just have returned.
                    self.look().await;
                }
                self.write_if_dirty().await;
                let _ = answer.send(self.may_reclaim());
            }
            Question::Scrub(answer) => _ = answer.send(self.scrub().await),
        }
    }

    /// Verifies all fragments, and replaces the copies that fail. Returns their number.
    async fn scrub(&mut self) -> u64 {
        let mut bad = 0;
        for _ in 0..self.copies().map(Holder::fragments).max().unwrap_or(0) {
            bad += self.verify_next().await;
            if self.written_at.elapsed() >= WRITE_EVERY {
                self.write_if_dirty().await;
            }
        }
        if bad > 0 {
            self.next_attempt = Instant::now();
            self.catch_up().await;
            self.publish();
        }
        bad
    }

    /// Writes the changes, and the bases that are missing.
    async fn catch_up(&mut self) {
        self.look().await;
        self.write_if_dirty().await;
        while self.base.is_some() && !self.has_all_chosen() {
            let piece = next_piece(&mut self.base).await;
            self.write_base(piece).await;
        }
    }

    fn copy_on(&self, disk: DiskId) -> Option<&Holder> {
        self.copies().find(|holder| holder.disk.id == disk)
    }

    fn copies(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(|holder| holder.is_sealed)
    }

    fn has_all_chosen(&self) -> bool {
        self.chosen.iter().all(|disk| self.copy_on(*disk).is_some())
    }

    /// Whether extents that died before the last changes were taken may be freed. Without an up-to-date copy, the disks may have
    /// an older one that needs them.
    fn may_reclaim(&self) -> bool {
        self.wanted == 0
            || self.copies().next().is_some()
            || self.base.is_none() && self.had_one.elapsed() >= RECLAIM_WAITS
    }

    /// Several voters are copies themselves. The single one may share a device with any disk, so it does not count.
    fn count_wanted(&self) -> usize {
        let Setup { service, driver, is_allowed, .. } = &self.setup;
        let is_alone = service.running().partition.replicas().1.iter().filter(|one| one.votes).count() <= 1;
        let is_possible = *is_allowed && is_alone && driver.has(Feature::MetadataCopies);
        match is_possible.then(|| driver.most_tolerated()) {
            None | Some(0) => 0,
            Some(tolerated) => tolerated + 1,
        }
    }

    /// Follows the disks, and does what is due.
    async fn look(&mut self) {
        self.next_look = Instant::now() + LOOK_EVERY;
        if !self.setup.driver.has(Feature::MetadataCopies) {
            return;
        }
        let working = self.setup.driver.working_disks();
        self.wanted = self.count_wanted();
        self.chosen = match self.wanted {
            0 => Vec::new(),
            wanted => self
                .setup
                .driver
                .disks_for_metadata(wanted, &|disk| self.holders.iter().any(|holder| holder.disk.id == disk)),
        };
        // A disk that is being replaced keeps its copy until the others have theirs.
        let (chosen, is_complete) = (self.chosen.clone(), self.has_all_chosen());
        self.retain(|holder| {
            let Some(store) = working.get(&holder.disk.id) else { return false };
            holder.disk.store = Arc::clone(store);
            chosen.contains(&holder.disk.id) || !is_complete
        });
        if self.written_at.elapsed() >= WRITE_EVERY {
            self.write_if_dirty().await;
        }
        let most = self.copies().map(Holder::fragments).max();
        if most.is_some_and(|most| self.verified_at.elapsed() >= VERIFY_EVERY.div_f64(most as f64)) {
            self.verify_next().await;
        }
        if Instant::now() < self.next_attempt || self.base.is_some() {
            return;
        }
        let disks = working.into_iter().map(|(id, store)| Disk { id, store });
        let (due, others): (Vec<Disk>, Vec<Disk>) = disks.partition(|disk| {
            self.chosen.contains(&disk.id) && self.copy_on(disk.id).is_none_or(Holder::is_overgrown)
        });
        let done = match due.is_empty() {
            true => self.clear(others).await,
            false => self.begin(due).await,
        };
        done.unwrap_or_else(|error| self.fail(error));
    }

    /// Drops the holders that are not `kept`.
    fn retain(&mut self, mut kept: impl FnMut(&mut Holder) -> bool) {
        let cleared = &mut self.cleared;
        self.holders.retain_mut(|holder| {
            let is_kept = kept(holder);
            if !is_kept {
                cleared.remove(&holder.disk.id);
            }
            is_kept
        });
        self.base.take_if(|_| self.holders.iter().all(|holder| holder.is_sealed));
        self.feed.take_if(|_| self.holders.is_empty());
    }

    /// Drops the holders whose call has failed. There is one outcome for each holder.
    fn settle(&mut self, outcomes: Vec<Result<(), CopyError>>) {
        let mut is_done = outcomes.iter().map(Result::is_ok);
        self.retain(|_| is_done.next() == Some(true));
        if let Some(error) = outcomes.into_iter().find_map(Result::err) {
            self.fail(error);
        }
    }

    fn fail(&mut self, error: CopyError) {
        if self.failure.is_none() && self.wanted > 0 {
            tracing::warn!(%error, "cannot keep a copy of the metadata on a data disk; retrying");
        }
        self.next_attempt = Instant::now() + self.retry.next_pause();
        self.failure = Some(error);
    }

    /// The highest series that this metadata can have written. A higher one is of a later history, and is never deleted.
    fn horizon(&self) -> Result<Series, CopyError> {
        let running = self.setup.service.running();
        let generation = namespace::generation(&running.rows.view()).map_err(BackupError::from)?.0;
        Ok(Series { generation, number: running.tap.index().max(self.number) })
    }

    /// Deletes the series that are no longer needed, once all copies exist.
    async fn clear(&mut self, mut disks: Vec<Disk>) -> Result<(), CopyError> {
        disks.retain(|disk| !self.cleared.contains(&disk.id));
        disks.truncate(CLEARED_AT_ONCE);
        if disks.is_empty() {
            return Ok(());
        }
        let (horizon, this) = (self.horizon()?, &*self);
        let outcomes = join_all(disks.iter().map(|disk| async move {
            let own = this.copy_on(disk.id).map(|holder| holder.series);
            disk.delete(disk.list().await?, |series| series > horizon || Some(series) == own).await
        }))
        .await;
        let done = disks.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
        self.cleared.extend(done.map(|(disk, _)| disk.id));
        outcomes.into_iter().collect()
    }

    /// Begins a series on those of these disks that answer.
    async fn begin(&mut self, disks: Vec<Disk>) -> Result<(), CopyError> {
        let horizon = self.horizon()?;
        let this = &*self;
        let listed = join_all(disks.iter().map(|disk| async move {
            // The remains of failed attempts go first, because they may be what fills the disk.
            let listed = disk.list().await?;
            let last = listed.iter().filter_map(Series::sealed_by).filter(|series| *series <= horizon).max();
            let kept = [last, this.copy_on(disk.id).map(|holder| holder.series)];
            let used: BTreeSet<Series> = listed.iter().filter_map(Series::of).collect();
            disk.delete(listed, |series| series > horizon || kept.contains(&Some(series)))
                .await
                .map(|()| used)
        }))
        .await;
        let mut series = Series { number: horizon.number.max(self.number + 1), ..horizon };
        while listed.iter().flatten().any(|used| used.contains(&series)) {
            series.number += 1;
        }
        self.number = series.number;

        let feed = match self.feed.take() {
            Some(feed) => feed,
            None => Feed::open(&self.setup.service, &self.has_many_changes)?,
        };
        let frozen = feed.freeze(self.setup.cluster, self.setup.clock.now()).await;
        self.feed = Some(feed).filter(|_| frozen.is_ok() || !self.holders.is_empty());
        self.base = Some(pieces_of(frozen?));
        let mut outcomes: Vec<_> = self.holders.iter().map(|_| Ok(())).collect();
        self.holders.extend(disks.into_iter().map(|disk| Holder::new(disk, series)));
        outcomes.extend(listed.into_iter().map(|listed| listed.map(drop)));
        self.settle(outcomes);
        Ok(())
    }

    async fn write_base(&mut self, piece: Piece) {
        let piece = match piece {
            Ok(piece) => piece,
            Err(error) => {
                self.retain(|holder| holder.is_sealed);
                return self.fail(error.into());
            }
        };
        if piece.is_none() {
            // The partitions were frozen one after the other, and only these changes make them agree.
            self.write_changes().await;
        }
        let (piece, time) = (piece.as_deref(), self.setup.clock.now());
        let seal = Seal { machine_copies: self.setup.machine_copies, base_pieces: 0, time };
        let outcomes = join_all(self.holders.iter_mut().map(|holder| async move {
            match piece {
                _ if holder.is_sealed => Ok(()),
                Some(piece) => holder.append_base(piece).await,
                None => holder.seal(seal).await,
            }
        }))
        .await;
        self.settle(outcomes);
        if piece.is_none() {
            let number = self.number;
            let is_new = |holder: &Holder| holder.series.number == number;
            let renewed: Vec<_> = self.copies().filter(|one| is_new(one)).map(|one| one.disk.id).collect();
            self.retain(|holder| is_new(holder) || !renewed.contains(&holder.disk.id));
            renewed.iter().for_each(|disk| _ = self.cleared.remove(disk));
            self.next_look = Instant::now();
        }
    }

    async fn write_if_dirty(&mut self) {
        if self.feed.as_ref().is_some_and(Feed::is_dirty) {
            self.write_changes().await;
        }
    }

    async fn write_changes(&mut self) {
        let Some(feed) = &self.feed else { return };
        self.written_at = Instant::now();
        let rows = match feed.take() {
            Ok(rows) => bucket::encode_rows(rows),
            Err(error) => {
                self.retain(|_| false);
                return self.fail(error);
            }
        };
        let head = ChangesHead {
            len: rows.iter().map(|part| part.len() as u64).sum(),
            index: self.setup.service.running().tap.index(),
            time: self.setup.clock.now(),
        };
        let mut bytes = head.encode();
        rows.into_iter().for_each(|part| bytes.extend(part));
        let outcomes = join_all(self.holders.iter_mut().map(|holder| holder.append_changes(&bytes))).await;
        self.settle(outcomes);
    }

    /// Verifies one fragment of each copy. Returns the number of copies that have failed.
    async fn verify_next(&mut self) -> u64 {
        self.verified_at = Instant::now();
        let outcomes =
            join_all(self.holders.iter_mut().map(|holder| async move {
                if holder.is_sealed { holder.verify_next().await } else { Ok(()) }
            }))
            .await;
        let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
        self.settle(outcomes);
        failed as u64
    }

    fn publish(&mut self) {
        let disks: Vec<Uuid> = self.copies().map(|holder| Uuid::from_bytes(holder.disk.id.0)).collect();
        let (now, current) = (Instant::now(), disks.len().min(self.chosen.len()));
        if current > 0 || self.wanted == 0 {
            self.had_one = now;
        }
        if current == self.wanted {
            self.had_all = now;
        }
        if self.has_all_chosen() && now >= self.next_attempt + RECLAIM_WAITS {
            self.retry.reset();
            self.failure = None;
        }
        let cause = (current < self.wanted).then(|| match &self.failure {
            _ if self.has_all_chosen() => "too few disks work, or they are on too few nodes".to_owned(),
            Some(failure) => failure.to_string(),
            None => "a new copy is being written".to_owned(),
        });
        self.report.send_replace((self.wanted > 0).then(|| DiskCopies {
            wanted: self.wanted as u64,
            current: current as u64,
            disks,
            bytes: self.copies().map(Holder::bytes).max().unwrap_or(0),
            behind_seconds: cause.as_ref().map(|_| (now - self.had_all).as_secs()),
            cause,
        }));
    }
}

/// Never resolves without a base.
async fn next_piece(base: &mut Option<mpsc::Receiver<Piece>>) -> Piece {
    let Some(base) = base else { return std::future::pending().await };
    base.recv().await.unwrap_or_else(|| Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()))
}

/// Reads a backup on another thread, until the receiver is dropped.
fn pieces_of(backup: Backup) -> mpsc::Receiver<Piece> {
    let (sender, pieces) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        let send =
            |piece| sender.blocking_send(piece).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
        let mut rest = Vec::new();
        let written = backup.write(&mut |part| {
            rest.extend(part);
            while rest.len() > PIECE {
                send(Ok(Some(rest.drain(..PIECE).collect())))?;
            }
            Ok(())
        });
        // The writer may have stopped.
        let _ = match written {
            Ok(_) => send(Ok(Some(rest))).and_then(|()| send(Ok(None))),
            Err(error) => send(Err(error)),
        };
    });
    pieces
}
