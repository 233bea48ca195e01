//! Finds the newest copy on some disks, and reads it.

use std::collections::BTreeMap;
use std::sync::Arc;

use namespace::Batch;
use store::{FragmentStore, ListError};
use types::{FragmentId, Nanos};

use super::format::{self, ChangesHead, Part, Seal, Series};

/// Why a copy cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum CopyReadError {
    /// A disk has failed.
    #[error(transparent)]
    List(#[from] ListError),
    /// A seal has another format.
    #[error("a newer release has written the copy of the metadata; use that release")]
    Newer,
    /// No disk returns a fragment.
    #[error("fragment {0} of the copy of the metadata is missing or damaged")]
    Damaged(FragmentId),
}

/// A disk, with the lengths of its fragments of all series.
struct Listed {
    store: Arc<dyn FragmentStore>,
    lengths: BTreeMap<FragmentId, u32>,
}

impl Listed {
    async fn read(&self, id: FragmentId) -> Option<Vec<u8>> {
        self.store.read(id, 0..*self.lengths.get(&id)?).await.ok()?.to_vec()
    }
}

/// What some disks have.
pub struct FoundCopies {
    /// The newest state that can be read.
    pub newest: Option<StoredCopy>,
    /// Whether a newer one may have been lost to damage.
    pub has_damage: bool,
}

/// One series, on all disks that have it. Each fragment is read from any of them.
pub struct StoredCopy {
    series: Series,
    seal: Seal,
    disks: Vec<Arc<Listed>>,
    /// The first piece of each set of changes.
    changes: Vec<u64>,
    last: Option<ChangesHead>,
}

impl FoundCopies {
    /// Reads and verifies all copies on these disks.
    #[border::boxed]
    pub async fn on(stores: Vec<Arc<dyn FragmentStore>>) -> Result<FoundCopies, CopyReadError> {
        let (mut all, mut has_damage) = (Vec::<StoredCopy>::new(), false);
        for store in stores {
            let lengths = format::list(store.as_ref()).await?;
            let lengths = lengths.into_iter().map(|fragment| (fragment.id, fragment.stored_len)).collect();
            let disk = Arc::new(Listed { store, lengths });
            for series in disk.lengths.keys().filter_map(Series::sealed_by) {
                let Some(seal) = disk.read(series.id(Part::Seal, 0)).await else {
                    has_damage = true;
                    continue;
                };
                let (seal, disk) = (Seal::decode(&seal).ok_or(CopyReadError::Newer)?, Arc::clone(&disk));
                match all.iter_mut().find(|copy| (copy.series, copy.seal) == (series, seal)) {
                    Some(copy) => copy.disks.push(disk),
                    None => all.push(StoredCopy {
                        series,
                        seal,
                        disks: vec![disk],
                        changes: Vec::new(),
                        last: None,
                    }),
                }
            }
        }
        for copy in &mut all {
            has_damage |= !copy.verify().await;
        }
        let age = |copy: &StoredCopy| Some((copy.series.generation, copy.last?.index, copy.last?.time));
        let newest = all.into_iter().filter(|copy| copy.last.is_some()).max_by_key(age);
        Ok(FoundCopies { newest, has_damage })
    }
}

impl StoredCopy {
    /// When its state was current.
    pub fn time(&self) -> Nanos {
        self.last.map_or(self.seal.time, |last| last.time)
    }

    /// The default number of copies of file data, if it is of one machine; `None` if it is of a cluster.
    pub fn machine_copies(&self) -> Option<u8> {
        self.seal.machine_copies
    }

    /// The number of pieces of its base.
    pub fn base_pieces(&self) -> u64 {
        self.seal.base_pieces
    }

    /// A piece of the base. Together they are a backup.
    pub async fn base(&self, piece: u64) -> Result<Vec<u8>, CopyReadError> {
        self.read(Part::Base, piece).await
    }

    /// Applies the changes to the rows of the base. An error of `write` ends that, and is returned.
    pub async fn amend<E: From<CopyReadError>>(
        &self,
        mut write: impl FnMut(Batch) -> Result<(), E>,
    ) -> Result<(), E> {
        for first in &self.changes {
            write(self.changes_at(*first).await?.1)?;
        }
        Ok(())
    }

    async fn read(&self, part: Part, piece: u64) -> Result<Vec<u8>, CopyReadError> {
        let id = self.series.id(part, piece);
        for disk in &self.disks {
            if let Some(bytes) = disk.read(id).await {
                return Ok(bytes);
            }
        }
        Err(CopyReadError::Damaged(id))
    }

    /// The changes that begin with this piece, and the piece that follows them.
    async fn changes_at(&self, first: u64) -> Result<(ChangesHead, Batch, u64), CopyReadError> {
        let damaged = || CopyReadError::Damaged(self.series.id(Part::Changes, first));
        let piece = self.read(Part::Changes, first).await?;
        let (head, rows) = ChangesHead::decode(&piece).ok_or_else(damaged)?;
        let (mut rows, mut next) = (rows.to_vec(), first + 1);
        while (rows.len() as u64) < head.len {
            rows.extend(self.read(Part::Changes, next).await?);
            next += 1;
        }
        Ok((head, bucket::decode_rows(&rows).ok_or_else(damaged)?, next))
    }

    /// Finds the changes that can be applied; none if the base is damaged. Returns whether that is all that was written.
    async fn verify(&mut self) -> bool {
        for piece in 0..self.seal.base_pieces {
            if self.base(piece).await.is_err() {
                return false;
            }
        }
        let mut first = 0;
        loop {
            match self.changes_at(first).await {
                Ok((head, _, next)) => {
                    self.changes.push(first);
                    (self.last, first) = (Some(head), next);
                }
                // A crash may have cut the last changes off. Then no disk lists that piece or a later one.
                Err(CopyReadError::Damaged(id)) => {
                    let is_later = |other: &FragmentId| {
                        (Series::of(other), other.index) == (Some(self.series), id.index) && *other >= id
                    };
                    return !self.disks.iter().any(|disk| disk.lengths.keys().any(is_later));
                }
                Err(_) => return false,
            }
        }
    }
}
