//! Deduplication: if a newly written extent has the same plaintext as an older extent, the file is switched
//! to the older one.
//!
//! Deduplication runs in the background after the write. So it saves space but no bandwidth, and adds only a
//! hash to the write path. The switch is a [`Command::Rewrite`], which fails harmlessly if the file or either
//! extent changes concurrently. The older extent is read and verified first, so neither a stale index nor a
//! damaged extent can replace good data.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use extents::CurrentRow;
use namespace::{Answer, Command, ExtentRow, Fingerprint, PolicyChange, Query, Reply, Segment};
use parking_lot::{Mutex, MutexGuard};
use types::{Errno, ExtentId, Ino, PathPolicy};

use crate::follow::current_row;
use crate::vfs::Vfs;

/// Smaller extents are not worth two rows in the index.
const EXTENT_MIN: usize = 64 << 10;

/// The most extents in the deduplication queue, for up to 64 GiB of data. Further extents are not
/// deduplicated.
const WAITING_MAX: usize = 1 << 16;

/// How many extents are looked up in the index at once.
const BATCH: usize = 8;

/// The timeout for verifying an older extent, whose disks may be unavailable.
const READ_WITHIN: std::time::Duration = std::time::Duration::from_secs(4);

/// The most map rows of a file that are switched for one extent.
const ROWS: u32 = 256;

/// A newly written extent that may be a duplicate.
struct Written {
    ino: Ino,
    /// The range of the file that the extent holds.
    range: Range<u64>,
    extent: ExtentId,
    fingerprint: Fingerprint,
}

/// The extents that wait for deduplication, oldest first.
#[derive(Default)]
pub(crate) struct Duplicates(Mutex<VecDeque<Written>>);

impl Duplicates {
    fn waiting(&self) -> MutexGuard<'_, VecDeque<Written>> {
        self.0.lock()
    }

    /// Notes an extent that is about to be committed to a file from `start` on. Does nothing unless its policy asks for deduplication.
    pub(crate) fn note(
        &self,
        extents: &extents::Extents,
        (ino, policy): (Ino, PathPolicy),
        start: u64,
        extent: &ExtentRow,
        plaintext: &[u8],
    ) {
        if plaintext.len() < EXTENT_MIN || self.waiting().len() >= WAITING_MAX {
            return;
        }
        if extents.deduplicates(policy) {
            let fingerprint = extents.fingerprint(extent, plaintext);
            let range = start..start + plaintext.len() as u64;
            self.waiting().push_back(Written { ino, range, extent: extent.id, fingerprint });
        }
    }
}

impl Vfs {
    /// Deduplicates some extents whose commits have ended. Returns whether there were any.
    ///
    /// # Errors
    /// If the metadata service refuses a request. The extents are then not deduplicated.
    #[border::boxed]
    pub async fn deduplicate(&self) -> Result<bool, Errno> {
        let (volume, settled) = (&self.volume, self.volume.extents.settled());
        let batch: Vec<Written> = {
            let mut waiting = volume.duplicates.waiting();
            let due =
                waiting.iter().take(BATCH).take_while(|written| written.extent.counter < settled).count();
            waiting.drain(..due).collect()
        };
        if batch.is_empty() {
            return Ok(false);
        }
        let (session, failed) = (volume.session.session(), |error| volume.session_failed(&error));
        // The index accepts only extents whose commits have reached the service.
        volume.session.sync().await.map_err(failed)?;
        let query =
            namespace::rows_of_fingerprints(volume.id(), batch.iter().map(|written| &written.fingerprint));
        let Answer::Rows(rows) = session.read(query).await.map_err(failed)? else { return Err(Errno::EIO) };
        let (mut known, mut originals): (BTreeMap<_, _>, _) =
            (namespace::fingerprinted(&rows).collect(), Vec::new());
        for written in batch {
            match self.intact(known.get(&written.fingerprint), &written.fingerprint).await {
                Some(older) => self.switch(&written, &older).await?,
                None => {
                    known.insert(written.fingerprint, written.extent);
                    originals.push((written.fingerprint, written.extent));
                }
            }
        }
        if !originals.is_empty() {
            session.change_policy(PolicyChange::Index(originals)).await.map_err(failed)?;
        }
        Ok(true)
    }

    /// The row of an extent, if it is alive and its plaintext has this fingerprint.
    async fn intact(&self, id: Option<&ExtentId>, fingerprint: &Fingerprint) -> Option<ExtentRow> {
        let CurrentRow::Live(row) = current_row(self.volume.session.session(), *id?).await else {
            return None;
        };
        let plaintext = tokio::select! {
            biased;
            read = self.volume.read(&row, 0..row.plain_len) => read.ok()?,
            () = self.volume.clock.sleep(READ_WITHIN) => return None,
        };
        (self.volume.extents.fingerprint(&row, &plaintext) == *fingerprint).then_some(row)
    }

    /// Switches the file to `older` wherever it still uses the newly written extent.
    async fn switch(&self, written: &Written, older: &ExtentRow) -> Result<(), Errno> {
        let (ino, Range { start, end }) = (written.ino, written.range.clone());
        let Ok(Answer::Map { segments, .. }) =
            self.volume.ask(Query::Map { volume: self.volume.id(), ino, start, end, max: ROWS }).await
        else {
            return Ok(());
        };
        let segment = |row: &namespace::MapSegment| {
            let (extent, offset) =
                row.data.filter(|(extent, _)| extent.id == written.extent && extent.id != older.id)?;
            Some(Segment { start: row.start, len: row.len as u32, extent: extent.id, offset })
        };
        let from: Vec<Segment> = segments.iter().filter_map(segment).collect();
        if from.is_empty() {
            return Ok(());
        }
        let to = from.iter().map(|segment| Segment { extent: older.id, ..*segment }).collect();
        let rewritten =
            self.volume.session.call(Command::Rewrite { ino, from, extents: Vec::new(), to }).await;
        if let Reply::Attr(_) = rewritten.map_err(|error| self.volume.session_failed(&error))? {
            self.space.shrank();
        }
        Ok(())
    }
}
