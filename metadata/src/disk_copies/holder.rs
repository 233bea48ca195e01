//! Writes one series to one disk, and deletes old ones.

use std::sync::Arc;
use std::time::Duration;

use device::IoBuf;
use store::{DiskId, FragmentStore, Put};
use types::{BLOCK, Epoch, FragmentId};

use super::CopyError;
use super::format::{self, PIECE, Part, Seal, Series};

/// A disk that takes longer for one call is left out, so that it holds up neither the other copies nor reclaim.
const PATIENCE: Duration = Duration::from_secs(10);

/// The fragments that are deleted in one call.
const DELETED: usize = 512;

/// Changes may take this much space before they cause a new base, however small the base is.
const CHANGES_MIN: u64 = 1 << 20;

/// A disk that works.
#[derive(Clone)]
pub(super) struct Disk {
    pub(super) id: DiskId,
    pub(super) store: Arc<dyn FragmentStore>,
}

impl Disk {
    async fn ask<T, E>(
        &self,
        call: impl Future<Output = Result<T, E>>,
        failed: fn(DiskId, E) -> CopyError,
    ) -> Result<T, CopyError> {
        let answer = tokio::time::timeout(PATIENCE, call).await.map_err(|_| CopyError::Silent(self.id))?;
        answer.map_err(|error| failed(self.id, error))
    }

    /// Returns the space that the fragment takes.
    async fn put(&self, id: FragmentId, bytes: &[u8]) -> Result<u64, CopyError> {
        let data = IoBuf::from_bytes(bytes);
        let block_crcs = checksum::block_crcs(bytes);
        let (space, content_crc) = (BLOCK + data.len() as u64, checksum::content_crc(&block_crcs));
        let put = Put { id, epoch: Epoch(0), stored_len: bytes.len() as u32, block_crcs, content_crc };
        self.ask(self.store.put(put, vec![data]), CopyError::Put).await.map(|_| space)
    }

    /// The fragments of all series.
    pub(super) async fn list(&self) -> Result<Vec<FragmentId>, CopyError> {
        let listed = self.ask(format::list(self.store.as_ref()), CopyError::List).await?;
        Ok(listed.into_iter().map(|fragment| fragment.id).collect())
    }

    /// Deletes the `listed` fragments, except those of the series that `is_kept`.
    pub(super) async fn delete(
        &self,
        mut listed: Vec<FragmentId>,
        is_kept: impl Fn(Series) -> bool,
    ) -> Result<(), CopyError> {
        listed.retain(|id| !Series::of(id).is_some_and(&is_kept));
        for ids in listed.chunks(DELETED) {
            self.ask(self.store.delete(ids.to_vec()), CopyError::Delete).await?;
        }
        Ok(())
    }
}

/// A series on a disk that has received all changes since the series began. After an error it has a gap, and must be dropped.
pub(super) struct Holder {
    pub(super) disk: Disk,
    pub(super) series: Series,
    /// Whether its base is complete, which makes it a copy.
    pub(super) is_sealed: bool,
    base: Written,
    changes: Written,
    /// The pieces that have been verified since the last one was reached.
    verified: u64,
}

#[derive(Default)]
struct Written {
    pieces: u64,
    /// The space that they take.
    bytes: u64,
}

impl Holder {
    pub(super) fn new(disk: Disk, series: Series) -> Holder {
        let (base, changes) = Default::default();
        Holder { disk, series, is_sealed: false, base, changes, verified: 0 }
    }

    /// The space that it takes.
    pub(super) fn bytes(&self) -> u64 {
        self.base.bytes + self.changes.bytes
    }

    /// Whether a new base would take less space than the changes do.
    pub(super) fn is_overgrown(&self) -> bool {
        self.changes.bytes > self.base.bytes.max(CHANGES_MIN)
    }

    /// Continues the base. Durable on return, as are the other writes.
    pub(super) async fn append_base(&mut self, bytes: &[u8]) -> Result<(), CopyError> {
        append(&self.disk, self.series, Part::Base, &mut self.base, bytes).await
    }

    /// Adds the changes of one moment.
    pub(super) async fn append_changes(&mut self, bytes: &[u8]) -> Result<(), CopyError> {
        append(&self.disk, self.series, Part::Changes, &mut self.changes, bytes).await
    }

    /// Ends the base. `seal` is completed with its length.
    pub(super) async fn seal(&mut self, seal: Seal) -> Result<(), CopyError> {
        let seal = Seal { base_pieces: self.base.pieces, ..seal };
        self.disk.put(self.series.id(Part::Seal, 0), &seal.encode()).await?;
        self.is_sealed = true;
        Ok(())
    }

    /// Has the disk verify the next fragment of a sealed series, in turn. The scrub does not know these.
    pub(super) async fn verify_next(&mut self) -> Result<(), CopyError> {
        let id = match self.verified.checked_sub(self.base.pieces) {
            None => self.series.id(Part::Base, self.verified),
            Some(piece) if piece < self.changes.pieces => self.series.id(Part::Changes, piece),
            Some(_) => self.series.id(Part::Seal, 0),
        };
        self.verified = (self.verified + 1) % self.fragments();
        self.disk.ask(self.disk.store.check(id), CopyError::Read).await.map(drop)
    }

    /// The number of fragments of a sealed series.
    pub(super) fn fragments(&self) -> u64 {
        self.base.pieces + self.changes.pieces + 1
    }
}

async fn append(
    disk: &Disk,
    series: Series,
    part: Part,
    written: &mut Written,
    bytes: &[u8],
) -> Result<(), CopyError> {
    for piece in bytes.chunks(PIECE) {
        written.bytes += disk.put(series.id(part, written.pieces), piece).await?;
        written.pieces += 1;
    }
    Ok(())
}
